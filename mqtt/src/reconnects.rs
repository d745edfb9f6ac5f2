//! Counts the recent connects of each client ID, to find clients in a reconnect loop. Does no I/O.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;

/// Length of a counting window. Counts cover the current window and the previous one.
const WINDOW: Duration = Duration::from_secs(300);
/// Maximum client IDs counted in one time window; reaching it starts the next window early.
const IDS_MAX: usize = 50_000;
/// Maximum length in bytes of a client ID whose reconnects are counted.
const ID_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Reconnects {
    /// Connect counts of the current window and the previous one.
    windows: [HashMap<Arc<str>, u64>; 2],
    began: Option<Instant>,
}

impl Reconnects {
    pub(crate) fn connected(&mut self, now: Instant, client_id: &Arc<str>) {
        self.expire(now);
        if client_id.len() <= ID_BYTES_MAX {
            *self.windows[0].entry(client_id.clone()).or_default() += 1;
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        let age = now.saturating_duration_since(*self.began.get_or_insert(now));
        if age >= WINDOW || self.windows[0].len() >= IDS_MAX {
            let last = std::mem::take(&mut self.windows[0]);
            (self.windows[1], self.began) =
                (if age < 2 * WINDOW { last } else { HashMap::default() }, Some(now));
        }
    }

    /// The client's number of reconnects: its recent connects minus the first.
    pub(crate) fn of(&self, client_id: &str) -> u64 {
        self.windows
            .iter()
            .filter_map(|window| window.get(client_id))
            .sum::<u64>()
            .saturating_sub(1)
    }

    /// The client IDs that have reconnected, each with its reconnect count.
    pub(crate) fn all(&self) -> Vec<(Arc<str>, u64)> {
        let [present, before] = &self.windows;
        // CONNECTs wait meanwhile, so each entry gets at most one lookup.
        let recent = present.iter().map(|(id, count)| (id, count + before.get(id).unwrap_or(&0)));
        let earlier = before.iter().filter(|(id, count)| **count > 1 && !present.contains_key(*id));
        let connects = recent.chain(earlier.map(|(id, count)| (id, *count)));
        connects
            .filter(|(_, count)| *count > 1)
            .map(|(id, count)| (id.clone(), count - 1))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_counts_expire_after_two_windows() {
        let (mut reconnects, start, id) = (Reconnects::default(), Instant::now(), Arc::from("a"));
        (0..3).for_each(|_| reconnects.connected(start, &id));
        reconnects.connected(start, &"once before".into());
        reconnects.expire(start + WINDOW);
        assert_eq!(reconnects.all(), [(id.clone(), 2)]);
        reconnects.connected(start + WINDOW, &id);
        reconnects.connected(start + WINDOW, &"once".into());
        assert_eq!(reconnects.all(), [(id.clone(), 3)]);
        reconnects.expire(start + 2 * WINDOW);
        assert_eq!(reconnects.of(&id), 0);
    }
}
