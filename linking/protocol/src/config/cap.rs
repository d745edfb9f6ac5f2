//! The `cap` section: a link's rate limit and volume quota, summed over all nodes.

use serde_json::{Map, Value};

use super::fields::Fields;
use super::{ByteSize, ValidationError};

/// Lowest accepted rate in bytes per second. Pings and route updates alone would use up a lower
/// one.
const RATE_MIN: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cap {
    /// Maximum bytes sent per second.
    pub rate: Option<ByteSize>,
    /// Maximum bytes sent and received per period.
    pub volume: Option<(ByteSize, Period)>,
}

/// The accounting period of a volume quota. It begins at midnight UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    Day,
    /// A month that begins on the given day, 1 to 28.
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
            "Use bytes per day or month, such as \"20MB/day\" or \"1.5GB/month\".",
        );
        if day.is_some() && volume.as_ref().is_some_and(|(_, period)| *period == Period::Day) {
            let advice = "Give the volume per month, or remove reset_day.";
            fields.fail("reset_day", ValidationError::advised("requires_monthly_volume", advice));
        }
        Self { rate, volume }
    }
}

/// Parses a byte size. Lower-case units are refused, because `kb/s` usually means bits.
fn size(text: &str) -> Option<ByteSize> {
    ByteSize::parse(&text.replace("kB", "KB")).filter(|_| text.ends_with('B'))
}
