//! Parses and formats durations, sizes and rates. Parsing accepts the formats of link settings
//! (docs/linking.md); formatting uses the shortest form.

use std::time::Duration;

use spanmq_link_protocol::config;

/// HOCON's long names for time units, each with its short form.
const LONG_UNITS: [(&str, &str); 10] = [
    ("milliseconds", "ms"),
    ("millisecond", "ms"),
    ("seconds", "s"),
    ("second", "s"),
    ("minutes", "m"),
    ("minute", "m"),
    ("hours", "h"),
    ("hour", "h"),
    ("days", "d"),
    ("day", "d"),
];
/// HOCON's names for powers of 1024, each with its canonical form.
const SHORT_SIZES: [(&str, &str); 12] = [
    ("KiB", "KB"),
    ("MiB", "MB"),
    ("GiB", "GB"),
    ("Ki", "KB"),
    ("Mi", "MB"),
    ("Gi", "GB"),
    ("K", "KB"),
    ("M", "MB"),
    ("G", "GB"),
    ("k", "KB"),
    ("m", "MB"),
    ("g", "GB"),
];

/// Removes spaces between a number and its unit, and converts the unit to its canonical form from
/// `names`.
fn normalized(text: &str, names: &[(&str, &str)]) -> String {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = unit.trim_start();
    let ours = names.iter().find(|(name, _)| *name == unit).map_or(unit, |(_, ours)| ours);
    format!("{number}{ours}")
}

/// Reads `15s`, `1m30s`, `1.5s` or a whole number of milliseconds.
///
/// # Errors
/// A description of the expected format.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    config::Span::parse(&normalized(text, &LONG_UNITS))
        .map(|span| span.as_duration())
        .ok_or_else(|| "a duration such as 15s, 1m30s or a number of milliseconds".into())
}

/// Formats a duration in the shortest form that [`parse_duration`] accepts.
pub(crate) fn show_duration(duration: Duration) -> String {
    const UNITS: [(&str, u64); 5] =
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
    let mut left = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    if left == 0 {
        return "0s".into();
    }
    let mut text = String::new();
    for (unit, millis) in UNITS {
        if left >= millis {
            text.push_str(&format!("{}{unit}", left / millis));
            left %= millis;
        }
    }
    text
}

/// Reads `512KB`, `1mb` or a number of bytes; units are 1024-based.
///
/// # Errors
/// A description of the expected format.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    config::ByteSize::parse(&normalized(text, &SHORT_SIZES))
        .map(|size| size.as_bytes())
        .ok_or_else(|| "a size such as 512KB, 1MB or a number of bytes".into())
}

/// Formats a size in the largest unit that represents it exactly.
pub(crate) fn show_size(bytes: u64) -> String {
    config::ByteSize::from_bytes(bytes).as_text().to_owned()
}

/// Reads `1000/s`, `500/10s`, `1MB/s` or a number per second. Returns `None` for `infinity` or
/// zero.
///
/// # Errors
/// A description of the expected format.
pub(crate) fn parse_rate(text: &str) -> Result<Option<(u64, Duration)>, String> {
    if text == "infinity" {
        return Ok(None);
    }
    let (count, period) =
        text.split_once('/').map_or((text, "s"), |(count, period)| (count, period.trim()));
    let one = if period.starts_with(|c: char| c.is_ascii_digit()) { "" } else { "1" };
    let has_unit = period.ends_with(|c: char| c.is_ascii_alphabetic());
    match (parse_size(count), parse_duration(&format!("{one}{period}"))) {
        (Ok(count), Ok(period)) if has_unit && !period.is_zero() => {
            Ok((count > 0).then_some((count, period)))
        }
        _ => Err("a rate such as 1000/s, 500/10s, 1MB/s or infinity".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_through_text() {
        for (text, millis) in [("0s", 0), ("15s", 15_000), ("1m30s", 90_000), ("7d", 604_800_000)] {
            assert_eq!(parse_duration(text).unwrap().as_millis(), millis, "{text}");
            assert_eq!(show_duration(Duration::from_millis(millis as u64)), text);
        }
        assert_eq!(show_duration(Duration::from_millis(1_500)), "1s500ms");
        for (text, s) in [("10 s", 10), ("10 seconds", 10), ("1 day", 86_400), ("1 hour", 3_600)] {
            assert_eq!(parse_duration(text).map(|time| time.as_secs()), Ok(s), "{text}");
        }
        assert!(parse_duration("s").is_err() && parse_duration("1 x").is_err());
    }

    #[test]
    fn rates_are_parsed_in_emqx_format() {
        let rates = [
            ("1000/s", 1_000, 1),
            ("500/10s", 500, 10),
            ("1MB/s", 1 << 20, 1),
            ("10 / m", 10, 60),
            ("7", 7, 1),
        ];
        for (text, count, seconds) in rates {
            assert_eq!(parse_rate(text), Ok(Some((count, Duration::from_secs(seconds)))), "{text}");
        }
        assert_eq!(["infinity", "0", "0/s"].map(parse_rate), [Ok(None), Ok(None), Ok(None)]);
        for bad in ["", "/s", "5/", "5/10", "5/0s", "-1/s", "5/x", "fast"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_are_written_in_the_largest_exact_unit() {
        for (text, bytes) in [("1MB", 1 << 20), ("1536KB", 1_536 << 10), ("100B", 100)] {
            assert_eq!(parse_size(text).unwrap(), bytes);
            assert_eq!(show_size(bytes), text);
        }
        for (text, bytes) in [("1 MB", 1 << 20), ("64K", 64 << 10), ("2 GiB", 2 << 30)] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }
}
