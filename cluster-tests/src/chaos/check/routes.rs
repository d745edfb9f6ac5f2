//! P5: the route tables of all nodes match the live subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Promise, Violation};
use crate::chaos::history::{Event, Kind, Op};
use crate::chaos::plan::{LINKED_FILTER, LinkKind, ONE_WAY_FILTER};

/// Maximum number of stale routes, and of missing routes, listed per node.
const EXAMPLES: usize = 5;

/// A route: filter and node.
type Route<'a> = (&'a str, &'a str);

#[derive(Default)]
struct Holder<'a> {
    /// The nodes that may hold the client's session: those that the client connected to, and the
    /// one on which a persistent session was last seen, because the balancer may have moved its
    /// home.
    places: BTreeSet<&'a str>,
    persistent: bool,
    /// Each subscribed filter, and whether the subscription is certainly active.
    filters: BTreeMap<&'a str, bool>,
    /// The node of a CONNECT with unknown outcome, to which the session may have moved.
    possible_node: Option<&'a str>,
}

pub(super) fn check(history: &[Event], link: LinkKind) -> Vec<Violation> {
    let mut last: BTreeMap<&str, &Event> = BTreeMap::new();
    for event in history.iter().filter(|event| event.op == Op::Routes) {
        last.insert(&event.node, event);
    }
    // Ignore events after the route tables were read, because all clients disconnect then.
    let read = history.iter().rposition(|event| event.op == Op::Routes).unwrap_or(0);
    let (must, may) = expected_routes(&history[..read]);
    let mut found = Vec::new();
    for (node, event) in last {
        let Some(table) = event.value.as_object() else { continue };
        let mut here: BTreeSet<Route<'_>> = BTreeSet::new();
        for (filter, nodes) in table {
            let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
            here.extend(nodes.iter().filter_map(|n| Some((filter.as_str(), n.as_str()?))));
        }
        let own = |node: &str| node.split('/').next() == Some(event.cluster());
        let mut stale: Vec<_> = here.difference(&may).copied().collect();
        // Tolerate one unexpected route for each filter of an MQTT link: the link subscribes like a
        // client, but its SUBSCRIBE is not in the recorded history.
        if link.session_cluster() == Some(event.cluster()) {
            let is_linked =
                |it| [LINKED_FILTER, ONE_WAY_FILTER].iter().any(|of| super::matches(of, it));
            let mut tolerated = BTreeSet::new();
            stale.retain(|(filter, _)| !(is_linked(filter) && tolerated.insert(*filter)));
        }
        let is_missing = |(filter, places): &&(&str, BTreeSet<&str>)| {
            places.iter().all(|node| own(node) && !here.contains(&(*filter, *node)))
        };
        let missing = must.iter().filter(is_missing);
        let missing = missing.filter_map(|(filter, at)| Some((*filter, *at.first()?))).collect();
        for (what, routes) in [("stale", stale), ("missing", missing)] {
            if let Some(examples) = listed(&routes) {
                let text = format!("{} {what} routes on {node}: {examples}", routes.len());
                found.push(Violation::new(Promise::P5, event.t_us, text));
            }
        }
    }
    found
}

fn listed(routes: &[Route<'_>]) -> Option<String> {
    let shown: Vec<String> =
        routes.iter().take(EXAMPLES).map(|(filter, node)| format!("{filter} at {node}")).collect();
    (!shown.is_empty()).then(|| shown.join(", "))
}

/// Required routes: each filter must have a route to at least one of the listed nodes.
type RequiredRoutes<'a> = BTreeSet<(&'a str, BTreeSet<&'a str>)>;

/// Derives the required routes and the allowed routes from the clients' operations.
fn expected_routes(history: &[Event]) -> (RequiredRoutes<'_>, BTreeSet<Route<'_>>) {
    let mut holders: BTreeMap<&str, Holder<'_>> = BTreeMap::new();
    for event in history {
        holders.entry(&event.proc).or_default().take(event);
    }
    for (name, holder) in holders.iter_mut().filter(|(_, holder)| holder.persistent) {
        let mut samples = history.iter().rev().filter(|event| event.op == Op::Sessions);
        holder.places.extend(samples.find_map(|event| event.value[*name].as_str()));
    }
    let (mut must, mut may) = (BTreeSet::new(), BTreeSet::new());
    for holder in holders.values() {
        for (filter, certain) in &holder.filters {
            may.extend(
                holder.places.iter().chain(&holder.possible_node).map(|node| (*filter, *node)),
            );
            if *certain && holder.possible_node.is_none() {
                must.insert((*filter, holder.places.clone()));
            }
        }
    }
    (must, may)
}

impl<'a> Holder<'a> {
    fn take(&mut self, event: &'a Event) {
        match (event.op, event.kind) {
            (Op::Connect, Kind::Invoke) => {
                self.places.extend(self.possible_node.replace(&event.node));
            }
            (Op::Connect, Kind::Ok) => {
                self.possible_node = None;
                self.persistent = event.flag("persistent");
                if !event.flag("present") {
                    self.filters.clear();
                    self.places.clear();
                }
                self.places.insert(&event.node);
            }
            (Op::Connect, Kind::Fail) => self.possible_node = None,
            (Op::Subscribe, Kind::Invoke) => {
                self.filters.entry(&event.key).or_insert(false);
            }
            (Op::Subscribe, Kind::Ok) => {
                self.filters.insert(&event.key, true);
            }
            (Op::Unsubscribe, Kind::Invoke) => {
                if let Some(certain) = self.filters.get_mut(event.key.as_str()) {
                    *certain = false;
                }
            }
            (Op::Unsubscribe, Kind::Ok) => {
                self.filters.remove(event.key.as_str());
            }
            (Op::Disconnect, _) if !self.persistent => self.filters.clear(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::build::event;
    use serde_json::{Value, json};

    fn check(history: &[Event]) -> Vec<Violation> {
        super::check(history, LinkKind::Cluster)
    }

    #[test]
    fn checker_allows_one_route_for_an_mqtt_link_in_the_cluster_it_connects_to() {
        let one = [table(json!({"x/#": ["a/n2"]}))];
        assert_eq!(super::check(&one, LinkKind::Site), []);
        assert_eq!(super::check(&one, LinkKind::Mqtt).len(), 1);
        assert_eq!(check(&one).len(), 1);
        let two = [table(json!({"x/#": ["a/n2", "a/n3"]}))];
        assert_eq!(super::check(&two, LinkKind::Site).len(), 1);
    }

    fn table(value: Value) -> Event {
        event(99, Kind::State, "observer", Op::Routes, "", value)
    }

    fn subscriber(persistent: bool) -> Vec<Event> {
        let connected = json!({"persistent": persistent, "present": false});
        vec![
            event(1, Kind::Ok, "s", Op::Connect, "", connected),
            event(2, Kind::Ok, "s", Op::Subscribe, "t", json!(null)),
        ]
    }

    #[test]
    fn checker_reports_stale_and_missing_routes() {
        let mut history = subscriber(true);
        history.push(table(json!({"t": ["a/n1"]})));
        assert_eq!(check(&history), []);
        history[2].value = json!({"t": ["a/n1", "a/n2"], "u": ["a/n1"]});
        assert_eq!(check(&history).len(), 1, "two stale routes make one violation");
        history[2].value = json!({});
        assert_eq!(check(&history).len(), 1, "missing");
    }

    #[test]
    fn checker_expects_routes_after_a_disconnect_only_for_persistent_sessions() {
        for (persistent, expected) in [(false, json!({})), (true, json!({"t": ["a/n1"]}))] {
            let mut history = subscriber(persistent);
            history.push(event(3, Kind::Info, "s", Op::Disconnect, "", json!(null)));
            history.push(table(expected));
            assert_eq!(check(&history), []);
        }
    }

    #[test]
    fn checker_requires_a_route_to_point_to_a_node_that_the_client_connected_to() {
        for (place, faults) in [("a/n1", 0), ("a/n2", 0), ("a/n3", 2)] {
            let mut history = subscriber(true);
            let again = json!({"persistent": true, "present": true});
            history.push(event(3, Kind::Ok, "s", Op::Connect, "", again).on("a/n2"));
            history.push(table(json!({"t": [place]})));
            assert_eq!(check(&history).len(), faults, "{place}");
        }
    }

    #[test]
    fn route_may_point_to_the_node_that_last_served_the_session() {
        for (place, faults) in [("a/n2", 2), ("a/n3", 0)] {
            let mut history = subscriber(true);
            for node in ["a/n2", "a/n3"] {
                history.push(event(
                    3,
                    Kind::State,
                    "observer",
                    Op::Sessions,
                    "",
                    json!({"s": node}),
                ));
            }
            history.push(table(json!({"t": [place]})));
            assert_eq!(check(&history).len(), faults, "{place}");
        }
    }

    #[test]
    fn checker_allows_but_does_not_require_a_route_for_an_unacknowledged_subscribe() {
        for value in [json!({"t": ["a/n1"]}), json!({"t": ["a/n1"], "u": ["a/n1"]})] {
            let mut history = subscriber(true);
            history.push(event(3, Kind::Invoke, "s", Op::Subscribe, "u", json!(null)));
            history.push(table(value));
            assert_eq!(check(&history), []);
        }
    }
}
