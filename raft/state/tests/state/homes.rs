//! Tests of the replicated records of homes, and of the session and route commands that they block.

use spanmq_state::command::{
    ClusterCommand, ClusterReply, Numbered, RouteChange, RouteCommand, SessionCommand,
    SessionReply, Subscription,
};
use spanmq_state::{Batch, Changes, Command, Home, NodeId, Replica, Reply, State};

fn apply(state: &mut State, node: NodeId, command: Command) -> Reply {
    let number = state.applied() + 1;
    let head = Command::Numbered(Numbered { node, incarnation: 1, number, awaited: number });
    state.apply(number, &Batch::new(vec![head, command]), &mut Changes::default()).remove(1)
}

fn put(id: NodeId, version: u64, server: NodeId) -> Command {
    let in_sync = (1..=3).map(|node| Replica { node, run: 0 }).collect();
    Command::Cluster(ClusterCommand::PutHome(Home {
        id,
        name: "n".into(),
        number: 0,
        version,
        epoch: version,
        server,
        in_sync,
    }))
}

/// Whether a claim for `home` succeeds when node `by` proposes it.
fn claims(state: &mut State, by: NodeId, home: NodeId, clean_start: bool) -> bool {
    let claim = SessionCommand::Claim {
        client_id: "c".into(),
        node: home,
        clean_start,
        principal: "".into(),
        expiry_s: 60,
        persistent: true,
        will: None,
        at_ms: 0,
    };
    matches!(
        apply(state, by, Command::Session(claim)),
        Reply::Session(SessionReply::Claimed { .. })
    )
}

#[test]
fn home_update_is_refused_if_its_version_is_stale_or_another_home_has_its_number() {
    let mut state = State::default();
    let lost = [put(1, 1, 1), put(1, 2, 2), put(1, 2, 3), put(2, 1, 2)]
        .map(|command| apply(&mut state, 1, command) == Reply::Cluster(ClusterReply::Conflict));
    assert_eq!((lost, state.cluster().primary_of(1)), ([false, false, true, true], 2));
}

#[test]
fn only_the_primary_resumes_a_session_but_any_node_can_clean_start() {
    let mut state = State::default();
    assert!(claims(&mut state, 1, 1, false));
    apply(&mut state, 2, put(1, 1, 2));
    assert!(!claims(&mut state, 1, 1, false) && !claims(&mut state, 3, 3, false));
    assert!(claims(&mut state, 2, 1, false) && claims(&mut state, 3, 3, true));
    assert_eq!([1, 3].map(|home| state.sessions().persistent_in(home)), [0, 1]);
}

#[test]
fn routes_of_a_home_with_sessions_are_kept_when_its_node_is_declared_gone() {
    let mut state = State::default();
    assert!(claims(&mut state, 1, 1, false));
    let routes = vec![RouteChange::Add("t".into())];
    apply(
        &mut state,
        1,
        Command::Route(RouteCommand::ReplaceNode {
            node: 1,
            incarnation: 1,
            part: 0,
            last: true,
            routes,
        }),
    );
    apply(&mut state, 1, put(1, 1, 1));
    apply(&mut state, 2, Command::Route(RouteCommand::NodeGone { node: 1, incarnation: 1 }));
    assert_eq!(state.routes().node(1).map(|run| run.entries), Some(1));
}

#[test]
fn only_the_primary_restores_a_session_and_only_for_a_free_client_id() {
    let restore = |filter: &str| {
        Command::Session(SessionCommand::Restore {
            client_id: "c".into(),
            node: 1,
            principal: "".into(),
            expiry_s: 60,
            at_ms: 1_000,
            subscriptions: vec![Subscription { filter: filter.into(), options: 1, id: None }],
        })
    };
    let mut state = State::default();
    apply(&mut state, 2, put(1, 1, 2));
    let replies = [(1, "deposed"), (2, "first"), (2, "second")]
        .map(|(by, filter)| apply(&mut state, by, restore(filter)));
    let stale = SessionReply::Stale { current: 1 };
    assert_eq!(replies, [SessionReply::Unknown, SessionReply::Done, stale].map(Reply::Session));
    assert_eq!(state.sessions().get("c").unwrap().deadline_ms(), Some(61_000));
    assert_eq!(state.sessions().routes_of(1), [RouteChange::Add("first".into())]);
}
