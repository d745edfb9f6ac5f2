//! Lets tests change behaviour through fail points.

use std::time::Duration;

/// Returns `usual`, unless a test has set the fail point to `return(ms)`.
pub(crate) fn duration_at(point: &str, usual: Duration) -> Duration {
    #[cfg(feature = "testing")]
    if let Some(ms) = fail::eval(point, |ms| ms?.parse().ok()).flatten() {
        return Duration::from_millis(ms);
    }
    let _ = point;
    usual
}

/// Whether a test has configured the fail point.
pub(crate) fn is_set(point: &str) -> bool {
    #[cfg(feature = "testing")]
    if fail::list().iter().any(|(name, _)| name == point) {
        return true;
    }
    let _ = point;
    false
}
