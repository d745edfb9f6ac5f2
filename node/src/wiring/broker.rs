//! Implements the broker's access to the replicated state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_mqtt::ports::{
    BoxFuture, ClockReading, Directory, KnownSession, OrphanedWill, Propose, ProposeError,
    Retained, RetainedPage, RetainedSource, Routes, RoutesReader, Waiter,
};
use spanmq_raft::{HeldLease, LeaseTime, RaftNode};
use spanmq_state::command::RetainedCommand;
use spanmq_state::view::{Targets, ViewReader};
use spanmq_state::{Command, Epoch, Millis, NodeId, Reply, Revision, Stamp};
use spanmq_topic::{TopicFilter, TopicName};

use super::retained_writes::LastSubscribe;
use crate::isolation::Verdict;
use crate::sessions::will_dates;

/// Gives the broker access to the Raft node.
pub(crate) struct RaftPort {
    pub(crate) raft: RaftNode,
    pub(crate) isolation: Arc<Verdict>,
    pub(crate) last_subscribe: LastSubscribe,
}

/// One home's part of the session directory.
pub(crate) struct HomeDirectory {
    pub(crate) raft: RaftNode,
    pub(crate) home: NodeId,
}

/// Time limit for one page of retained messages, so that a filter with few matches among many
/// topics does not block a worker.
const PAGE_TIME_MAX: Duration = Duration::from_millis(1);

/// Returns a predicate that ends a page of retained messages at `limit` entries or at the time
/// limit.
fn is_page_full(limit: usize) -> impl Fn(usize) -> bool {
    let began = Instant::now();
    move |found| found >= limit || began.elapsed() >= PAGE_TIME_MAX
}

fn refusal(error: &spanmq_raft::ProposeError) -> ProposeError {
    match error {
        spanmq_raft::ProposeError::Stopping => ProposeError::Stopping,
        spanmq_raft::ProposeError::DiskFull => ProposeError::DiskFull,
        spanmq_raft::ProposeError::TooLarge { .. } => ProposeError::TooLarge,
        spanmq_raft::ProposeError::Busy => ProposeError::Busy,
        spanmq_raft::ProposeError::Unknown => ProposeError::Open,
        spanmq_raft::ProposeError::NotVisible => ProposeError::NotVisible,
        _ => ProposeError::NoQuorum,
    }
}

impl Directory for HomeDirectory {
    fn sessions_here(&self) -> Vec<Arc<str>> {
        self.raft.scan_sessions(|part| part.persistent_of(self.home))
    }

    fn session_here(&self, client_id: &Arc<str>) -> Option<KnownSession> {
        let state = self.raft.state();
        KnownSession::of(
            client_id,
            state.sessions().get(client_id).filter(|it| it.owner.node == self.home)?,
        )
    }

    fn delayed_will(&self, client_id: &str, epoch: Epoch) -> Option<(Millis, OrphanedWill)> {
        let state = self.raft.state();
        let (_, pending) = state.sessions().wills_of(client_id).find(|(of, _)| *of == epoch)?;
        state.sessions().get(client_id).filter(|it| it.owner.epoch == epoch)?;
        Some((pending.due_at_ms, OrphanedWill::new(epoch, &pending.will)))
    }
}

impl RaftPort {
    /// Whether the directory lets a command wait.
    fn may_defer(&self, command: &Command) -> bool {
        let Command::Session(command) = command else { return true };
        self.raft.try_state().is_some_and(|it| it.sessions().may_defer(command))
    }

    /// Proposes `commands`, and names this node as the writer of their retained values.
    fn submit(
        &self,
        mut commands: Vec<Command>,
        may_defer: bool,
    ) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        let raft = self.raft.clone();
        for command in &mut commands {
            if let Command::Retained(RetainedCommand::Put { writer, .. }) = command {
                writer.node = raft.id() as u32;
            }
        }
        Box::pin(async move {
            let applied = match may_defer {
                true => raft.propose_deferred(commands).await,
                false => raft.propose(commands).await,
            };
            applied.map_err(|error| refusal(&error))
        })
    }
}

impl Propose for RaftPort {
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        self.submit(commands, false)
    }

    fn propose_deferred(
        &self,
        commands: Vec<Command>,
    ) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        let may_defer = commands.iter().all(|it| self.may_defer(it));
        self.submit(commands, may_defer)
    }

    fn flush_deferred(&self) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.flush_deferred().await })
    }

    fn flush_end_of(&self, client_id: &str) -> BoxFuture<bool> {
        let raft = self.raft.clone();
        let may_be_free = raft
            .state()
            .sessions()
            .get(client_id)
            .is_none_or(|it| it.expiry_s == 0 && it.may_have_left());
        Box::pin(async move {
            if may_be_free {
                raft.flush_members().await;
            }
            may_be_free
        })
    }

    fn routes_visible(&self) -> BoxFuture<Result<(), ProposeError>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.routes_visible().await.map_err(|error| refusal(&error)) })
    }

    fn is_alone(&self) -> bool {
        self.raft.is_alone()
    }

    fn routes_needed(&self, home: NodeId) -> Option<BoxFuture<Waiter>> {
        // Another home would need this one's routes, even on the same node.
        let is_only_home = || self.raft.state().cluster().homes().all(|it| it.id == home);
        let mut withholding = self.raft.withhold_routes().filter(|_| is_only_home())?;
        Some(Box::pin(async move {
            withholding.needed().await;
            Box::new(withholding) as Waiter
        }))
    }

    fn has_session(&self, client_id: &str) -> bool {
        self.raft.state().sessions().get(client_id).is_some()
    }

    fn owner_of(&self, client_id: &str) -> Option<(Arc<str>, Epoch)> {
        self.raft.state().sessions().get(client_id).map(|it| (it.principal.clone(), it.owner.epoch))
    }

    fn will_set_ms(&self, client_id: &str) -> Option<Millis> {
        let will = self.raft.state().sessions().get(client_id)?.will.clone()?;
        will_dates::set_at(&will, spanmq_mqtt::expiry_clock_ms())
    }
}

impl Routes for RaftPort {
    fn reader(&self) -> Box<dyn RoutesReader> {
        let (raft, lease) = (self.raft.clone(), self.raft.lease());
        Box::new(Reader {
            raft,
            lease,
            isolation: self.isolation.clone(),
            reader: self.raft.reader(),
        })
    }
}

/// One worker's reader of the routing table.
struct Reader {
    raft: RaftNode,
    lease: Arc<HeldLease>,
    isolation: Arc<Verdict>,
    reader: ViewReader,
}

impl RoutesReader for Reader {
    fn targets(&mut self, topic: &TopicName, into: &mut Targets) -> bool {
        self.reader.targets(topic.as_str(), into)
    }

    fn has_lease(&self) -> bool {
        self.lease.is_held(LeaseTime::now())
    }

    fn is_behind(&self) -> bool {
        self.raft.is_behind()
    }

    fn is_cut_off(&self) -> bool {
        self.isolation.is_cut_off()
    }
}

impl RetainedSource for RaftPort {
    fn stamp(&self, topic: &str) -> Option<Stamp> {
        self.raft.state().retained().stamp(topic)
    }

    fn long_topic_bytes_without(&self, topic: &str) -> Option<u64> {
        let state = self.raft.state();
        state.retained().get(topic).is_none().then(|| state.retained().long_topic_bytes())
    }

    fn clock(&self) -> ClockReading {
        let now_ms = self.raft.date_ms();
        let renewed = (!self.raft.lease_held()).then(|| self.raft.lease().renewed_at()).flatten();
        let ago_ms = renewed.map(|at| LeaseTime::now().since(at).as_millis() as Millis);
        ClockReading { now_ms, lost_lease_ms: ago_ms.map(|it| now_ms.saturating_sub(it)) }
    }

    fn watch_writes(&self, granted_ms: Millis) -> Revision {
        self.last_subscribe.note(granted_ms);
        self.raft.last_applied_index()
    }

    fn read_in_background(&self, job: Box<dyn FnOnce() + Send>) {
        self.raft.payloads().read_in_background(job);
    }

    fn page_for(
        &self,
        client_id: &str,
        filter: &TopicFilter,
        cursor: usize,
        limit: usize,
    ) -> Option<RetainedPage> {
        match client_id.strip_suffix(spanmq_link_protocol::retained::READER_SUFFIX) {
            Some(link_id) => Some(super::links::policy::dated_page(
                &*self.raft.try_state()?,
                link_id,
                filter,
                cursor,
                is_page_full(limit),
            )),
            None => self.page(filter, cursor, limit),
        }
    }

    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage> {
        let (page, next) =
            self.raft.try_state()?.retained().page_until(filter, cursor, is_page_full(limit));
        let retained = page.into_iter().map(|(topic, message)| Retained {
            topic: topic.into(),
            expiry_at_ms: message.ends_ms(spanmq_clock::shift_ms),
            fetched_at: message.fetched_at(),
            message: message.message,
        });
        Some((retained.collect(), next))
    }
}
