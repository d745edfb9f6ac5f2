//! Data for `/metrics/history`. Each node samples its own metrics into two ring buffers in memory,
//! and the node that receives the request merges them (decision 15).

pub(crate) mod ring;

use parking_lot::Mutex;

use self::ring::{Points, Ring};
use crate::time::now_ms;

pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const FINE_STEP_MS: u64 = 5_000;
pub(crate) const FINE_MINUTES: u64 = 15;
pub(crate) const MINUTES_MAX: u64 = 360;

/// The recent metric samples of one node, at a fine and a coarse resolution.
#[derive(Debug)]
pub struct History {
    pub(crate) fine: Mutex<Ring>,
    pub(crate) coarse: Mutex<Ring>,
}

impl Default for History {
    fn default() -> Self {
        let ring = |minutes| Mutex::new(Ring::new(step_ms(minutes), minutes * MINUTE_MS));
        Self { fine: ring(FINE_MINUTES), coarse: ring(MINUTES_MAX) }
    }
}

impl History {
    pub(crate) fn points(&self, minutes: u64, link: Option<&str>) -> Points {
        let ring = if minutes <= FINE_MINUTES { &self.fine } else { &self.coarse };
        ring.lock().points(now_ms(), link)
    }
}

pub(crate) fn step_ms(minutes: u64) -> u64 {
    if minutes <= FINE_MINUTES { FINE_STEP_MS } else { MINUTE_MS }
}
