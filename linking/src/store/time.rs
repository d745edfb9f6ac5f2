//! Chooses the time under which a message is buffered, which decides whether a step of the clock moves it.

use spanmq_clock::shift_ms;
use spanmq_queue::IdFlag;

use super::Outbound;

/// The longest time that a message takes from its publication to a link's buffer.
const ON_THE_WAY_MAX_MS: u64 = 10_000;

/// If the clock has jumped since the publication a moment ago, this is a time before the step, so that
/// the expiry and the timestamp move with the step.
pub(super) fn buffered_ms(outbound: &Outbound, now_ms: u64) -> u64 {
    let Outbound { record, came_over, stored_ms, .. } = outbound;
    let is_backdated = came_over.is_none() && IdFlag::Backdated.is_set(&record.id);
    match stored_ms {
        Some(_) => now_ms,
        None => before_step_ms(record.timestamp_ms.cast_unsigned(), is_backdated, now_ms, shift_ms),
    }
}

fn before_step_ms(
    published_ms: u64,
    is_backdated: bool,
    now_ms: u64,
    shift_ms: impl Fn(u64) -> u64,
) -> u64 {
    let by_ms = shift_ms(published_ms);
    // What the old clock would show now. A backdated time says nothing about the age of its message.
    let old_now_ms = now_ms.saturating_sub(by_ms);
    if by_ms > 0 && published_ms.abs_diff(old_now_ms) < ON_THE_WAY_MAX_MS {
        published_ms
    } else if by_ms > 0 && is_backdated && shift_ms(old_now_ms) == by_ms {
        old_now_ms
    } else {
        now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn backdated_write_moves_with_a_step_however_long_its_lapse_was() {
        const STEP_MS: u64 = 600_000;
        let shift_ms = |ms| if ms <= NOW_MS + 10_000 { STEP_MS } else { 0 };
        let buffered_ms = |(age_ms, is_backdated)| {
            before_step_ms(NOW_MS - age_ms, is_backdated, NOW_MS + STEP_MS + 5, shift_ms)
        };
        let found = [(20, false), (60_000, true), (60_000, false)].map(buffered_ms);
        assert_eq!(found, [NOW_MS - 20, NOW_MS + 5, NOW_MS + STEP_MS + 5]);
    }
}
