//! An actix actor that reconciles this node's link actors with the replicated list of links. It
//! starts, stops and reconfigures them, and replaces any that have died.

mod folders;
mod subscriber;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix::ResponseFuture;
use actix::{Actor, Addr, AsyncContext, Context, Handler, Message, Recipient};
use spanmq_host::LocalThread;
use spanmq_link_protocol::config::{LinkConfig, POOL_UNSET, Restarts};
use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_segment::SegmentError;

use crate::buffer::LinkBuffer;
use crate::cap::CapKeeper;
use crate::certs;
use crate::context::{Common, LinkContext};
use crate::forwarder::{ForwardActor, StopForwarding};
use crate::mqtt_link::{self, CONNECTION, resumes};
use crate::outlet::{self, Outlet};
use crate::probe::{ProbeReport, probe};
use crate::registry::{LinkEntry, LinkState, Wake, Waker};
use crate::replicator::{Doubt, RemoteSpoke};
use crate::sink::{self, SinkActor};
use crate::threads::{Threads, start_actor};
use spanmq_supervisor::{RESTART_PAUSE, record_restart};
use subscriber::Subscriber;

/// How often each link's buffer and its number of sending connections are checked.
const WATCH: Duration = Duration::from_secs(1);
/// Maximum number of sending connections for a link that does not configure `pool_size`.
const CONNECTIONS_MAX: u32 = 64;
/// Interval at which the message rates and latencies of links are sampled.
const SAMPLE: Duration = Duration::from_secs(10);

/// The actors of one enabled link.
struct Running {
    /// The link's entry in the replicated list.
    entry: LinkEntry,
    /// The configuration that the actors use, with inline PEM text replaced by file paths.
    config: Arc<LinkConfig>,
    subscriber: Subscriber,
    pool: Vec<Pooled>,
    cap: CapKeeper,
}

/// A handle to the actor of one of a link's sending connections.
struct Pooled {
    context: Arc<LinkContext>,
    stop: Recipient<StopForwarding>,
}

impl Pooled {
    fn start<A>(
        thread: &LocalThread,
        outlet: Outlet,
        new: impl FnOnce(Outlet, Arc<AtomicBool>) -> A + Send + 'static,
    ) -> (Self, Waker)
    where
        A: Actor<Context = Context<A>> + Handler<StopForwarding> + Handler<Wake>,
    {
        let (context, woken) = (outlet.context.clone(), Arc::<AtomicBool>::default());
        let flag = woken.clone();
        let actor = start_actor(thread, || new(outlet, flag));
        let stop = actor.clone().recipient();
        (Self { context, stop }, Waker { woken, actor: actor.recipient() })
    }

    fn stop(&self) {
        self.context.retire();
        self.stop.do_send(StopForwarding);
    }
}

pub(crate) struct Reconciler {
    pub(crate) common: Common,
    running: HashMap<String, Running>,
    threads: Threads,
    /// Links whose buffer folder is currently being opened or removed on a blocking thread.
    busy: HashSet<String>,
    /// This actor's own address, to which blocking folder jobs send their results.
    address: Option<Addr<Self>>,
}

impl Reconciler {
    pub(crate) fn new(common: Common, thread: LocalThread) -> Self {
        let (running, busy) = (HashMap::new(), HashSet::new());
        Self { common, running, threads: Threads::new(thread), busy, address: None }
    }

    fn apply(&mut self, wanted: Vec<LinkEntry>) {
        let names: HashSet<&str> = wanted.iter().map(|e| e.config.name.as_str()).collect();
        for state in self.common.registry.all() {
            let name = state.entry.read().config.name.clone();
            if !names.contains(name.as_str()) {
                self.leave_kept_session(&state, None);
                self.stop(&name, ReasonWord::Disabled, None);
                self.common.registry.remove(&name);
                self.threads.forget(&name);
                self.drop_buffer(&state, &name);
                certs::remove(&self.common.data_dir, &name);
            }
        }
        for entry in wanted {
            self.follow(entry);
        }
        self.common.registry.index_topics();
    }

    /// Reconciles one link with its entry in the replicated list.
    fn follow(&mut self, entry: LinkEntry) {
        let name = entry.config.name.clone();
        let known = self.common.registry.get(&name);
        // Every update carries the complete list, so skip the links that have not changed.
        if known.as_ref().is_some_and(|state| is_applied(state, &entry)) {
            return;
        }
        let state = known.unwrap_or_else(|| {
            let state = LinkState::new(entry.clone());
            self.common.registry.insert(state.clone());
            state
        });
        self.leave_kept_session(&state, Some(&entry.config));
        *state.entry.write() = entry.clone();
        let revision = entry.revision;
        self.reconcile(&state, &name, entry);
        state.status.server().retry_now();
        state.applied.store(revision, Ordering::Release);
    }

    fn reconcile(&mut self, state: &Arc<LinkState>, name: &str, entry: LinkEntry) {
        if !entry.running() {
            self.stop(name, ReasonWord::Disabled, Some(&entry.config));
            return self.keep_buffer(state);
        }
        let config = self.files(&entry);
        match self.running.get_mut(name) {
            None => self.start(state, entry, config),
            Some(running) => {
                let old = std::mem::replace(&mut running.entry, entry.clone());
                running.config = config;
                if old.config.cap != entry.config.cap || old.config.mqtt != entry.config.mqtt {
                    running.cap = CapKeeper::start(&self.common, state);
                }
                self.change(state, &old, &entry);
            }
        }
    }

    /// Ends the session that a disabled MQTT link has kept at its remote, unless its `next` configuration
    /// resumes that. No node runs such a link, so the leader does it.
    fn leave_kept_session(&self, state: &Arc<LinkState>, next: Option<&LinkConfig>) {
        let link = state.entry.read().config.clone();
        let is_left = link.mqtt.is_some() && next.is_none_or(|next| !resumes(&link, next));
        if !link.enable && is_left && self.common.ports.leader.leading() {
            mqtt_link::end_kept_session(LinkContext::new(&self.common, &link, state));
        }
    }

    /// Writes inline PEM text to files. If that fails, the link still starts, and its connections
    /// report any resulting error.
    fn files(&self, entry: &LinkEntry) -> Arc<LinkConfig> {
        certs::to_files(&self.common.data_dir, &entry.config).unwrap_or_else(|error| {
            let link = entry.config.name.as_str();
            tracing::error!(%error, link, "the certificates of the link cannot be written");
            entry.config.clone()
        })
    }

    /// Applies a configuration change to a running link, restarting only the affected parts (C-15).
    fn change(&mut self, state: &Arc<LinkState>, old: &LinkEntry, new: &LinkEntry) {
        let name = &new.config.name;
        let restarts = Restarts::between(&old.config, &new.config);
        if restarts.pool || restarts.replication {
            state.status.forget_server();
        }
        if let Some(buffer) = state.buffer.read().as_ref() {
            let mut buffer = buffer.lock();
            buffer.configure(new.config.buffer.clone());
            if old.paused && !new.paused {
                buffer.resumed();
            }
            buffer.engine.retry_now(Instant::now());
        }
        state.wake();
        // Fence the old actor first, because that of an MQTT link would compete with a new pool.
        if let Some(running) = self.running.get(name).filter(|_| restarts.replication) {
            running.subscriber.retire();
        }
        if restarts.pool {
            self.restart_pool(state, name);
        }
        let sends_differently = new.config.mqtt.is_some() && restarts.pool;
        if restarts.replication || sends_differently {
            self.restart_replication(state, name);
        }
    }

    fn start(&mut self, state: &Arc<LinkState>, entry: LinkEntry, config: Arc<LinkConfig>) {
        let name = config.name.clone();
        self.keep_buffer(state);
        let cap = CapKeeper::start(&self.common, state);
        let context = LinkContext::new(&self.common, &config, state);
        let subscriber = Subscriber::start(context, &self.threads.of(&name, 0));
        let running = Running { entry, config, subscriber, pool: Vec::new(), cap };
        self.running.insert(name.clone(), running);
        if let Some(buffer) = state.buffer.read().clone() {
            buffer.lock().resumed();
        }
        self.restart_pool(state, &name);
    }

    fn restart_replication(&mut self, state: &Arc<LinkState>, name: &str) {
        let Some(running) = self.running.get_mut(name) else { return };
        running.subscriber.stop(ReasonWord::Starting, Some(&running.config));
        // The REST API may answer before the new actor has run, so reset its status here.
        if running.config.sink.is_none() {
            state.status.restart_replication(&self.common.node);
        }
        if running.config.mqtt.is_some() {
            let word = Some(ReasonWord::Starting.into());
            state.status.connection(CONNECTION, ConnectionState::Connecting, word, 0);
        }
        let context = LinkContext::new(&self.common, &running.config, state);
        running.subscriber = Subscriber::start(context, &self.threads.of(name, 0));
    }

    /// Replaces a link's sending connections. The new ones reuse the link's buffer, so no queued
    /// message is lost.
    fn restart_pool(&mut self, state: &Arc<LinkState>, name: &str) {
        let Some(running) = self.running.get_mut(name) else { return };
        running.pool.drain(..).for_each(|actor| actor.stop());
        if running.config.mqtt.is_some() {
            return;
        }
        state.wakers.write().clear();
        self.fill_pool(state, name);
    }

    /// Starts the sending connections that a link lacks. Those that it has keep running.
    fn fill_pool(&mut self, state: &Arc<LinkState>, name: &str) {
        let Some(running) = self.running.get_mut(name) else { return };
        let Some(buffer) = state.buffer.read().clone() else { return };
        let (size, context) = (
            pool_size(state, &running.config),
            LinkContext::new(&self.common, &running.config, state),
        );
        let generation = match running.pool.is_empty() {
            true => buffer.lock().rewind(size as usize, outlet::sending(&context)),
            false => buffer.lock().grow(size as usize),
        };
        state.status.forget_connections_above(size);
        // Connections that share a budget share a thread, so that only one spends it at a time.
        let stride = usize::from(!context.link.has_budget());
        let numbers = running.pool.len() as u32 + 1..=size;
        for number in numbers.clone() {
            // Reset the status, which may still show an earlier connection with this number.
            let word = Some(ReasonWord::Starting.into());
            state.status.connection(number, ConnectionState::Connecting, word, 0);
        }
        // Hold the lock, so that a message which is appended meanwhile wakes its connection.
        let mut wakers = state.wakers.write();
        for number in numbers {
            let thread = self.threads.of(name, (number as usize - 1) * stride);
            let (shared, buffer) = (context.clone(), buffer.clone());
            let outlet = Outlet { context: shared, buffer, generation, number, remote_time: None };
            let (actor, waker) = match context.link.sink.clone() {
                Some(sink) => {
                    Pooled::start(&thread, outlet, |it, woken| SinkActor::new(it, woken, sink))
                }
                None => Pooled::start(&thread, outlet, ForwardActor::new),
            };
            running.pool.push(actor);
            wakers.push(waker);
        }
    }

    /// Stops a link's actors, and leaves its buffer as it is. `next` is its new configuration, if any.
    fn stop(&mut self, name: &str, word: ReasonWord, next: Option<&LinkConfig>) {
        let Some(running) = self.running.remove(name) else { return };
        running.subscriber.stop(word, next);
        running.pool.iter().for_each(Pooled::stop);
        if let Some(state) = self.common.registry.get(name) {
            state.wakers.write().clear();
            state.status.forget_connections_above(0);
        }
    }

    /// Adds sending connections to links whose remote has a long round trip and a small receive
    /// window.
    fn grow_pools(&mut self) {
        for name in self.running.keys().cloned().collect::<Vec<_>>() {
            let (Some(running), Some(state)) =
                (self.running.get(&name), self.common.registry.get(&name))
            else {
                continue;
            };
            let (now, wanted) = (running.pool.len(), pool_size(&state, &running.config));
            // Add connections only if their number grows by more than 50 %, because sending
            // then stops for a round trip.
            if now > 0 && now * 3 / 2 < wanted as usize {
                tracing::info!(link = %name, connections = wanted, "increasing the number of connections of a link");
                self.fill_pool(&state, &name);
            }
        }
    }

    /// An actor that panicked is gone; a new one rebuilds its state from the configuration, the
    /// buffer and the local subscriptions.
    fn replace_dead_actors(&mut self) {
        let dead = self.running.iter().filter_map(|(name, running)| {
            let subscriber = running.subscriber.has_died();
            let pool = running.pool.iter().any(|actor| !actor.stop.connected());
            (subscriber || pool || running.cap.has_died()).then(|| (name.clone(), subscriber, pool))
        });
        for (name, subscriber, pool) in dead.collect::<Vec<_>>() {
            let Some(state) = self.common.registry.get(&name) else { continue };
            record_restart(&format!("link {name}"));
            if subscriber {
                self.restart_replication(&state, &name);
            }
            if pool {
                self.restart_pool(&state, &name);
            }
            if let Some(running) = self.running.get_mut(&name).filter(|it| it.cap.has_died()) {
                running.cap = CapKeeper::start(&self.common, &state);
            }
        }
    }
}

impl Actor for Reconciler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.address = Some(ctx.address());
        ctx.run_interval(RESTART_PAUSE, |reconciler, _| reconciler.replace_dead_actors());
        ctx.run_interval(WATCH, |reconciler, _| {
            #[cfg(feature = "testing")]
            fail::fail_point!("links::watch");
            reconciler.grow_pools();
            reconciler.watch_buffers();
            crate::renewals::take_up(&reconciler.common);
        });
        ctx.run_interval(SAMPLE, |reconciler, _| {
            reconciler.common.registry.all().iter().for_each(|state| state.status.sample());
        });
    }
}

/// The number of sending connections for a link: the configured `pool_size`, or else the number
/// that the network path needs.
fn pool_size(state: &LinkState, config: &LinkConfig) -> u32 {
    let wanted = state.status.connections_wanted.load(Ordering::Relaxed).min(CONNECTIONS_MAX);
    if config.pool_size == POOL_UNSET { wanted.max(config.connections()) } else { config.pool_size }
}

/// Whether `entry` is already applied to the link. Configurations are compared by pointer.
fn is_applied(state: &LinkState, entry: &LinkEntry) -> bool {
    let now = state.entry.read();
    Arc::ptr_eq(&now.config, &entry.config)
        && now.paused == entry.paused
        && state.applied.load(Ordering::Acquire) == entry.revision
}

/// Carries the new replicated list of links.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Configure(pub(crate) Vec<LinkEntry>);

impl Handler<Configure> for Reconciler {
    type Result = ();

    fn handle(&mut self, Configure(wanted): Configure, _: &mut Context<Self>) {
        self.apply(wanted);
    }
}

/// Reports that an actor of the named remote has completed a handshake with any of our nodes.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Heard(pub(crate) Arc<str>);

impl Handler<Heard> for Reconciler {
    type Result = ();

    fn handle(&mut self, Heard(remote): Heard, _: &mut Context<Self>) {
        if let Some(replicator) =
            self.running.get(&*remote).and_then(|it| it.subscriber.replicator())
        {
            replicator.do_send(RemoteSpoke);
        }
    }
}

/// Reports that the named link may be broken although it is online, and should repeat its
/// handshake.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Doubted(pub(crate) String);

impl Handler<Doubted> for Reconciler {
    type Result = ();

    fn handle(&mut self, Doubted(link): Doubted, _: &mut Context<Self>) {
        if let Some(replicator) = self.running.get(&link).and_then(|it| it.subscriber.replicator())
        {
            replicator.do_send(Doubt);
        }
    }
}

/// The result of opening or removing a link's buffer folder on a blocking thread: the opened
/// buffer, `None` after a removal, or an error.
#[derive(Message)]
#[rtype(result = "()")]
struct Folder {
    name: String,
    result: Result<Option<LinkBuffer>, SegmentError>,
}

impl Handler<Folder> for Reconciler {
    type Result = ();

    fn handle(&mut self, Folder { name, result }: Folder, _: &mut Context<Self>) {
        self.folder_done(&name, result);
    }
}

/// Requests a connection test with this link configuration.
#[derive(Message)]
#[rtype(result = "ProbeReport")]
pub(crate) struct Probe(pub(crate) Arc<LinkConfig>);

impl Handler<Probe> for Reconciler {
    type Result = ResponseFuture<ProbeReport>;

    fn handle(&mut self, Probe(link): Probe, _: &mut Self::Context) -> Self::Result {
        if let Some(sink) = link.sink.clone() {
            return Box::pin(sink::probe(link, sink));
        }
        if link.mqtt.is_some() {
            return Box::pin(crate::mqtt_link::probe::probe(link));
        }
        let (cluster, node) = (self.common.local_cluster.clone(), self.common.node.clone());
        Box::pin(async move { probe(link, &cluster, &node).await })
    }
}

/// Requests [`crate::Linking::send_counterpart`].
#[derive(Message)]
#[rtype(result = "Result<(), spanmq_link_protocol::reason::Reason>")]
pub(crate) struct Counterpart(pub(crate) Arc<LinkConfig>, pub(crate) Option<String>);

impl Handler<Counterpart> for Reconciler {
    type Result = ResponseFuture<Result<(), spanmq_link_protocol::reason::Reason>>;

    fn handle(
        &mut self,
        Counterpart(link, token): Counterpart,
        _: &mut Self::Context,
    ) -> Self::Result {
        Box::pin(crate::counterpart::send(link, self.common.local_cluster.clone(), token))
    }
}

/// Stops and disconnects all links at node shutdown. Their buffers stay on disk.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StopAll;

impl Handler<StopAll> for Reconciler {
    type Result = ();

    fn handle(&mut self, _: StopAll, _: &mut Context<Self>) {
        let names: Vec<String> = self.running.keys().cloned().collect();
        names.iter().for_each(|name| self.stop(name, ReasonWord::Starting, None));
        self.common.registry.maintain_buffers();
    }
}
