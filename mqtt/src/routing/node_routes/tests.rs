use spanmq_topic::FILTER_TABLE_PARTS;

use super::*;
use crate::routing::interest::{InterestChange, InterestEvent};

const NOBODY: WantedBy = WantedBy { transient: false, persistent: false };
const TRANSIENT: WantedBy = WantedBy { transient: true, persistent: false };
const PERSISTENT: WantedBy = WantedBy { transient: false, persistent: true };

fn op(filter: &str, by: WantedBy) -> RouteOp {
    RouteOp::Plain { filter: filter.parse().unwrap(), by }
}

fn group(filter: &str, members: u32) -> RouteOp {
    let filter = Arc::new(SharedFilter { group: "g".into(), filter: filter.parse().unwrap() });
    RouteOp::Shared {
        filter,
        members,
        online: members,
        has_transient: members > 0,
        subgroups: Vec::new(),
    }
}

/// Reports `ops` for a worker, and returns the changes that would be proposed to the cluster.
fn report(routes: &NodeRoutes, worker: u16, ops: Vec<RouteOp>) -> Vec<RouteChange> {
    routes.report(RouteBatch { worker, batch: 1, ops }, &AtomicU64::new(0));
    let mut batches = Vec::new();
    routes.applied.take(&mut batches);
    batches.into_iter().flat_map(|applied| applied.changes).collect()
}

fn withheld(routes: &NodeRoutes) -> Vec<TopicFilter> {
    (0..FILTER_TABLE_PARTS).flat_map(|part| routes.withheld(part, |_| true)).collect()
}

fn add(filter: &str) -> RouteChange {
    RouteChange::Add(filter.into())
}

fn remove(filter: &str) -> RouteChange {
    RouteChange::Remove(filter.into())
}

#[test]
fn route_is_added_for_the_first_worker_and_removed_after_the_last() {
    let routes = NodeRoutes::new(Arc::default());
    let back_and_forth = [TRANSIENT, NOBODY, TRANSIENT, TRANSIENT].map(|by| op("a", by));
    assert_eq!(report(&routes, 0, back_and_forth.into()), [add("a"), remove("a"), add("a")]);
    assert_eq!(report(&routes, 1, vec![op("a", PERSISTENT)]), []);
    assert_eq!(report(&routes, 0, vec![op("a", NOBODY)]), []);
    assert_eq!(routes.all(), [add("a")]);
    let changes = report(&routes, 1, vec![op("a", NOBODY), op("b/+", TRANSIENT)]);
    assert_eq!(changes, [remove("a"), add("b/+")]);
    assert_eq!(routes.all(), [add("b/+")]);
    assert_eq!((withheld(&routes), routes.withheld_count()), (vec![], 0));
}

#[test]
fn single_node_keeps_a_route_out_of_raft_only_if_it_has_no_persistent_subscriber() {
    let routes = NodeRoutes::new(Arc::default());
    routes.set_sharing(RouteSharing::Withheld);
    assert_eq!(report(&routes, 0, vec![op("a", TRANSIENT)]), []);
    assert_eq!((routes.all(), routes.withheld_count()), (vec![], 1));
    assert_eq!(report(&routes, 1, vec![op("a", PERSISTENT)]), [add("a")]);
    assert_eq!((routes.all(), routes.withheld_count()), (vec![add("a")], 0));
    assert_eq!(report(&routes, 1, vec![op("a", NOBODY)]), [remove("a")]);
    assert_eq!(report(&routes, 1, vec![group("a", 1)]).len(), 1);
    assert_eq!(routes.withheld_count(), 0, "the cluster counts the filter for the group");
    report(&routes, 1, vec![group("a", 0)]);

    routes.set_sharing(RouteSharing::Announcing);
    assert_eq!(routes.all(), [add("a")]);
    assert_eq!(withheld(&routes), ["a"], "withheld until the announcement completes");
    assert_eq!(report(&routes, 0, vec![op("a", NOBODY)]), [remove("a")]);
}

#[test]
fn withheld_routes_are_read_once_in_small_parts_while_others_subscribe() {
    let routes = NodeRoutes::new(Arc::default());
    routes.set_sharing(RouteSharing::Withheld);
    let filters = (0..2_000).flat_map(|number| [format!("a/{number}"), format!("a/{number}/+")]);
    let mut filters = Vec::from_iter(filters);
    report(&routes, 0, filters.iter().map(|filter| op(filter, TRANSIENT)).collect());
    report(&routes, 0, vec![op("a/persistent", PERSISTENT)]);
    let mut seen = Vec::new();
    for part in 0..FILTER_TABLE_PARTS {
        let found = routes.withheld(part, |filter| filter.starts_with('a'));
        assert!(found.len() < filters.len() / 4, "{}", found.len());
        seen.extend(found.iter().map(ToString::to_string));
        // This swaps the copies of the view, and makes its tables grow.
        let more = (0..500).flat_map(|it| [format!("b/{part}/{it}"), format!("b/{part}/{it}/#")]);
        report(&routes, 1, more.map(|filter| op(&filter, TRANSIENT)).collect());
    }
    filters.sort();
    seen.sort();
    assert_eq!(seen, filters);

    let withholds = |filter: &str| routes.withholds(&filter.parse().unwrap());
    assert_eq!(["a/7", "a/7/+", "a/persistent", "c"].map(withholds), [true, true, false, false]);
    routes.set_sharing(RouteSharing::Complete);
    assert!(!withholds("a/7"));
}

#[test]
fn links_see_the_filters_of_non_persistent_sessions_of_all_homes() {
    let hub = Arc::new(InterestHub::default());
    let homes = [NodeRoutes::new(hub.clone()), NodeRoutes::new(hub.clone())];
    report(&homes[0], 0, vec![op("a", TRANSIENT), op("kept", PERSISTENT)]);
    report(&homes[1], 0, vec![op("a", TRANSIENT)]);
    let mut stream = hub.follow(|| homes[0].count_interest());
    assert_eq!(stream.try_next(), Some(InterestEvent::Snapshot(vec!["a".parse().unwrap()])));
    let mut expect_change = |filter: &str, wanted| {
        let change = InterestChange { filter: filter.parse().unwrap(), wanted };
        assert_eq!(stream.try_next(), Some(InterestEvent::Changes(vec![change])));
    };
    // The snapshot counted only the first home's filters. Report a change for the second home,
    // which makes its existing filters count too.
    report(&homes[1], 0, vec![group("b", 1)]);
    expect_change("$share/g/b", true);
    report(&homes[0], 0, vec![op("a", NOBODY)]);
    report(&homes[1], 0, vec![group("b", 0)]);
    expect_change("$share/g/b", false);
    report(&homes[1], 0, vec![op("a", PERSISTENT)]);
    expect_change("a", false);
}

#[test]
fn merged_batches_keep_only_the_last_change_of_each_route() {
    let of = |group: &str, members| RouteChange::Shared {
        group: group.into(),
        filter: "a".into(),
        members,
    };
    let first = vec![remove("a"), of("g", 0), of("h", 0), add("b")];
    let second = vec![add("a"), of("g", 1), remove("b")];
    let batches = [first, second].map(|changes| Applied { changes, ..Applied::default() });
    assert_eq!(
        Applied::sum(&mut batches.into()).changes,
        [of("h", 0), add("a"), of("g", 1), remove("b")]
    );
}
