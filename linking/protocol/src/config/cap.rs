//! `cap`: how many bytes a link may use, on all nodes together.

use serde_json::{Map, Value};

use super::fields::Fields;
use super::{ByteSize, ValidationError};

/// Below this, pings and routes alone would use the rate.
const RATE_MIN: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cap {
    /// Bytes sent in a second.
    pub rate: Option<ByteSize>,
    /// Bytes sent and received in a period.
    pub volume: Option<(ByteSize, Period)>,
}

/// Begins at midnight, UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    Day,
    /// From this day of the month on, 1 to 28.
    Month(u8),
}

impl Cap {
    pub fn is_set(&self) -> bool {
        self.rate.is_some() || self.volume.is_some()
    }

    pub(super) fn to_json(&self) -> Value {
        let mut out = Map::new();
        if let Some(rate) = &self.rate {
            out.insert("rate".into(), format!("{}/s", rate.as_text()).into());
        }
        if let Some((size, period)) = &self.volume {
            let word = if *period == Period::Day { "day" } else { "month" };
            out.insert("volume".into(), format!("{}/{word}", size.as_text()).into());
            if let Period::Month(day @ 2..) = period {
                out.insert("reset_day".into(), (*day).into());
            }
        }
        out.into()
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Self {
        let rate = fields.advised(
            "rate",
            |text| size(text.strip_suffix("/s")?).filter(|rate| rate.as_bytes() >= RATE_MIN),
            "Use bytes per second, at least 100B/s, such as \"50KB/s\".",
        );
        let day = fields.int32("reset_day", 1..=28, "1..28").map(|day| day as u8);
        let volume = fields.advised(
            "volume",
            |text| match text.split_once('/')? {
                (bytes, "day") => Some((size(bytes)?, Period::Day)),
                (bytes, "month") => Some((size(bytes)?, Period::Month(day.unwrap_or(1)))),
                _ => None,
            },
            "Use whole bytes per day or month, such as \"20MB/day\" or \"1500MB/month\".",
        );
        if day.is_some() && volume.as_ref().is_some_and(|(_, period)| *period == Period::Day) {
            let advice = "Give the volume per month, or remove reset_day.";
            fields.fail("reset_day", ValidationError::advised("requires_monthly_volume", advice));
        }
        Self { rate, volume }
    }
}

/// Lower-case units are refused: `kb/s` usually means bits.
fn size(text: &str) -> Option<ByteSize> {
    ByteSize::parse(&text.replace("kB", "KB")).filter(|_| text.ends_with('B'))
}
