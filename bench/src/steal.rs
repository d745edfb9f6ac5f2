//! Steal time: how long a virtual machine had work while its host ran something else. A few per cent
//! of it decide the tail latency of every broker, so a table says how much there was.

/// The ticks of all cores since boot.
#[derive(Clone, Copy)]
pub(crate) struct Ticks {
    stolen: u64,
    all: u64,
}

impl Ticks {
    pub(crate) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// Steal is the eighth column. Those after it repeat parts of the first two.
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
    fn only_the_ticks_of_the_run_count_and_those_of_guests_only_once() {
        let start = Ticks::parse("cpu  100 0 50 800 0 0 0 50 0 0\ncpu0 1 1 1 1 1 1 1 1")
            .expect("a line of ticks");
        let end = Ticks::parse("cpu  200 0 100 830 0 0 0 70 90 0\n").expect("a line of ticks");
        assert_eq!(format!("{:.1}", end.percent_stolen_since(start)), "10.0");
        assert!(Ticks::parse("cpu  1 2 3 4\n").is_none());
    }
}
