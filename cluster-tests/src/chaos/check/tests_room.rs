//! The checker `room` accepts a good run, and finds each way in which it can go wrong.

use std::ops::Range;

use serde_json::{Value, json};

use super::Symptom::{self, *};
use super::room::check;
use crate::chaos::history::build::event;
use crate::chaos::history::{Event, Kind, Op};
use crate::chaos::plan::Holder::{self, Absent, Forgotten, Slow, Stalled};
use crate::chaos::plan::{Fault, Target};

const MB: u64 = 1 << 20;
/// The numbers of the messages on each topic. Message `n` is published at `10 * n` ms, and eight are 1 MB.
const WRITES: [(Holder, Range<u64>); 4] =
    [(Slow, 1..101), (Stalled, 101..801), (Absent, 801..1_441), (Forgotten, 1_441..3_001)];
const END_MS: u64 = 40_000;

/// A run that is good, until a test changes it.
struct Run {
    kept: [(Holder, Vec<u64>); 4],
    /// Who is disconnected after which message, with which code, and at which peak of memory.
    closed: Vec<(Holder, u64, Option<u8>, u64)>,
    alarms: Vec<Holder>,
    /// When the counters are sampled, with those for `queue_full` and `disconnected`.
    counted: (u64, u64, u64),
    more: Vec<Event>,
}

impl Run {
    fn keeps(&mut self, holder: Holder, numbers: impl IntoIterator<Item = u64>) {
        self.kept.iter_mut().find(|it| it.0 == holder).expect("it has all").1 =
            Vec::from_iter(numbers);
    }

    fn history(self) -> Vec<Event> {
        let of =
            |at, holder: Holder, op, value| event(at, Kind::State, holder.name(), op, "", value);
        let mut all = self.more;
        for (holder, numbers) in WRITES {
            all.push(of(END_MS, holder, Op::Fetched, json!({"s": numbers.end - 1})));
            for (number, kind) in numbers.flat_map(|it| [(it, Kind::Invoke), (it, Kind::Ok)]) {
                let at = 10 * number + u64::from(kind == Kind::Ok);
                all.push(event(at, kind, "p", Op::Write, &holder.topic(), json!({"s": number})));
            }
        }
        for (holder, numbers) in self.kept {
            all.extend(
                numbers.iter().map(|it| of(END_MS, holder, Op::Kept, json!({"p": "p", "s": it}))),
            );
        }
        for (holder, after, code, peak) in self.closed {
            all.push(of(
                10 * after + 5,
                holder,
                Op::Closed,
                json!({"code": code, "peak_bytes": peak}),
            ));
        }
        all.extend(self.alarms.into_iter().map(|it| of(END_MS, it, Op::Alarm, Value::Null)));
        let (at, full, disconnected) = self.counted;
        all.push(usage(at, json!({"lost_when_full": full, "lost_by_disconnect": disconnected})));
        all.sort_by_key(|it| it.t_us);
        all
    }
}

fn usage(at: u64, value: Value) -> Event {
    event(at, Kind::State, "observer", Op::Usage, "", value)
}

fn symptoms(change: impl FnOnce(&mut Run)) -> Vec<Symptom> {
    let kept =
        [(Slow, 1..101), (Stalled, 101..102), (Absent, 801..1_441), (Forgotten, 2_051..3_001)];
    let mut run = Run {
        kept: kept.map(|(holder, numbers)| (holder, numbers.collect())),
        closed: vec![(Stalled, 640, Some(0x97), 100 * MB)],
        alarms: vec![Stalled, Forgotten],
        counted: (END_MS, 2_050, 540),
        more: Vec::new(),
    };
    change(&mut run);
    check(&run.history()).iter().map(|it| it.symptom).collect()
}

fn kill(at: u64) -> [Event; 2] {
    let fault = json!({"planned": Fault::Kill { target: Target::Leader, torn: false }});
    [(at, Op::Fault), (at + 1_000, Op::Healed)]
        .map(|(at, op)| event(at, Kind::Nemesis, "nemesis", op, "0", fault.clone()))
}

#[test]
fn largest_backlogs_may_give_way_when_the_room_has_ended() {
    assert_eq!(symptoms(|_| ()), []);
}

#[test]
fn loss_before_the_room_on_disk_has_ended_is_reported() {
    assert_eq!(symptoms(|run| run.counted.0 = 10_000), [EarlyLoss]);
    let cut_too_far = |run: &mut Run| {
        run.keeps(Forgotten, 2_301..3_001);
        run.counted.1 = 2_300;
    };
    assert_eq!(symptoms(cut_too_far), [EarlyLoss]);
}

#[test]
fn disconnect_of_a_small_surplus_is_reported_unless_memory_is_near_its_threshold() {
    let at_peak = |peak| symptoms(|run| run.closed[0] = (Stalled, 300, Some(0x97), peak));
    assert_eq!((at_peak(100 * MB), at_peak(160 * MB)), (vec![EarlyLoss], vec![]));
}

#[test]
fn loss_from_the_queue_of_a_group_is_reported() {
    let with_group = |kept: Range<u64>| {
        symptoms(|run| {
            let (name, topic) = (Holder::Member.name(), Holder::Member.topic());
            for (number, kind) in (1..4).flat_map(|it| [(it, Kind::Invoke), (it, Kind::Ok)]) {
                let at = 31_000 + 10 * number + u64::from(kind == Kind::Ok);
                run.more.push(event(
                    at,
                    kind,
                    "p",
                    Op::Write,
                    &topic,
                    json!({"s": 5_000 + number}),
                ));
            }
            let of = |op, number: u64| {
                event(END_MS, Kind::State, name, op, "", json!({"p": "p", "s": 5_000 + number}))
            };
            run.more.extend(kept.map(|it| of(Op::Kept, it)).chain([of(Op::Fetched, 3)]));
        })
    };
    assert_eq!(with_group(1..4), []);
    assert!(with_group(2..4).contains(&BelowBase));
}

#[test]
fn loss_of_a_smaller_backlog_is_reported() {
    let smaller_loses = |run: &mut Run| {
        run.keeps(Absent, 802..1_441);
        run.alarms.push(Absent);
        run.counted.1 += 1;
    };
    assert_eq!(symptoms(smaller_loses), [NotLargest]);
    assert_eq!(symptoms(|run| run.closed.push((Slow, 639, Some(0x97), 100 * MB))), [NotLargest]);
}

#[test]
fn loss_below_the_base_size_is_reported() {
    assert!(symptoms(|run| run.keeps(Forgotten, 2_501..3_001)).contains(&BelowBase));
    let closed = (Slow, 40, Some(0x97), 160 * MB);
    assert_eq!(symptoms(|run| run.closed.push(closed)), [BelowBase]);
}

#[test]
fn gap_that_is_not_the_oldest_part_is_reported() {
    assert_eq!(
        symptoms(|run| run.keeps(Forgotten, (2_050..3_001).filter(|it| *it != 2_500))),
        [Gap]
    );
    let bystander_loses = |run: &mut Run| {
        let publish = |kind| event(25_005, kind, "seq-p1", Op::Publish, "seq/1", json!({"qos": 1}));
        run.more.extend([Kind::Invoke, Kind::Ok].map(publish));
        run.counted.1 += 1;
    };
    assert_eq!(symptoms(bystander_loses), [Gap]);
}

#[test]
fn clean_subscriber_with_a_gap_or_without_its_reason_code_is_reported() {
    assert_eq!(symptoms(|run| run.keeps(Stalled, [101, 103])), [SilentGap]);
    assert_eq!(symptoms(|run| run.keeps(Slow, 1..100)), [SilentGap, NoAlarm]);
    assert_eq!(symptoms(|run| run.closed[0].2 = None), [SilentGap]);
}

#[test]
fn loss_without_its_counter_or_alarm_is_reported() {
    assert_eq!(symptoms(|run| run.counted.1 -= 1), [UncountedLoss]);
    assert_eq!(symptoms(|run| run.counted.2 = 0), [UncountedLoss]);
    assert_eq!(symptoms(|run| run.alarms.clear()), [NoAlarm, NoAlarm]);
}

#[test]
fn stopped_node_excuses_only_its_last_losses_from_being_counted() {
    let counting = |count| symptoms(|run| (run.counted.1, run.more) = (count, kill(29_000).into()));
    assert_eq!((counting(2_000), counting(1_000)), (vec![], vec![UncountedLoss]));
}

#[test]
fn refused_or_disconnected_bystander_is_reported_unless_a_fault_explains_it() {
    let with = |at, kind, op, value: Value| {
        symptoms(|run| {
            run.more.extend(kill(20_000));
            run.more.push(event(at, kind, "seq-p1", op, "", value));
        })
    };
    assert_eq!(with(5_000, Kind::Fail, Op::Connect, json!({"code": 0x89})), [Refused]);
    assert_eq!(with(5_000, Kind::Info, Op::Disconnect, Value::Null), [Disconnected]);
    assert_eq!(with(5_000, Kind::Info, Op::Disconnect, json!({"on_purpose": true})), []);
    assert_eq!(with(20_500, Kind::Info, Op::Disconnect, Value::Null), []);
    assert_eq!(with(20_500, Kind::Fail, Op::Publish, json!({"code": 0x97})), [Refused]);
    assert_eq!(with(35_000, Kind::Info, Op::Disconnect, Value::Null), [Disconnected]);
}

#[test]
fn home_that_returns_after_a_fault_explains_a_disconnect_just_before_its_move() {
    let disconnected = |at| {
        symptoms(|run| {
            run.more.extend(kill(1_000));
            for (at, count) in [(29_800, 1), (30_000, 2)] {
                let value = json!({"applied": count, "home_moves": count});
                run.more.push(event(at, Kind::State, "observer", Op::Raft, "", value));
            }
            run.more.push(event(at, Kind::Info, "seq-p1", Op::Disconnect, "", Value::Null));
        })
    };
    assert_eq!((disconnected(29_500), disconnected(20_000)), (vec![], vec![Disconnected]));
}

#[test]
fn node_that_passes_its_room_or_its_memory_is_reported() {
    assert_eq!(symptoms(|run| run.keeps(Forgotten, 1_001..3_001)), [DataFolder]);
    assert_eq!(
        symptoms(|run| run.more.push(usage(1, json!({"memory_bytes": 257 * MB})))),
        [Memory]
    );
}

#[test]
fn run_in_which_a_room_never_ends_fails() {
    assert!(symptoms(|run| run.keeps(Forgotten, 1..3_001)).contains(&RoomNeverEnded));
    let all_arrive = |run: &mut Run| {
        run.keeps(Stalled, 101..801);
        run.closed.clear();
    };
    assert_eq!(symptoms(all_arrive), [RoomNeverEnded]);
    assert_eq!(check(&[]).len(), 2);
}
