//! Measures how slow the machine is, to scale the suite's time limits.

use std::thread;
use std::time::{Duration, Instant};

/// Measures the machine's slowness factor, from 1 to 6: the time that a fixed computation takes
/// now, relative to the idle machine on which the limits of P12 were set.
pub(super) fn slowness() -> f64 {
    const USUAL: Duration = Duration::from_millis(60);
    let begun = Instant::now();
    let workers: Vec<_> = (0..2_u64).map(|seed| thread::spawn(move || spin(seed))).collect();
    let sum: u64 = workers.into_iter().map(|w| w.join().unwrap_or(0)).fold(0, u64::wrapping_add);
    let took = std::hint::black_box((sum, begun.elapsed())).1;
    (took.as_secs_f64() / USUAL.as_secs_f64()).clamp(1.0, 6.0)
}

fn spin(seed: u64) -> u64 {
    (0..4_000_000_u64)
        .fold(seed, |sum, n| sum.rotate_left(5) ^ n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
