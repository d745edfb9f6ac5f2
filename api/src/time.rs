//! The wall clock, and times as the API prints them.

use std::time::{Duration, SystemTime};

pub(crate) use spanmq_mqtt::unix_ms as now_ms;

pub(crate) fn rfc3339(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at).to_string()
}

pub(crate) fn rfc3339_ms(ms: u64) -> String {
    rfc3339(SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
}
