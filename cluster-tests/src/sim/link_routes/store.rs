//! The upstream cluster's routes (W-13…W-15): the replicated state, and the leader's [`Expiry`],
//! connected as in `linking/src/upstream.rs` and `linking/src/expiry.rs`. The leader learns of the
//! actor's activity without a delay.

use std::time::Instant;

use spanmq_link_protocol::expiry::{self, Event, Expiry, ExpirySettings};
use spanmq_link_protocol::message::{RouteAction, RouteOp};
use spanmq_link_protocol::upstream::{ActorKey, InitOutcome, RoutesOutcome};
use spanmq_state::command::{
    ActorRef, LinkCommand, LinkSpec, RemoteCommand, RemoteOp, RemoteReply,
};
use spanmq_state::{Actor, Batch, Changes, Command, LearntRoute, Reply, SecretText, State};

/// The names of the only remote cluster and of its only actor.
pub(super) const CLUSTER: &str = "cl.a";
pub(super) const ACTOR: &str = "n1@h";

pub(super) struct Store {
    state: State,
    expiry: Expiry,
}

impl Store {
    pub(super) fn new(now: Instant) -> Self {
        let expiry = Expiry::new(ExpirySettings::default());
        let mut store = Self { state: State::default(), expiry };
        store.commit(Command::Link(LinkCommand::Create(LinkSpec {
            name: CLUSTER.into(),
            server: CLUSTER.into(),
            clientid: "c".into(),
            enable: true,
            config: SecretText::new("{}"),
            counter: 0,
        })));
        store.tell_leader(now, Event::Lead { actors: Vec::new(), held: Vec::new() });
        store
    }

    fn commit(&mut self, command: Command) -> Option<Reply> {
        let index = self.state.applied() + 1;
        self.state.apply(index, &Batch::from(command), &mut Changes::default()).pop()
    }

    pub(super) fn actor(&self) -> Option<&Actor> {
        self.state.remotes().peer(CLUSTER)?.actors().next().map(|(_, actor)| actor)
    }

    pub(super) fn routes(&self) -> Vec<LearntRoute> {
        self.state.remotes().peer(CLUSTER).map(|it| it.page(None, 1_000)).unwrap_or_default()
    }

    /// Registers an incarnation. The routes of an older one stay until the leader sweeps them.
    pub(super) fn init(&mut self, now: Instant, key: ActorKey, incarnation: u64) -> InitOutcome {
        let (peer, actor) = (key.cluster.as_str().into(), key.actor.as_str().into());
        let init = RemoteCommand::ActorInit { peer, actor, incarnation, at_ms: 0 };
        let Some(Reply::Remote(RemoteReply::Accepted { need_bootstrap, .. })) =
            self.commit(Command::Remote(init))
        else {
            return InitOutcome::Stale;
        };
        let replaced = need_bootstrap && self.actor().is_some_and(|it| it.stale_routes > 0);
        self.tell_leader(now, Event::Init { actor: key, incarnation, replaced });
        InitOutcome::Accepted { need_bootstrap }
    }

    pub(super) fn apply(
        &mut self,
        now: Instant,
        key: ActorKey,
        incarnation: u64,
        ops: Vec<RouteOp>,
    ) -> RoutesOutcome {
        let convert = |RouteOp { action, key }| match action {
            RouteAction::Add => RemoteOp::Add { filter: key.filter, id: key.id },
            RouteAction::Delete => RemoteOp::Delete { filter: key.filter, id: key.id },
        };
        let (peer, actor) = (key.cluster.as_str().into(), key.actor.as_str().into());
        let ops = ops.into_iter().map(convert).collect();
        self.tell_leader(now, Event::BatchReceived { actor: key.clone(), incarnation });
        let reply =
            self.commit(Command::Remote(RemoteCommand::RouteOps { peer, actor, incarnation, ops }));
        self.tell_leader(now, Event::BatchApplied { actor: key, incarnation });
        match reply {
            Some(Reply::Remote(RemoteReply::Done { invalid, .. })) => {
                RoutesOutcome::Applied { invalid }
            }
            _ => RoutesOutcome::Stale,
        }
    }

    pub(super) fn tell_leader(&mut self, now: Instant, event: Event) {
        use expiry::Command as C;
        for command in self.expiry.handle(now, event) {
            let peer = CLUSTER.into();
            let actors = |incarnation| vec![ActorRef { actor: ACTOR.into(), incarnation }];
            self.commit(Command::Remote(match command {
                C::Sweep { incarnation, .. } => {
                    RemoteCommand::Sweep { peer, actor: ACTOR.into(), incarnation }
                }
                C::Expire { incarnation, .. } => {
                    RemoteCommand::Expire { peer, actors: actors(incarnation) }
                }
                C::Release { incarnation, .. } => {
                    RemoteCommand::ActorsSeen { peer, actors: actors(incarnation), at_ms: 0 }
                }
                C::Hold { .. } => RemoteCommand::Hold { peer, since_ms: 0 },
                C::Forget { .. } => RemoteCommand::PeerForget { peer },
            }));
        }
    }
}
