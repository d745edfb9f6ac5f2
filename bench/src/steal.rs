//! Steal time: how long a virtual machine was runnable while its host ran something else. A few per
//! cent of it dominate the tail latency of every broker, so each table reports it.

/// CPU time counters of all cores since boot, from `/proc/stat`.
#[derive(Clone, Copy)]
pub(crate) struct Ticks {
    stolen: u64,
    all: u64,
}

impl Ticks {
    pub(crate) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// Steal time is the eighth column. The guest columns after it are already included in the
    /// first two.
    fn parse(stat: &str) -> Option<Self> {
        let columns = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = columns.map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(Self { stolen: *ticks.get(7)?, all: ticks.iter().sum() })
    }

    pub(crate) fn percent_stolen_since(self, start: Self) -> f64 {
        let all = self.all.saturating_sub(start.all).max(1);
        100.0 * self.stolen.saturating_sub(start.stolen) as f64 / all as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_steal_percentage_compares_two_proc_stat_samples_and_ignores_guest_time() {
        let start = Ticks::parse("cpu  100 0 50 800 0 0 0 50 0 0\ncpu0 1 1 1 1 1 1 1 1")
            .expect("a line of ticks");
        let end = Ticks::parse("cpu  200 0 100 830 0 0 0 70 90 0\n").expect("a line of ticks");
        assert_eq!(format!("{:.1}", end.percent_stolen_since(start)), "10.0");
        assert!(Ticks::parse("cpu  1 2 3 4\n").is_none());
    }
}
