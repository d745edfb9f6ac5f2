//! Tests of the checks of state, calm, recovery, bounds, honesty and sinks on small histories.

use serde_json::{Value, json};

use super::Symptom::{self, *};
use super::{Promise, Violation, bounds, calm, honesty, queues, recovery, state};
use crate::chaos::history::build::event;
use crate::chaos::history::{Event, Kind, Op};
use crate::chaos::plan::{Fault, Feature, LinkFault, LinkKind, Plan, Shape, Target};

const STATUS: &str = "y/dev/0/status";
const DEVICE: &str = "devices-0";

fn plan(features: &[Feature]) -> Plan {
    Plan { features: features.iter().copied().collect(), ..Plan::default() }
}

fn symptoms(found: Vec<Violation>) -> Vec<Symptom> {
    found.iter().filter(|it| it.exemption.is_none()).map(|it| it.symptom).collect()
}

/// An acknowledged retained message on connection 1.
fn sent(op: Op, publisher: &str, topic: &str, number: u64) -> Vec<Event> {
    let value = json!({"s": number, "c": 1, "retain": true});
    [Kind::Invoke, Kind::Ok].map(|it| event(number, it, publisher, op, topic, value.clone())).into()
}

fn observed(at: u64, op: Op, value: Value) -> Event {
    event(at, Kind::State, "observer", op, "", value)
}

fn ended(at: u64, ending: &str) -> Event {
    event(at, Kind::Info, DEVICE, Op::Disconnect, "", json!({"c": 1, "ending": ending}))
}

fn will(at: u64) -> Event {
    event(at, Kind::Recv, "watcher-a", Op::Seen, STATUS, json!({"p": DEVICE, "will": 1}))
}

/// A fault from 10 ms to 10 s.
fn fault(fault: &Fault) -> Vec<Event> {
    let at = |(at, op)| event(at, Kind::Nemesis, "nemesis", op, "0", json!({"planned": fault}));
    [(10, Op::Fault), (10_000, Op::Healed)].map(at).into()
}

/// The device's status #2 is acknowledged, `more` happens, and then the clusters store these values.
fn state_of(more: &[Event], here: &Value, there: &Value, plan: &Plan) -> Vec<Symptom> {
    let stored = |value| observed(99, Op::Retained, json!({STATUS: value}));
    let history =
        [&sent(Op::Write, DEVICE, STATUS, 2), more, &[stored(here), stored(there).on("b/n1")]];
    symptoms(state::check(&history.concat(), plan))
}

#[test]
fn status_of_a_device_that_changes_region_must_be_true_with_retained_sync() {
    let (topic, syncing) = ("y/dev/mover-0/status", plan(&[Feature::RetainedSync]));
    let found = |value: Value, plan: &Plan| {
        let mut history = sent(Op::Write, "mover-0", topic, 2);
        history.push(observed(99, Op::Retained, json!({topic: value})));
        symptoms(state::check(&history, plan))
    };
    assert_eq!(found(json!({"s": 1}), &syncing), []);
    assert_eq!(found(json!({"will": 1}), &syncing), [StaleWill]);
    assert_eq!(found(json!({"will": 1}), &plan(&[])), []);
}

#[test]
fn state_must_be_the_newest_value_in_every_store() {
    let (old, new, will) = (&json!({"s": 1}), &json!({"s": 2}), &json!({"will": 1}));
    let retaining = Plan { link: LinkKind::Mqtt, ..Plan::default() };
    for (here, there, found) in [
        (new, new, &[][..]),
        (old, old, &[StaleValue]),
        (&Value::Null, new, &[StaleValue]),
        (will, new, &[StaleWill]),
        (new, old, &[RemoteStaleValue]),
        (new, will, &[RemoteStaleWill]),
    ] {
        assert_eq!(state_of(&[], here, there, &retaining), found);
    }
    assert_eq!(state_of(&[], new, &Value::Null, &plan(&[])), [], "a cluster link stores nothing");
    assert_eq!(state_of(&[ended(5, "switched-off")], will, will, &retaining), []);
    assert_eq!(state_of(&[ended(5, "switched-off")], new, new, &retaining), [MissingWill]);
}

#[test]
fn state_includes_the_last_message_of_a_subscriber() {
    let new = &json!({"s": 2});
    let online = event(6, Kind::Recv, "watcher-a", Op::Seen, STATUS, new.clone());
    assert_eq!(state_of(&[will(5), online.clone()], new, new, &plan(&[])), []);
    assert_eq!(state_of(&[online, will(7)], new, new, &plan(&[])), [StaleWill]);
}

#[test]
fn sync_must_not_be_complete_while_the_clusters_differ() {
    for (state, is_false) in [("complete", true), ("incomplete", false)] {
        let sync = [observed(9, Op::RetainedSync, json!({"state": state}))];
        let found =
            state_of(&sync, &json!({"s": 2}), &Value::Null, &plan(&[Feature::RetainedSync]));
        assert_eq!(found.contains(&FalseComplete), is_false);
    }
}

fn calm_of(planned: &Fault, events: &[Event], features: &[Feature]) -> Vec<Symptom> {
    let history = [&sent(Op::Write, DEVICE, STATUS, 1), &fault(planned), events].concat();
    symptoms(calm::check(&history, &plan(features)))
}

#[test]
fn disconnect_needs_a_fault_or_the_one_move_that_follows_it() {
    let (during, later) =
        ([ended(50, "closed")], [ended(30_000, "closed"), ended(40_000, "closed")]);
    assert_eq!(calm_of(&Fault::KillAll, &during, &[]), []);
    assert_eq!(calm_of(&Fault::Transfer, &during, &[]), [Disconnected]);
    assert_eq!(calm_of(&Fault::Grow, &later[..1], &[]), []);
    assert_eq!(calm_of(&Fault::Grow, &later, &[]), [Disconnected]);
    assert_eq!(calm_of(&Fault::Grow, &later[..1], &[Feature::NewIds]), [Disconnected]);
}

#[test]
fn failure_excuses_only_the_clients_of_its_node_and_of_its_sessions() {
    let closed_after_kill_of = |node: &str, features: &[Feature]| {
        let mut history = fault(&Fault::Kill { target: Target::Leader, torn: false });
        history[0].value["affected"] = json!([node]);
        history.push(observed(5, Op::Sessions, json!({DEVICE: "a/n2"})));
        history.extend([ended(50, "closed"), will(60)]);
        symptoms(calm::check(&history, &plan(features)))
    };
    assert_eq!(closed_after_kill_of("a/n1", &[]), []);
    assert_eq!(closed_after_kill_of("a/n2", &[]), []);
    assert_eq!(closed_after_kill_of("a/n3", &[]), [FalseWill]);
    assert_eq!(closed_after_kill_of("a/n3", &[Feature::CleanSessions]), [Disconnected]);
}

#[test]
fn disabled_link_excuses_a_stale_value_only_without_retained_sync() {
    let disabled = fault(&Fault::Link { what: LinkFault::Disabled });
    let found = |features| {
        let plan = Plan { link: LinkKind::Mqtt, ..plan(features) };
        state_of(&disabled, &json!({"s": 2}), &json!({"s": 1}), &plan)
    };
    assert_eq!([found(&[]), found(&[Feature::RetainedSync])], [vec![], vec![RemoteStaleValue]]);
}

#[test]
fn will_of_a_resumed_session_needs_a_failure() {
    let (restart, closed) =
        (Fault::Restart { target: Target::Leader }, [ended(50, "closed"), will(60)]);
    assert_eq!(calm_of(&restart, &closed, &[]), [FalseWill]);
    assert_eq!(calm_of(&restart, &closed, &[Feature::CleanSessions]), []);
    assert_eq!(calm_of(&Fault::KillAll, &closed, &[]), []);
    assert_eq!(calm_of(&Fault::DeviceCrash, &[ended(50, "crashed"), will(60)], &[]), []);
    assert_eq!(calm_of(&Fault::DeviceCrash, &[will(60)], &[]), [FalseWill]);
}

#[test]
fn ping_must_be_answered_without_a_quorum() {
    let timeout = [ended(50, "ping-timeout")];
    assert_eq!(calm_of(&Fault::Pause { target: Target::Leader }, &timeout, &[]), []);
    assert_eq!(calm_of(&Fault::Partition { shape: Shape::All }, &timeout, &[]), [UnansweredPing]);
}

#[test]
fn recovery_reports_a_stuck_backlog_and_a_device_that_is_not_let_in() {
    let waited = |why| [observed(1, Op::Recovered, json!({"why": why}))];
    assert_eq!(recovery::stuck(&waited(None)), []);
    assert_eq!(recovery::stuck(&waited(Some("3 wait")))[0].promise, Promise::Recovery);
    let mut events = vec![event(50, Kind::Fail, DEVICE, Op::Connect, "", Value::Null); 3];
    events.push(event(60, Kind::State, "run", Op::Phase, "done", Value::Null));
    assert_eq!(calm_of(&Fault::KillAll, &events, &[]), [Disconnected]);
}

#[test]
fn each_resource_has_a_bound() {
    let limited = plan(&[Feature::SmallMemory, Feature::SmallBuffer, Feature::Cap]);
    for (field, within, beyond, symptom) in [
        ("homes", 12, 13, Homes),
        ("threads", 40, 200, Threads),
        ("memory_bytes", 190 << 20, 200 << 20, Memory),
        ("link_file_bytes", 70 << 20, 90 << 20, LinkFiles),
        ("data_bytes", 100 << 20, 500 << 20, DataFolder),
        ("line_bytes", 400 << 10, 600 << 10, Cap),
    ] {
        let check = |used: u64| {
            let start = [Op::Usage, Op::Retained].map(|op| observed(0, op, json!({})));
            let history =
                [&start[..], &[observed(10_000, Op::Usage, json!({field: used}))]].concat();
            symptoms(bounds::check(&history, &limited))
        };
        assert_eq!((check(within), check(beyond)), (vec![], vec![symptom]));
    }
}

#[test]
fn ready_and_running_may_lag_only_briefly() {
    let probe = |at, admits| observed(at, Op::Readiness, json!({"ready": true, "admits": admits}));
    assert_eq!(symptoms(honesty::check(&[probe(0, false), probe(20_000, false)])), [FalseReady]);
    assert_eq!(honesty::check(&[probe(0, false), probe(1, true), probe(20_000, false)]), []);
    let with_alarm = observed(9_000, Op::Readiness, json!({"ready": true, "has_alarm": true}));
    assert_eq!(honesty::check(&[probe(0, false), with_alarm, probe(20_000, false)]), []);
    for (at, found) in [(2_000, &[][..]), (9_000, &[FalseRunning]), (11_000, &[])] {
        let mut history = fault(&Fault::Outage { during: None });
        history.push(observed(at, Op::Usage, json!({"links": {"b": {"is_running": true}}})));
        assert_eq!(symptoms(honesty::check(&history)), found);
    }
}

/// Two messages are acknowledged, and these numbers arrive at HTTP with these IDs.
fn at_http(arrivals: &[(u64, &str)], counters: &Value, features: &[Feature]) -> Vec<Symptom> {
    let mut history = [1, 2].map(|it| sent(Op::Publish, "p", "sink/small/0", it)).concat();
    history.extend(arrivals.iter().map(|(number, id)| {
        event(9, Kind::Recv, "http", Op::Seen, "", json!({"p": "p", "s": number, "id": id}))
    }));
    history.push(observed(10, Op::Usage, json!({"links": {"http": counters}})));
    symptoms(queues::check(&history, &plan(&[features, &[Feature::Http]].concat())))
}

#[test]
fn sink_may_get_duplicates_but_no_other_order_or_id() {
    let (first, second) = ((1, "a"), (2, "b"));
    for (arrivals, found) in [
        (&[first, second, first][..], &[][..]),
        (&[second, first], &[Reordered]),
        (&[first, second, (1, "c")], &[Duplicate]),
        (&[first, (2, "a")], &[Other]),
    ] {
        assert_eq!(at_http(arrivals, &json!({}), &[]), found);
    }
}

#[test]
fn loss_is_exempt_only_if_a_small_buffer_overflowed_and_counted_it() {
    let (one, small) = ([(2, "b")], [Feature::SmallBuffer, Feature::LargeMessages]);
    let overflowed = json!({"overflowed": 1, "given_up": 1, "shown_dropped": 1});
    assert_eq!(at_http(&one, &overflowed, &small), []);
    assert_eq!(at_http(&one, &overflowed, &[]), [Lost]);
    assert_eq!(at_http(&one, &json!({"given_up": 1, "shown_dropped": 1}), &small), [Lost]);
    assert_eq!(at_http(&one, &json!({"given_up": 1}), &small), [Lost, UncountedLoss]);
    assert_eq!(at_http(&one, &json!({}), &small), [Lost, UncountedLoss]);
}

#[test]
fn link_files_may_be_large_only_while_their_messages_wait() {
    for (held, found) in [(150 << 20, &[][..]), (100, &[LinkFiles])] {
        let usage = json!({"link_file_bytes": 200 << 20, "link_held_bytes": held});
        let history = [1, 1_000].map(|at| observed(at, Op::Usage, usage.clone()));
        assert_eq!(symptoms(bounds::check(&history, &plan(&[]))), found);
    }
}
