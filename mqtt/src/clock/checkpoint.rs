//! A checkpoint of the clock by which sessions expire. It pairs the clock value with the machine's
//! boot ID and uptime, so that the next run of the node can compute how much time has passed.

use std::fs;
use std::path::Path;

use spanmq_clock::Steps;
use spanmq_segment::SegmentError;

/// On Linux, this file holds an ID that changes with each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A point in time as boot ID and uptime, independent of the wall clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Moment {
    boot: String,
    since_boot_ms: u64,
}

impl Moment {
    /// The current moment, or `None` if the system provides no boot ID.
    pub(super) fn now() -> Option<Self> {
        let boot = fs::read_to_string(BOOT_ID).ok()?.trim().to_owned();
        let since_boot_ms = spanmq_clock::Instant::now().since_boot_ms();
        Some(Self { boot, since_boot_ms }).filter(|moment| !moment.boot.is_empty())
    }
}

/// A checkpoint: the value of the expiry clock at a given moment, and its steps until then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mark {
    at: Moment,
    shown_ms: u64,
    pub(super) steps: Steps,
}

impl Mark {
    pub(super) fn new(at: Moment, shown_ms: u64, steps: Steps) -> Self {
        Self { at, shown_ms, steps }
    }

    /// Extrapolates the clock value to `now`. Returns `None` if the machine has rebooted since.
    pub(super) fn shown_at(&self, now: &Moment) -> Option<u64> {
        let passed = now.since_boot_ms.checked_sub(self.at.since_boot_ms)?;
        (now.boot == self.at.boot).then(|| self.shown_ms.saturating_add(passed))
    }

    pub(super) fn write(&self, file: &Path) -> Result<(), SegmentError> {
        let Self { at: Moment { boot, since_boot_ms }, shown_ms, steps } = self;
        let mut text = format!("1 {boot} {since_boot_ms} {shown_ms}");
        text.extend(steps.to_numbers().iter().map(|it| format!(" {it}")));
        spanmq_segment::replace_file(file, (text + "\n").as_bytes())
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_suffix('\n')?.split(' ');
        words.next().filter(|version| *version == "1")?;
        let boot = words.next()?.to_owned();
        let since_boot_ms = words.next()?.parse().ok()?;
        let shown_ms = words.next()?.parse().ok()?;
        let steps: Vec<_> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        Some(Self::new(Moment { boot, since_boot_ms }, shown_ms, Steps::from_numbers(&steps)))
    }
}

/// Reads the checkpoint of an earlier run. Without one, the caller uses the wall clock.
pub(super) fn read(file: &Path) -> Option<Mark> {
    let text = fs::read_to_string(file).ok()?;
    let mark = Mark::parse(&text);
    if mark.is_none() {
        tracing::warn!(file = %file.display(), "ignoring an unreadable clock checkpoint");
    }
    mark
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn moment(boot: &str, since_boot_ms: u64) -> Moment {
        Moment { boot: boot.into(), since_boot_ms }
    }

    #[test]
    fn clock_continues_from_the_checkpoint_after_a_node_restart() {
        let mark = Mark::new(moment("a", HOUR), 50 * HOUR, Steps::default());
        assert_eq!(mark.shown_at(&moment("a", HOUR + 7)), Some(50 * HOUR + 7));
    }

    #[test]
    fn checkpoint_is_ignored_after_a_reboot() {
        let mark = Mark::new(moment("a", HOUR), 50 * HOUR, Steps::default());
        assert_eq!(mark.shown_at(&moment("b", 2 * HOUR)), None);
        assert_eq!(mark.shown_at(&moment("a", 1)), None, "uptime cannot decrease");
    }

    /// Releases up to 0.4.0 recorded no steps.
    #[test]
    fn checkpoint_of_four_words_has_no_steps() {
        let mark = Mark::new(moment("0b5e-1", 17), 1_700_000_000_000, Steps::from_numbers(&[]));
        assert_eq!(Mark::parse("1 0b5e-1 17 1700000000000\n"), Some(mark));
    }

    #[test]
    fn checkpoint_round_trips_and_a_truncated_one_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("clock");
        assert_eq!(read(&file), None);
        let mark = Mark::new(moment("0b5e-1", 17), 1_700_000_000_000, Steps::default());
        mark.write(&file).unwrap();
        assert_eq!(read(&file), Some(mark));
        let text = fs::read_to_string(&file).unwrap();
        for len in 0..text.len() {
            assert_eq!(Mark::parse(&text[..len]), None, "{len}");
        }
    }
}
