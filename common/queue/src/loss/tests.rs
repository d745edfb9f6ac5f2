use super::LossReason::{Discarded, QueueFull, TooOld};
use super::*;
use crate::HolderKind;

fn lose(ledger: &mut Ledger, now_ms: u64, name: &str, reason: LossReason, messages: u64) {
    let mut tally = Tally::default();
    tally.add(HolderKind::Session.named(name), &LossCounts::of(reason, messages));
    ledger.add(now_ms, tally);
}

fn summary(losses: &[Loss]) -> Vec<(&str, u64)> {
    losses.iter().map(|it| (it.holder.as_ref().map_or("", |it| &*it.name), it.messages)).collect()
}

#[test]
fn first_loss_is_logged_at_once_and_further_ones_each_minute() {
    let mut ledger = Ledger::default();
    lose(&mut ledger, 0, "a", QueueFull, 30);
    assert_eq!(summary(&ledger.take_lines(0)), [("a", 30)]);
    lose(&mut ledger, 1_000, "a", QueueFull, 4);
    lose(&mut ledger, 2_000, "a", QueueFull, 1);
    assert_eq!(ledger.take_lines(59_999), []);
    assert_eq!(summary(&ledger.take_lines(60_000)), [("a", 5)]);
    assert_eq!(ledger.take_lines(120_000), []);
    assert_eq!(ledger.totals(), LossCounts::of(QueueFull, 35));
}

#[test]
fn loss_is_logged_early_when_it_has_doubled_and_when_the_node_stops() {
    let mut ledger = Ledger::default();
    for (second, lost, logged) in [(0, 6, 6), (1, 5, 0), (2, 1, 6), (3, 100, 100), (4, 5, 0)] {
        lose(&mut ledger, second * 1_000, "a", QueueFull, lost);
        let lines = ledger.take_lines(second * 1_000);
        assert_eq!(lines.iter().map(|it| it.messages).sum::<u64>(), logged, "{second}");
    }
    assert_eq!(summary(&ledger.take_last_lines()), [("a", 5)]);
    assert_eq!(ledger.take_last_lines(), []);
}

#[test]
fn alarm_shows_a_loss_for_five_minutes_unless_it_was_asked_for() {
    let mut ledger = Ledger::default();
    lose(&mut ledger, 0, "kicked", Discarded, 9);
    assert_eq!(ledger.shown(0), (vec![], false));
    lose(&mut ledger, 0, "a", TooOld, 1);
    assert_eq!(summary(&ledger.take_lines(0)), [("kicked", 9), ("a", 1)]);
    assert_eq!(summary(&ledger.shown(SHOWN_MS - 1).0), [("a", 1)]);
    assert_eq!(ledger.shown(SHOWN_MS), (vec![], false));
    ledger.take_lines(SHOWN_MS);
    assert!(ledger.recent.is_empty());
}

#[test]
fn many_losers_take_bounded_memory_and_hide_neither_a_count_nor_the_largest() {
    let (mut ledger, mut logged) = (Ledger::default(), 0);
    for second in 0..300 {
        let mut tally = Tally::default();
        for n in (0..3_000).filter(|_| second < 5) {
            let holder = HolderKind::Session.named(format!("{second}-{n}"));
            tally.add(holder, &LossCounts::of(QueueFull, 1));
        }
        assert!(tally.named.len() <= NAMES_MAX);
        ledger.add(second * 1_000, tally);
        if second == 4 {
            lose(&mut ledger, 4_000, "large", QueueFull, 500);
        }
        assert!(ledger.recent.len() <= NAMES_MAX + LossReason::ALL.len());
        let lines = ledger.take_lines(second * 1_000);
        assert!(lines.len() <= LINES_MAX);
        logged += lines.iter().map(|it| it.messages).sum::<u64>();
    }
    assert_eq!((logged, ledger.totals().get(QueueFull)), (15_500, 15_500));
    let (shown, has_more) = ledger.shown(5_000);
    assert!(has_more && shown.len() == SHOWN_MAX && summary(&shown).contains(&("large", 500)));
}
