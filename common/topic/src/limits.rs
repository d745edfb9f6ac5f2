//! Limits on topics that an operator may tighten (L6).

/// The bytes by which a name or filter of this length is *long*. Ordinary ones have less than 1 KiB,
/// so a node can limit the sum of these bytes without affecting them.
pub const fn excess_bytes(length: usize) -> u64 {
    length.saturating_sub(1 << 10) as u64
}

/// The longest topic that MQTT allows, as its length field has two bytes.
pub const TEXT_BYTES_MAX: usize = 65_535;

/// The maximum length and number of levels of a topic name or filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicLimits {
    /// Maximum length of a topic name or filter. Default: 65,535 bytes.
    pub bytes_max: usize,
    /// Maximum number of levels in a topic name or filter. Default: 128.
    pub levels_max: usize,
}

impl Default for TopicLimits {
    fn default() -> Self {
        Self { bytes_max: TEXT_BYTES_MAX, levels_max: 128 }
    }
}

/// A valid topic that exceeds the configured limits. A SUBSCRIBE for it is answered with 0x97.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OverLimit {
    #[error("the topic has {bytes} bytes, the limit is {bytes_max}; shorten it or raise the limit")]
    Bytes { bytes: usize, bytes_max: usize },
    #[error("the topic has more than {levels_max} levels; use fewer or raise the limit")]
    Levels { levels_max: usize },
}

/// Checks a name or filter against the limits; validity is checked elsewhere.
///
/// # Errors
/// [`OverLimit`] for the first limit exceeded.
#[inline]
pub fn check_limits(text: &str, limits: &TopicLimits) -> Result<(), OverLimit> {
    if text.len() > limits.bytes_max {
        return Err(OverLimit::Bytes { bytes: text.len(), bytes_max: limits.bytes_max });
    }
    // Most topics have fewer bytes than the limit has levels, so their slashes need no counting.
    let slashes = || text.bytes().filter(|byte| *byte == b'/').count();
    if text.len() >= limits.levels_max && slashes() >= limits.levels_max {
        return Err(OverLimit::Levels { levels_max: limits.levels_max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limits_are_128_levels_and_65535_bytes_l6() {
        let limits = TopicLimits::default();
        assert_eq!(check_limits(&"/".repeat(127), &limits), Ok(()));
        let levels_max = 128;
        assert_eq!(check_limits(&"/".repeat(128), &limits), Err(OverLimit::Levels { levels_max }));
        assert!(check_limits(&"x".repeat(65_535), &limits).is_ok());
        assert!(matches!(
            check_limits(&"x".repeat(65_536), &limits),
            Err(OverLimit::Bytes { bytes: 65_536, .. })
        ));
    }
}
