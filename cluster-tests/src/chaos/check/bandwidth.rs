//! Checks link delivery (P7) under a bandwidth limit: the limit alone must not make a link
//! reconnect or lose a QoS 0 message. Other checkers cover loss at QoS 1 and 2, duplicates and
//! order.

use std::collections::HashSet;

use super::sessions::{Overview, Receipt};
use super::{Promise, Violation};
use crate::chaos::history::{Event, dials};

/// How long after the end of another fault a link reconnect is still attributed to that fault. It
/// exceeds every link timeout.
const AFTERMATH_US: u64 = 60_000_000;
/// Time that a link gets to send its backlog after the bandwidth limit is lifted.
const CATCH_UP_US: u64 = 3_000_000;

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
    let overview = Overview::of(history);
    let mut found = Vec::new();
    for &(from, lifted) in &overview.slow_lines {
        let until = lifted.saturating_add(CATCH_UP_US);
        let interferes = |(begun, ended): &(u64, u64)| {
            *begun <= until && from <= ended.saturating_add(AFTERMATH_US)
        };
        if overview.faults.iter().any(interferes) {
            continue;
        }
        found.extend(dials(history, from, until).map(|dial| {
            let text = format!("reconnect: a link dialed {} under a bandwidth limit", dial.node);
            Violation::new(Promise::P7, dial.t_us, text)
        }));
        found.extend(lost_at_qos_0(&overview, from, lifted));
    }
    found
}

/// Finds QoS 0 messages that were published during the bandwidth limit and did not reach a
/// connected subscriber in the other cluster.
fn lost_at_qos_0(overview: &Overview<'_>, from_us: u64, lifted_us: u64) -> Vec<Violation> {
    let mut found = Vec::new();
    for (name, session) in &overview.sessions {
        if session.disconnects.iter().any(|at| *at <= lifted_us.saturating_add(CATCH_UP_US)) {
            continue;
        }
        let received: HashSet<_> = session.receipts.iter().map(Receipt::id).collect();
        let missing = overview.messages.iter().filter(|(id, message)| {
            message.qos == 0
                && (from_us..=lifted_us).contains(&message.operation.end_us())
                && message.operation.invoke.cluster() != session.cluster
                && super::delivery::crosses(message.topic())
                && session.wanted(message).is_some()
                && !received.contains(*id)
        });
        let times: Vec<u64> = missing.map(|(_, message)| message.operation.start_us()).collect();
        if let Some(first) = times.iter().min() {
            let count = times.len();
            let text = format!("lost: {name} missed {count} at QoS 0 under a bandwidth limit");
            found.push(Violation::new(Promise::P7, *first, text));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::chaos::history::build::event;
    use crate::chaos::history::{Kind, Op};
    use crate::chaos::plan::{Fault, Plan};

    fn fault(key: &str, fault: &Fault, from: u64, until: u64) -> [Event; 2] {
        let value = json!({"fault": fault.to_string()});
        [(from, Op::Fault), (until, Op::Healed)]
            .map(|(at, op)| event(at, Kind::Nemesis, "nemesis", op, key, value.clone()))
    }

    /// A history with a bandwidth limit from 1 s to 9 s, and one QoS 0 message that crosses the
    /// link.
    fn slow_line() -> Vec<Event> {
        let mut history = vec![
            event(1, Kind::Ok, "sub", Op::Connect, "", json!({"persistent": true})),
            event(2, Kind::Ok, "sub", Op::Subscribe, "x/#", json!({"qos": 1})),
        ];
        history.extend(fault("0", &Fault::Bandwidth { bytes_per_s: 100 }, 1_000, 9_000));
        history.extend([Kind::Invoke, Kind::Ok].map(|kind| {
            event(2_000, kind, "pub", Op::Publish, "x/1", json!({"s": 1, "qos": 0})).on("b/n1")
        }));
        history.push(delivery(9_100));
        history
    }

    fn delivery(at: u64) -> Event {
        event(at, Kind::Recv, "sub", Op::Deliver, "x/1", json!({"p": "pub", "s": 1}))
    }

    fn dial(at: u64) -> Event {
        event(at, Kind::State, "observer", Op::LinkDialed, "", json!({"count": 1}))
    }

    #[test]
    fn checker_reports_a_link_reconnect_if_a_bandwidth_limit_is_the_only_fault() {
        let mut history = slow_line();
        history.push(dial(500));
        assert_eq!(check(&history), []);
        history.push(dial(5_000));
        assert_eq!(check(&history).len(), 1);
        history.extend(fault("1", &Fault::KillAll, 100, 200));
        assert_eq!(check(&history), []);
    }

    #[test]
    fn checker_reports_a_lost_qos_0_message_unless_the_subscriber_disconnected() {
        let mut history = slow_line();
        history.pop();
        assert_eq!(check(&history).len(), 1);
        history.push(event(3_000, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
        assert_eq!(check(&history), []);
    }

    #[test]
    fn checker_reports_a_duplicate_even_under_a_bandwidth_limit() {
        let mut history = slow_line();
        history.push(delivery(9_200));
        assert_eq!(
            crate::chaos::check::delivery::check(&history, &Plan::default()).0[0].exemption,
            None
        );
    }
}
