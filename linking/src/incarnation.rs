//! Assigns incarnation numbers to the actors that send this node's routes to remotes, one per link.
//! The numbers never decrease (W-11).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use parking_lot::Mutex;
use spanmq_segment::replace_file;

/// The last incarnation number used for each link, persisted in a file.
pub(crate) struct Incarnations {
    file: PathBuf,
    used: Mutex<Used>,
    /// How many assignments of incarnation numbers have been saved to the file. The lock holder
    /// saves all unsaved ones, so tasks that waited for the lock may have nothing left to write.
    written: tokio::sync::Mutex<u64>,
}

#[derive(Default)]
struct Used {
    numbers: BTreeMap<String, u64>,
    changes: u64,
}

impl Incarnations {
    /// Loads the file. An unreadable file counts as empty; the clock then keeps the numbers
    /// increasing.
    pub(crate) fn open(file: PathBuf) -> Self {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let entry = |line: &str| {
            let (number, link) = line.split_once(' ')?;
            Some((link.to_owned(), number.parse().ok()?))
        };
        let used = Used { numbers: text.lines().filter_map(entry).collect(), changes: 0 };
        Self { file, used: Mutex::new(used), written: tokio::sync::Mutex::default() }
    }

    /// Assigns the link's next incarnation number: the cluster's time in milliseconds, or the last
    /// number plus one if that is higher. Use it only after [`Incarnations::saved`] returns.
    pub(crate) fn next(&self, link: &str) -> u64 {
        // A replaced machine has no file, and its wall clock may be behind that of its predecessor.
        let now = spanmq_clock::expiry_clock_ms();
        let mut used = self.used.lock();
        let next = used.numbers.get(link).map_or(now, |last| now.max(last + 1));
        used.numbers.insert(link.to_owned(), next);
        used.changes += 1;
        next
    }

    /// Returns the link's last incarnation number, once that is on disk.
    pub(crate) async fn current(&self, link: &str) -> u64 {
        let last = self.used.lock().numbers.get(link).copied();
        let number = last.unwrap_or_else(|| self.next(link));
        self.saved().await;
        number
    }

    /// Waits until all assigned numbers are on disk. One write covers many links. It runs on a
    /// blocking thread, because a busy disk would stall the thread that all links share.
    pub(crate) async fn saved(&self) {
        let wanted = self.used.lock().changes;
        let mut written = self.written.lock().await;
        if *written >= wanted {
            return;
        }
        let (changes, text) = self.text();
        let file = self.file.clone();
        let writing = spanmq_host::spawn_blocking(move || replace_file(&file, text.as_bytes()));
        if let Ok(Err(error)) = writing.await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(
                error,
                "cannot save link incarnation numbers; do not set the system clock back"
            );
        }
        *written = changes;
    }

    fn text(&self) -> (u64, String) {
        let used = self.used.lock();
        let mut text = String::new();
        for (link, number) in &used.numbers {
            let _ = writeln!(text, "{number} {link}");
        }
        (used.changes, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers requirement W-11: incarnation numbers never decrease.
    #[tokio::test]
    async fn incarnation_increases_even_if_the_clock_goes_backwards() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("incarnations");
        std::fs::write(&file, format!("{} eu-west\n", u64::MAX / 2)).unwrap();
        for run in 1..3 {
            let incarnations = Incarnations::open(file.clone());
            assert_eq!(incarnations.next("eu-west"), u64::MAX / 2 + run);
            incarnations.saved().await;
        }
        assert!(Incarnations::open(file).next("other") < u64::MAX / 2);
    }
}
