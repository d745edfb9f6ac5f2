//! Decides how many tests run at a time.
//!
//! Some tests keep a core busy, and others wait half a minute for a timer. A fixed number would
//! either leave the cores idle or starve the nodes, so further tests start while the load is low.

use std::time::Duration;

/// This many tests for each core run whatever the load, which other programs may cause.
const JOBS_MIN_PER_CORE: usize = 3;
const JOBS_MAX_PER_CORE: usize = 10;
/// The limit on a large machine. Each test may start six nodes, so memory would run short.
const JOBS_MAX: usize = 32;
/// Further tests start below this many runnable threads for each core. Nodes wake in bursts, so
/// a lower limit leaves the cores idle in between.
const LOAD_MAX_PER_CORE: f64 = 6.0;
/// The time over which the load is averaged.
const WINDOW: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub(super) struct Admission {
    jobs_min: usize,
    pub(super) jobs_max: usize,
    load_max: f64,
    /// The moving average of the number of runnable threads.
    load: f64,
}

impl Admission {
    pub(super) fn by_load(cores: usize) -> Self {
        Self {
            jobs_min: (cores * JOBS_MIN_PER_CORE).min(JOBS_MAX),
            jobs_max: (cores * JOBS_MAX_PER_CORE).min(JOBS_MAX),
            load_max: cores as f64 * LOAD_MAX_PER_CORE,
            load: 0.0,
        }
    }

    pub(super) fn fixed(jobs: usize) -> Self {
        Self { jobs_min: jobs, jobs_max: jobs, load_max: 0.0, load: 0.0 }
    }

    /// Adds a sample that was taken `after` the previous one.
    pub(super) fn observe(&mut self, runnable: u32, after: Duration) {
        self.load += (f64::from(runnable) - self.load) * after.div_duration_f64(WINDOW).min(1.0);
    }

    /// Whether a test may start beside `running` others.
    pub(super) fn admit(&mut self, running: usize) -> bool {
        let admits =
            running < self.jobs_min || running < self.jobs_max && self.load < self.load_max;
        // Count the new test at once, because the samples show it only later.
        self.load += f64::from(admits && running >= self.jobs_min);
        admits
    }
}

/// The number of threads on this machine that run or wait for a core. That includes the caller, so a
/// system that reports none does not count them.
pub(super) fn runnable_threads() -> Option<u32> {
    parse_runnable(&std::fs::read_to_string("/proc/loadavg").ok()?)
}

fn parse_runnable(loadavg: &str) -> Option<u32> {
    loadavg.split([' ', '/']).nth(3)?.parse().ok().filter(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many tests run after a while with a constant number of runnable threads.
    fn jobs(mut admission: Admission, runnable: u32) -> usize {
        let mut running = 0;
        for _ in 0..100 {
            admission.observe(runnable, WINDOW);
            while admission.admit(running) {
                running += 1;
            }
        }
        running
    }

    #[test]
    fn number_of_tests_follows_the_load_within_its_bounds() {
        assert_eq!(jobs(Admission::by_load(2), 1), 2 * JOBS_MAX_PER_CORE);
        assert_eq!(jobs(Admission::by_load(2), 50), 2 * JOBS_MIN_PER_CORE);
        assert_eq!(jobs(Admission::by_load(64), 1), JOBS_MAX);
    }

    #[test]
    fn idle_machine_does_not_get_all_tests_at_once() {
        let mut admission = Admission::by_load(2);
        let started = (0..).take_while(|running| admission.admit(*running)).count();
        assert!(started < admission.jobs_max, "{started}");
    }

    #[test]
    fn fixed_number_of_tests_ignores_the_load() {
        assert_eq!([0, 50].map(|runnable| jobs(Admission::fixed(7), runnable)), [7, 7]);
    }

    #[test]
    fn runnable_threads_are_read_unless_the_system_does_not_count_them() {
        assert_eq!(parse_runnable("0.52 0.58 0.59 7/412 9731\n"), Some(7));
        assert_eq!(parse_runnable("0.00 0.00 0.00 0/0 0\n"), None);
    }
}
