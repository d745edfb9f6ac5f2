//! Regions: after healing, a device that has moved has exactly one connection, which is its latest.
//! `state` checks its status.

use std::collections::BTreeMap;

use serde_json::json;

use super::{Gap, Promise, Symptom, Violation};
use crate::chaos::history::{Ending, Event, Kind, Op, operations};
use crate::chaos::plan::{Feature, MOVER, Plan};

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    // The devices disconnect after the stores were read.
    let read = history.iter().rposition(|event| event.op == Op::Retained).unwrap_or(0);
    let history = &history[..read];
    let mut devices: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in history.iter().filter(|it| it.proc.starts_with(MOVER)) {
        if matches!(event.op, Op::Connect | Op::Disconnect) && event.kind != Kind::Invoke {
            devices.entry(&event.proc).or_default().push(event);
        }
    }
    let mut found = second_connections(history);
    for events in devices.values() {
        found.extend(displaced(events).filter(|_| plan.orders_moves()));
        found.extend(disconnected(events));
    }
    found
}

fn second_connections(history: &[Event]) -> Vec<Violation> {
    let open = operations(history).into_iter().filter(|it| it.end.is_none()).map(|it| it.invoke);
    let report = |event: &Event| {
        let (node, name, number) = (&event.node, &event.proc, event.number("s"));
        let text = format!("{node} keeps connection {number} of {name} beside a later one");
        Violation::new(Promise::State, event.t_us, text)
    };
    open.filter(|it| it.op == Op::Abandon).map(report).collect()
}

/// Reports a latest connection that was closed in favour of the other region. An earlier CONNECT
/// without an answer excuses that, because its node may have handled it late.
fn displaced(events: &[&Event]) -> Option<Violation> {
    let mut certain = events.iter().take_while(|it| (it.op, it.kind) != (Op::Connect, Kind::Info));
    let event = certain.find(|it| it.flag("displaced"))?;
    let text = format!("{} closed the latest connection of {}", event.node, event.proc);
    Some(Violation::new(Promise::Calm, event.t_us, text).symptom(Symptom::Disconnected))
}

fn disconnected(events: &[&Event]) -> Option<Violation> {
    let is_final =
        |it: &Event| it.kind == Kind::Ok || it.value["ending"] == json!(Ending::SwitchedOff);
    let last = events.last().filter(|it| !is_final(it))?;
    let text = format!("{} has no connection in either region", last.proc);
    Some(Violation::new(Promise::Recovery, last.t_us, text).symptom(Symptom::Disconnected))
}

/// Reports a run with `region` in which no connection was closed in favour of the other region.
pub(super) fn coverage(history: &[Event], plan: &Plan) -> Option<Gap> {
    let has_moved = history.iter().any(|it| it.op == Op::Abandon && it.flag("displaced"));
    let text = "no connection was closed because its device had changed region".to_owned();
    (plan.has(Feature::Region) && !has_moved).then_some(Gap { text })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::chaos::history::build::event;

    fn of_mover(kind: Kind, op: Op, value: Value) -> Event {
        event(1, kind, "mover-0", op, "", value)
    }

    fn connected() -> Event {
        of_mover(Kind::Ok, Op::Connect, Value::Null)
    }

    fn promises(events: &[Event]) -> Vec<Promise> {
        let read = event(9, Kind::State, "observer", Op::Retained, "", Value::Null);
        let history = [&[connected()], events, &[read]].concat();
        check(&history, &Plan::default()).iter().map(|it| it.promise).collect()
    }

    #[test]
    fn abandoned_connection_must_be_closed() {
        let abandoned = of_mover(Kind::Invoke, Op::Abandon, json!({"s": 1}));
        let closed = of_mover(Kind::Ok, Op::Abandon, json!({"s": 1, "displaced": true}));
        let history = [abandoned, connected(), closed];
        assert_eq!(promises(&history[..2]), [Promise::State]);
        assert_eq!(promises(&history), []);
        let plan = Plan { features: [Feature::Region].into(), ..Plan::default() };
        assert!(coverage(&history[..2], &plan).is_some() && coverage(&history, &plan).is_none());
    }

    #[test]
    fn latest_connection_may_be_displaced_only_after_an_unanswered_connect() {
        let unanswered = of_mover(Kind::Info, Op::Connect, Value::Null);
        let displaced = of_mover(Kind::Info, Op::Disconnect, json!({"displaced": true}));
        let history = [unanswered, connected(), displaced, connected()];
        assert_eq!(promises(&history), []);
        assert_eq!(promises(&history[1..]), [Promise::Calm]);
    }

    #[test]
    fn device_must_be_connected_unless_it_is_switched_off() {
        let ended = |ending| [of_mover(Kind::Info, Op::Disconnect, json!({"ending": ending}))];
        assert_eq!(promises(&ended(Ending::Closed)), [Promise::Recovery]);
        assert_eq!(promises(&ended(Ending::SwitchedOff)), []);
    }
}
