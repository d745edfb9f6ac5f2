//! Keeps the owner of each MQTT link in the replicated state. Each node records whether it is
//! leaving, and the leader records the decisions of [`Placement`] and [`Paths`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_link_protocol::placement::paths::Paths;
use spanmq_link_protocol::placement::{Assignment, Health, Owner, Placement, View};
use spanmq_linking::{LinkEntry, Linking};
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, NodeId, State, portions};
use spanmq_supervisor::Supervisor;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::home_records::failures;

/// Key prefix of the settings that hold each link's owner; the link's name follows it.
const OWNERS: &str = "links.owner/";
/// Key prefix of the settings that mark a node as draining or stopping; its ID follows it.
const LEAVING: &str = "links.leaving/";
/// Interval between decisions. A cluster without MQTT links runs no timer.
const PERIOD: Duration = Duration::from_millis(500);
/// How long a stopping node waits for its links to get other owners.
const LEAVE_LIMIT: Duration = Duration::from_secs(2);
/// How long it then stays, so that the new owners learn that it has let go. Otherwise they would
/// wait for the end of its lease.
const LINGER: Duration = Duration::from_millis(300);
/// Maximum number of links whose paths are tested at once.
const TESTS_MAX: usize = 16;

/// The running tests of paths. Each yields its link, and whether each node has reached the remote.
type Tests = JoinSet<(String, BTreeMap<NodeId, bool>)>;

/// The recorded owner of an MQTT link. A single node need not wait for the record.
pub(super) fn owner(state: &State, link: &str) -> Option<NodeId> {
    let mut members = state.cluster().members();
    match members.len() {
        1 => members.next().map(|member| member.id),
        _ => state.cluster().setting(&format!("{OWNERS}{link}"))?.value.parse().ok(),
    }
}

#[derive(Default, Clone)]
struct Inputs {
    /// The names of the enabled MQTT links.
    links: BTreeSet<String>,
    is_stopping: bool,
}

/// This node's part in placing MQTT links.
pub(crate) struct LinkOwners {
    raft: RaftNode,
    broker: BrokerHandle,
    linking: Arc<Linking>,
    /// The members that have stepped aside.
    aside: watch::Receiver<BTreeSet<NodeId>>,
    balance: bool,
    inputs: watch::Sender<Inputs>,
}

impl LinkOwners {
    /// Without `balance`, a link moves only when its owner fails, leaves or cannot connect.
    pub(crate) fn start(
        raft: &RaftNode,
        broker: &BrokerHandle,
        linking: Arc<Linking>,
        aside: watch::Receiver<BTreeSet<NodeId>>,
        balance: bool,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let inputs = watch::Sender::new(Inputs::default());
        let (raft, broker) = (raft.clone(), broker.clone());
        let owners = Arc::new(Self { raft, broker, linking, aside, balance, inputs });
        let running = owners.clone();
        supervisor.spawn("owners of links", move || running.clone().run());
        owners
    }

    /// Takes the complete list of links. Call it whenever the list changes.
    pub(crate) fn follow_links(&self, entries: &[LinkEntry]) {
        let links = entries.iter().map(|it| &it.config).filter(|it| it.enable && it.mqtt.is_some());
        self.inputs.send_modify(|it| it.links = links.map(|link| link.name.clone()).collect());
    }

    /// Hands this node's links to other nodes, if any can take them.
    pub(crate) async fn leave(&self) {
        self.inputs.send_modify(|it| it.is_stopping = true);
        if !self.can_hand_over() {
            return;
        }
        let deadline = Instant::now() + LEAVE_LIMIT;
        while self.can_hand_over() {
            if Instant::now() >= deadline {
                return tracing::warn!("stopping before other nodes own this node's links");
            }
            tokio::time::sleep(PERIOD / 10).await;
        }
        tokio::time::sleep(LINGER).await;
    }

    fn can_hand_over(&self) -> bool {
        let (me, links) = (self.raft.id(), self.inputs.borrow().links.clone());
        let View { members, links, owners, .. } = self.view(links);
        self.raft.lease_held()
            && owners.iter().any(|(link, owner)| owner.node == me && links.contains(link))
            && members.iter().any(|(node, health)| *node != me && *health == Health::Ready)
    }

    async fn run(self: Arc<Self>) {
        let (mut inputs, mut placement) = (self.inputs.subscribe(), None);
        let (mut paths, mut tests) = (Paths::default(), Tests::new());
        loop {
            let Inputs { links, is_stopping } = inputs.borrow_and_update().clone();
            if links.is_empty() && owners(&self.raft.state()).is_empty() {
                // Ignore the result: the channel stays open, because `self` holds the sender.
                let _ = inputs.changed().await;
                continue;
            }
            self.announce(is_stopping || self.broker.is_draining()).await;
            let view = self.observe(&mut paths, links);
            if self.raft.is_leader() && self.raft.lease_held() {
                let now = Instant::now();
                let placement = placement.get_or_insert_with(|| Placement::new(self.balance, now));
                self.record(placement.decide(now, &view)).await;
                self.test_paths(&mut paths, &mut tests, &view).await;
            } else {
                (placement, tests) = (None, Tests::new());
            }
            let _ = tokio::time::timeout(PERIOD, inputs.changed()).await;
        }
    }

    /// Shows `paths` the state of the links, and returns a view with the nodes that it avoids.
    fn observe(&self, paths: &mut Paths, links: BTreeSet<String>) -> View {
        // Read the contacts first, so that a new owner's contact is not taken for the former one's.
        let contacts = links.iter().map(|it| (it.clone(), self.linking.contact(it))).collect();
        let view = self.view(links);
        paths.observe(Instant::now(), &view, &contacts);
        View { avoided: paths.avoided(), ..view }
    }

    /// Records the moves that finished tests call for, and starts the tests that are due.
    async fn test_paths(&self, paths: &mut Paths, tests: &mut Tests, view: &View) {
        while let Some(Ok((link, answers))) = tests.try_join_next() {
            let current = self.view(view.links.clone());
            if let Some(change) = paths.tested(Instant::now(), &current, &link, &answers) {
                tracing::warn!(link, "only other nodes reach the link's remote, so the link moves");
                self.record(vec![change]).await;
            }
        }
        while tests.len() < TESTS_MAX
            && let Some((link, nodes)) = paths.next_test(Instant::now(), view)
        {
            let linking = self.linking.clone();
            tests.spawn(async move {
                let answers = linking.test_paths(&link, nodes).await;
                (link, answers)
            });
        }
    }

    async fn announce(&self, is_now_leaving: bool) {
        let me = self.raft.id();
        if is_leaving(&self.raft.state(), me) != is_now_leaving {
            let mark = put(format!("{LEAVING}{me}"), is_now_leaving.then_some(true));
            // Ignore a failure: the next round tries again.
            let _ = self.raft.propose(vec![mark]).await;
        }
    }

    async fn record(&self, changes: Vec<Assignment>) {
        let command = |(link, node): Assignment| {
            tracing::info!(link, node, "recording the owner of a link");
            put(format!("{OWNERS}{link}"), node)
        };
        for commands in portions(changes.into_iter().map(command).collect()) {
            if let Err(error) = self.raft.propose(commands).await {
                return tracing::debug!(%error, "owners of links were not recorded; retrying");
            }
        }
    }

    fn view(&self, links: BTreeSet<String>) -> View {
        let without_lease = self.raft.members_without_lease();
        let (members, owners) = {
            let state = self.raft.state();
            let is_avoided = |node| {
                is_leaving(&state, node)
                    || failures(state.cluster(), node).is_on_probation
                    || self.aside.borrow().contains(&node)
            };
            let members = state.cluster().members().map(|it| (it.id, is_avoided(it.id)));
            (members.collect::<Vec<_>>(), owners(&state))
        };
        let health = |(node, is_avoided)| {
            let is_up = node == self.raft.id()
                || self.raft.peers().state(node).is_some_and(|it| it.borrow().is_up());
            match (without_lease.contains(&node), is_up, is_avoided) {
                (true, ..) => (node, Health::WithoutLease),
                (_, false, _) => (node, Health::Unreachable),
                (.., true) => (node, Health::Leaving),
                _ => (node, Health::Ready),
            }
        };
        let members = members.into_iter().map(health).collect();
        View { members, links, owners, avoided: BTreeMap::new() }
    }
}

fn owners(state: &State) -> BTreeMap<String, Owner> {
    let records = state.cluster().settings_below(OWNERS).filter_map(|(key, setting)| {
        let owner = Owner { node: setting.value.parse().ok()?, revision: setting.revision };
        Some((key.strip_prefix(OWNERS)?.to_owned(), owner))
    });
    records.collect()
}

fn is_leaving(state: &State, node: NodeId) -> bool {
    state.cluster().setting(&format!("{LEAVING}{node}")).is_some()
}

fn put(key: String, value: Option<impl ToString>) -> Command {
    let value = value.map(|value| value.to_string().into());
    Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value })
}
