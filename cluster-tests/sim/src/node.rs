//! One machine with its node: starts it, ends it, and runs work inside it.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use spanmq::SimulatedNode;
use spanmq_config::{Flags, Inputs};
use spanmq_mqtt::ports::Pipe;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use turmoil::Sim;
use turmoil::net::TcpStream;

use crate::history::Dropped;
use crate::plan::{Machine, Plan};
use crate::{files, machines};

/// How long the writer of the Raft log may take to close its files.
const EXIT_TIME: Duration = Duration::from_millis(20);

const RULES: &str = "acl.conf";

type Work = Box<dyn FnOnce(SimulatedNode) -> LocalBoxFuture<'static, ()>>;

pub(crate) struct Node {
    machine: Machine,
    folder: PathBuf,
    /// Each run has a data folder of its own, because a killed one may keep its files open.
    run: u32,
    inputs: Inputs,
    shared: Rc<Shared>,
    /// What the earlier runs have counted.
    dropped: Dropped,
    /// The logs as the last stop, which syncs them, has left them.
    pub(crate) synced: files::Sizes,
}

/// What the simulation and a machine's software both use.
#[derive(Default)]
struct Shared {
    /// The configuration of the node, while it should run.
    inputs: RefCell<Option<Inputs>>,
    /// Present once the node is ready.
    work: RefCell<Option<mpsc::UnboundedSender<Work>>>,
    node: RefCell<Option<SimulatedNode>>,
    is_stopping: Cell<bool>,
    has_exited: Cell<bool>,
}

impl Node {
    /// Adds a machine whose node is not running yet.
    pub(crate) fn add(sim: &mut Sim<'_>, machine: Machine, plan: &Plan, root: &Path) -> Self {
        let shared = Rc::<Shared>::default();
        let software = shared.clone();
        sim.host(machines::name(machine), move || run(machine, software.clone()));
        let folder = root.join(machines::name(machine));
        Self {
            machine,
            folder,
            run: 0,
            inputs: inputs(machine, plan, root),
            shared,
            dropped: Dropped::default(),
            synced: files::Sizes::new(),
        }
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.join(format!("run-{:02}", self.run))
    }

    pub(crate) fn backup(&self) -> PathBuf {
        self.folder.join("backup")
    }

    fn is_running(&self) -> bool {
        self.shared.inputs.borrow().is_some()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.shared.work.borrow().is_some()
    }

    /// Reads from the node at once, outside its machine, if it is ready. `read` must not use clocks.
    pub(crate) fn peek<T>(&self, read: impl FnOnce(&SimulatedNode) -> T) -> Option<T> {
        self.shared.node.borrow().as_ref().map(read)
    }

    /// The messages that all runs of this node have counted as given up.
    pub(crate) fn dropped(&self) -> Dropped {
        self.dropped + self.peek(Dropped::of).unwrap_or_default()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping.get()
    }

    /// Whether the node has finished a [`Self::stop`], and only its process remains to be killed.
    pub(crate) fn has_exited(&self) -> bool {
        self.shared.has_exited.get()
    }

    /// Starts the node unless it runs. With `is_first`, an empty node creates the cluster.
    pub(crate) fn start(&self, sim: &mut Sim<'_>, is_first: bool) {
        if !self.is_running() {
            let mut inputs = self.inputs.clone();
            inputs.flags.data_dir = Some(self.data());
            inputs.flags.join.take_if(|_| is_first);
            self.shared.inputs.replace(Some(inputs));
            sim.bounce(machines::name(self.machine));
        }
    }

    /// Ends the node at once. Its next run gets the files as they are now, without what the
    /// destructors of this one write.
    pub(crate) fn kill(&mut self, sim: &mut Sim<'_>) -> io::Result<()> {
        let was_stopping = self.is_stopping();
        if self.shared.inputs.take().is_none() {
            return Ok(());
        }
        let old = self.data();
        self.run += 1;
        files::copy(&old, &self.data())?;
        if was_stopping || self.has_exited() {
            self.synced = files::newest_files(&old)?;
        }
        self.dropped = self.dropped();
        self.shared.node.take();
        self.shared.work.take();
        self.shared.is_stopping.set(false);
        self.shared.has_exited.set(false);
        sim.bounce(machines::name(self.machine));
        if old.exists() { std::fs::remove_dir_all(old) } else { Ok(()) }
    }

    /// Begins a clean stop. A node that is still starting just exits.
    pub(crate) fn stop(&self) {
        if !self.is_running() || self.shared.is_stopping.replace(true) {
            return;
        }
        let shared = self.shared.clone();
        self.shared.has_exited.set(!self.is_ready());
        drop(self.ask(async move |node| {
            node.stop().await;
            tokio::time::sleep(EXIT_TIME).await;
            shared.has_exited.set(true);
        }));
    }

    /// Runs `work` on the node's machine. There is no answer if the node is not ready, or ends first.
    pub(crate) fn ask<T: 'static>(
        &self,
        work: impl AsyncFnOnce(SimulatedNode) -> T + 'static,
    ) -> oneshot::Receiver<T> {
        let (answer, answered) = oneshot::channel();
        if let Some(queue) = &*self.shared.work.borrow() {
            let work = |node| async { drop(answer.send(work(node).await)) }.boxed_local();
            drop(queue.send(Box::new(work)));
        }
        answered
    }
}

/// Writes the access rules that all nodes read.
pub(crate) fn write_rules(root: &Path) -> io::Result<()> {
    let links = r#"{allow, {clientid, {re, "^clink-"}}, all, ["$LINK/#"]}."#;
    std::fs::write(root.join(RULES), format!("{links}\n{{allow, all, all, [\"#\"]}}.\n"))
}

fn inputs(machine: Machine, plan: &Plan, root: &Path) -> Inputs {
    let cluster = plan.cluster_of(machine);
    let others = plan.machines(cluster).filter(|it| *it != machine);
    let seeds = Vec::from_iter(others.map(|it| machines::cluster_address(it).to_string()));
    let flags = Flags {
        dev: true,
        node_name: Some(format!("{}@127.0.0.1", machines::name(machine))),
        listen_cluster: Some(machines::cluster_address(machine).to_string()),
        join: Some(seeds.join(",")).filter(|it| !it.is_empty()),
        ..Flags::default()
    };
    let (queued, stored) =
        if plan.has_small_queues { ("20", "100") } else { ("infinity", "100000") };
    let rules = format!("[{{type = file, path = {:?}}}]", root.join(RULES));
    let settings = [
        ("AUTHORIZATION__SOURCES", &*rules),
        ("CLUSTER__NAME", cluster.name()),
        ("CLUSTER__LOST_AFTER", &format!("{}s", plan.lost_after().as_secs())),
        ("LISTENERS__TCP__DEFAULT__ENABLE", "false"),
        ("NODE__WORKERS", "2"),
        ("MQTT__MAX_MQUEUE_LEN", queued),
        ("LIMITS__SESSION_STORED_MESSAGES", stored),
        ("DURABILITY", plan.durability),
        ("SESSION__COPIES", &plan.copies_in(cluster).to_string()),
        // A few clients are enough for several homes on a node, and for balancing during a run.
        ("SESSION__HOME_SIZE", "2"),
        ("SESSION__BALANCE_DELAY", "2s"),
    ];
    let env = settings.map(|(key, value)| (format!("SPANMQ_{key}"), value.to_owned())).into();
    Inputs { file: None, env, flags }
}

/// The software of a machine. Without a node it only refuses connections.
async fn run(machine: Machine, shared: Rc<Shared>) -> turmoil::Result {
    machines::enter(machine);
    let Some(inputs) = shared.inputs.borrow().clone() else { return std::future::pending().await };
    let space = machines::disk_space(machine);
    let measured = space.clone();
    tokio::spawn(async move {
        while measured.measure().is_some() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let started = SimulatedNode::start(&inputs, space).await;
    let node = started.map_err(|error| format!("n{machine} does not start: {error:#}"))?;
    tracing::info!(id = node.raft.id(), "ready");
    let (queue, mut work) = mpsc::unbounded_channel();
    shared.work.replace(Some(queue));
    shared.node.replace(Some(node.clone()));
    let listener = machines::listen(machines::MQTT_PORT).await;
    loop {
        tokio::select! {
            Some(work) = work.recv() => drop(tokio::task::spawn_local(work(node.clone()))),
            accepted = listener.accept() => {
                let (stream, peer) = accepted?;
                node.broker.accept_simulated(Box::new(ClientSocket(stream)), peer);
            }
        }
    }
}

struct ClientSocket(TcpStream);

impl Pipe for ClientSocket {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        // An error reads nothing, which ends the stream.
        Pin::new(&mut self.0).poll_read(cx, into).map(drop)
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        pin!(self.0.writable()).poll(cx)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            written => written,
        }
    }
}
