//! Decides from a node's resident memory whether it refuses work (decision 92).
//!
//! The allocator returns only whole pages, so memory that sessions and queues have given up can stay
//! resident. Their successors reuse it, so it counts as free. That is an estimate, so the node refuses
//! work in any case once its resident memory is halfway from the threshold to the limit.

/// After an overload, usage counts as normal again below this percentage of the threshold.
const LOW_PERCENT: u64 = 90;

/// One measurement, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reading {
    pub resident: u64,
    /// A low estimate of the part that sessions and their queues hold.
    pub held: u64,
    pub threshold: u64,
    pub limit: u64,
}

/// The state of a node's memory.
#[derive(Debug, Default)]
pub struct Pressure {
    /// The last reading without reusable memory.
    full: Reading,
    /// Whether the node refuses work.
    pub is_high: bool,
    /// The bytes above the level at which an overload ends.
    pub excess: u64,
}

impl Pressure {
    /// Takes a reading. `yielding` gets the bytes that are in use, and returns how many of them the backlogs
    /// give up before anybody is refused.
    pub fn update(&mut self, now: Reading, yielding: impl FnOnce(u64) -> u64) {
        let Reading { resident, threshold, limit, .. } = now;
        let returned = self.full.resident.saturating_sub(resident);
        let reusable = self.full.held.saturating_sub(now.held).saturating_sub(returned);
        if reusable == 0 {
            self.full = now;
        }
        let (low, slack) = (threshold / 100 * LOW_PERCENT, (limit - threshold) / 2);
        // Backlogs must not cause a refusal if the estimate is wrong, so they rely on less of it.
        let yielding = yielding(resident.saturating_sub(reusable.min(slack / 2)));
        let counted = resident.saturating_sub(reusable + yielding);
        let ceiling = threshold + if self.is_high { slack / 4 * 3 } else { slack };
        self.excess = counted.saturating_sub(low).max(resident.saturating_sub(ceiling));
        self.is_high = resident > ceiling || counted > if self.is_high { low } else { threshold };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether memory is high, and its excess, after each pair of resident and held bytes.
    fn states<const N: usize>(readings: [(u64, u64); N], yielding: u64) -> [(bool, u64); N] {
        let mut pressure = Pressure::default();
        readings.map(|(resident, held)| {
            let reading = Reading { resident, held, threshold: 1_000, limit: 1_400 };
            pressure.update(reading, |_| yielding);
            (pressure.is_high, pressure.excess)
        })
    }

    #[test]
    fn overload_ends_when_sessions_have_left_although_their_memory_stays_resident() {
        let readings = [(1_010, 400), (1_010, 350), (1_000, 290), (1_000, 400), (1_001, 401)];
        let expected = [(true, 110), (true, 60), (false, 0), (false, 100), (true, 101)];
        assert_eq!(states(readings, 0), expected);
    }

    #[test]
    fn memory_that_the_system_got_back_does_not_count_twice() {
        assert_eq!(states([(1_010, 400), (710, 100), (1_010, 100)], 0)[2], (true, 110));
    }

    #[test]
    fn no_estimate_lets_resident_memory_pass_half_of_the_rest() {
        let resident = [1_200, 1_201, 1_160, 1_150].map(|bytes| (bytes, 0));
        let expected = [(false, 0), (true, 1), (true, 10), (false, 0)];
        assert_eq!(states(resident, 500), expected);
    }
}
