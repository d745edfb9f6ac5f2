//! Expires the silent replication actors of remotes. Runs on the Raft leader, and executes the
//! commands of the expiry state machine (W-14, W-28).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::expiry::{Command, Event, Expiry, ExpirySettings, StoredActor};
use spanmq_link_protocol::upstream::ActorKey;
use spanmq_state::Command as StateCommand;
use spanmq_state::command::{ActorRef, RemoteCommand};

use crate::heartbeats::Heartbeat;
use crate::ports::Ports;

/// Maximum interval between scans of the replicated state for remote actors that have connected to
/// other nodes, which the expiry state machine must learn of.
const SCAN_PERIOD_MAX: Duration = Duration::from_secs(1);

/// The state machine that expires silent remote actors, with what it was last told: whether this
/// node is the Raft leader, and which remote actors exist.
pub(crate) struct ExpiryWatch {
    state: Mutex<State>,
    period: Duration,
    ports: Ports,
}

struct State {
    machine: Expiry,
    leads: bool,
    /// The remote actors in the replicated state at the last scan: (incarnation, last seen in ms).
    known: HashMap<ActorKey, (u64, u64)>,
}

impl ExpiryWatch {
    pub(crate) fn new(settings: ExpirySettings, ports: Ports) -> Arc<Self> {
        let period = settings.gc_interval.min(SCAN_PERIOD_MAX);
        let state = State { machine: Expiry::new(settings), leads: false, known: HashMap::new() };
        Arc::new(Self { state: Mutex::new(state), period, ports })
    }

    /// On the leader: processes the heartbeats of remote actors that a node has reported.
    pub(crate) fn heard(&self, heartbeats: Vec<Heartbeat>) -> Vec<Command> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let events = heartbeats.into_iter().flat_map(events_of);
        events.flat_map(|event| state.machine.handle(now, event)).collect()
    }

    fn tick(&self) -> Vec<Command> {
        let leads = self.ports.leader.leading();
        let now = Instant::now();
        let mut state = self.state.lock();
        let mut commands = match (state.leads, leads) {
            (_, false) => {
                state.follow(now);
                Vec::new()
            }
            (false, true) => state.lead(now, &self.ports),
            (true, true) => state.scan(now, self.ports.leader.stored_actors()),
        };
        commands.extend(state.machine.handle(now, Event::Tick));
        commands
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let commands = self.tick();
            self.propose(commands).await;
        }
    }

    pub(crate) async fn propose(&self, commands: Vec<Command>) {
        if commands.is_empty() {
            return;
        }
        let commands = commands.into_iter().map(state_command).collect();
        if self.ports.learnt.propose(commands).await.is_err() {
            // The state machine takes its commands for applied. So the next tick must start again
            // from the replicated state, as after an election.
            self.state.lock().follow(Instant::now());
        }
    }
}

impl State {
    fn follow(&mut self, now: Instant) {
        self.leads = false;
        self.known.clear();
        self.machine.handle(now, Event::Follow);
    }

    fn lead(&mut self, now: Instant, ports: &Ports) -> Vec<Command> {
        let (actors, held) = (ports.leader.stored_actors(), ports.leader.held_remotes());
        self.leads = true;
        self.known = actors.iter().map(|a| (a.actor.clone(), (a.incarnation, a.seen_ms))).collect();
        self.machine.handle(now, Event::Lead { actors, held })
    }

    /// Tells the expiry state machine which remote actors have connected to any node, or were
    /// removed, since the last scan of the replicated state. Heartbeat reports alone reach the
    /// leader seconds later, and a reconnected actor must not expire in between.
    fn scan(&mut self, now: Instant, stored: Vec<StoredActor>) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut gone = std::mem::take(&mut self.known);
        for StoredActor { actor, incarnation, sweeping, seen_ms } in stored {
            let before = gone.remove(&actor);
            if before != Some((incarnation, seen_ms)) {
                let is_new = before.is_none_or(|(before, _)| before != incarnation);
                let (actor, replaced) = (actor.clone(), is_new && sweeping);
                let init = Event::Init { actor, incarnation, replaced };
                commands.extend(self.machine.handle(now, init));
            }
            self.known.insert(actor, (incarnation, seen_ms));
        }
        for actor in gone.into_keys() {
            commands.extend(self.machine.handle(now, Event::ActorRemoved(actor)));
        }
        commands
    }
}

/// Converts a node's report on a remote actor to events for the expiry state machine. A route batch
/// that the node is still applying is treated as applied just now, which keeps the actor alive:
/// until the batch is applied, the node keeps reporting it instead of heartbeats.
fn events_of(heartbeat: Heartbeat) -> Vec<Event> {
    let Heartbeat { cluster, actor, incarnation, handshake, batches, heartbeat } = heartbeat;
    let actor = ActorKey { cluster, actor };
    let mut events = Vec::new();
    if handshake {
        events.push(Event::Init { actor: actor.clone(), incarnation, replaced: false });
    }
    if batches {
        events.push(Event::BatchReceived { actor: actor.clone(), incarnation });
        events.push(Event::BatchApplied { actor: actor.clone(), incarnation });
    }
    if heartbeat {
        events.push(Event::Heartbeat { actor, incarnation });
    }
    events
}

fn state_command(command: Command) -> StateCommand {
    let peer = |actor: &ActorKey| Arc::<str>::from(actor.cluster.as_str());
    let one = |actor: &ActorKey, incarnation| {
        vec![ActorRef { actor: actor.actor.as_str().into(), incarnation }]
    };
    StateCommand::Remote(match command {
        Command::Expire { actor, incarnation } => {
            RemoteCommand::Expire { peer: peer(&actor), actors: one(&actor, incarnation) }
        }
        Command::Sweep { actor, incarnation } => RemoteCommand::Sweep {
            peer: peer(&actor),
            actor: actor.actor.as_str().into(),
            incarnation,
        },
        Command::Hold { cluster } => {
            RemoteCommand::Hold { peer: cluster.as_str().into(), since_ms: wall_ms() }
        }
        Command::Release { actor, incarnation } => RemoteCommand::ActorsSeen {
            peer: peer(&actor),
            actors: one(&actor, incarnation),
            at_ms: wall_ms(),
        },
        Command::Forget { cluster } => RemoteCommand::PeerForget { peer: cluster.as_str().into() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // W-14: the leader learns of a remote actor's heartbeat up to 5 s after another node received
    // it, and must not expire the actor in the meantime.
    #[test]
    fn reconnected_actor_does_not_expire_before_its_first_heartbeat() {
        let settings = ExpirySettings { ttl: Duration::from_secs(4), ..Default::default() };
        let mut state =
            State { machine: Expiry::new(settings), leads: true, known: HashMap::new() };
        let stored = |actor: &str, seen_ms| StoredActor {
            actor: ActorKey { cluster: "eu".into(), actor: actor.into() },
            incarnation: 1,
            sweeping: false,
            seen_ms,
        };
        let t0 = Instant::now();
        let actors = vec![stored("n1", 1), stored("ps", 1)];
        state.known = actors.iter().map(|a| (a.actor.clone(), (1, 1))).collect();
        state.machine.handle(t0, Event::Lead { actors, held: Vec::new() });
        let back = t0 + Duration::from_secs(5);
        assert_eq!(state.scan(back, vec![stored("n1", 2), stored("ps", 2)]), []);
        assert_eq!(state.machine.handle(back, Event::Tick), []);
    }
}
