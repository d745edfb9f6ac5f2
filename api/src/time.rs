//! The wall clock, and the API's time formats.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) use spanmq_mqtt::unix_ms as now_ms;

pub(crate) fn rfc3339(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at).to_string()
}

pub(crate) fn rfc3339_ms(ms: u64) -> String {
    rfc3339(SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
}

pub(crate) fn rfc3339_s(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
        .to_string()
}

/// Parses seconds since 1970, or RFC 3339 with any offset. Returns `None` for times after the year
/// 9999, which also rejects milliseconds given by mistake.
pub(crate) fn parse_unix_s(text: &str) -> Option<u64> {
    const END_OF_9999_S: u64 = 253_402_300_799;
    let of_date =
        || OffsetDateTime::parse(text.trim(), &Rfc3339).ok()?.unix_timestamp().try_into().ok();
    text.trim().parse().ok().or_else(of_date).filter(|seconds| *seconds <= END_OF_9999_S)
}

/// Parses milliseconds since 1970, or RFC 3339 with any offset.
pub(crate) fn parse_unix_ms(text: &str) -> Option<u64> {
    // Turn spaces back into `+`, because URL decoding turns the `+` of a UTC offset into a space.
    let of_date = || OffsetDateTime::parse(&text.replace(' ', "+"), &Rfc3339).ok();
    text.parse().ok().or_else(|| (of_date()?.unix_timestamp_nanos() / 1_000_000).try_into().ok())
}
