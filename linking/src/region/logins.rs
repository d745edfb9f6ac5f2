//! Sends the source's logins to the other region: each change at once, and what a comparison finds
//! on connecting and every minute. Only the link's runner does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use spanmq_host::spawn_blocking;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_region::logins::{
    COMPARE_INTERVAL, Filter, QUERY_LIMITS, bytes_of, differences, is_revocation,
};
use spanmq_region::{Answer, Note, Partner, Unsent};
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::region::logins::{LoginChange, LoginSource, SourceLink};
use spanmq_state::{Command, Event, Reply, Revision, State};
use tokio::time::sleep;

use super::connection::{NoteConnection, malformed, online_since, unexpected};
use super::{RETRY_PAUSE, TICK};
use crate::context::{Common, LinkContext};
use crate::region_state::Running;
use crate::registry::Registry;

/// The pause after the other region has refused this source.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

pub(super) fn filter(registry: &Registry) -> Filter {
    let links = Vec::from_iter(registry.all().iter().map(|it| it.entry.read().config.clone()));
    Filter::new(links.iter().map(|link| &**link))
}

pub(super) fn cluster_id(state: &State) -> u128 {
    state.cluster().identity().map_or(0, |it| it.cluster_id)
}

/// On the leader, makes the copies read-only while a link names their source, and accepts a refused
/// source once its link has no `logins_from`.
pub(crate) async fn update_source(common: &Common) {
    if common.ports.leader.leading()
        && let commands = source_updates(common)
        && !commands.is_empty()
    {
        // Ignore a failure: the caller tries again in a second.
        let _ =
            common.ports.learnt.propose(commands.into_iter().map(Command::Access).collect()).await;
    }
}

fn source_updates(common: &Common) -> Vec<AccessCommand> {
    common.ports.cluster.get(|state| {
        LoginSource::follow_links(state.access(), |name| {
            let Some(stored) = state.links().get(name) else { return Some(SourceLink::Ended) };
            let entry = common.registry.get(name)?.entry.read().clone();
            (entry.revision == stored.revision).then(|| match entry.config.region.logins_from {
                None => SourceLink::Unset,
                Some(_) if entry.config.copies_logins() => SourceLink::Copying,
                Some(_) => SourceLink::Ended,
            })
        })
    })
}

pub(super) async fn run(context: &LinkContext) {
    tokio::join!(collect(context), connect(context));
}

async fn collect(context: &LinkContext) {
    let wants =
        |it: &Event| matches!(it, Event::User { .. } | Event::Ban { .. } | Event::Rules { .. });
    let (mut events, region) = (context.common.ports.cluster.events(wants), &context.state.region);
    while let Some(batch) = events.next().await {
        let (now, is_runner) = (Instant::now(), context.is_runner());
        let change = |event| match event {
            Event::User { name } | Event::Ban { name } | Event::Rules { name } => {
                let cluster = &context.common.ports.cluster;
                Some((cluster.get(|state| is_revocation(state.access(), &name)), name))
            }
            _ => None,
        };
        let batch = batch.filter(|_| is_runner);
        let changes = batch.map(|it| Vec::from_iter(it.into_iter().filter_map(change)));
        region.with(|running| {
            let changes = changes.filter(|_| !is_unwanted(context, running));
            let Some(changes) = changes else { return running.logins.request_scan() };
            for (is_urgent, name) in changes {
                match is_urgent {
                    true => running.logins.push_urgent(now, &name, name.clone()),
                    false => running.logins.push(now, &name, |_| name.clone()),
                }
            }
        });
        region.has_logins.notify_one();
    }
}

/// Whether the remote is known not to take this cluster's logins. Once it does, a comparison finds them.
fn is_unwanted(context: &LinkContext, running: &Running) -> bool {
    match &running.partner {
        Partner::Answering(theirs) => theirs.logins_from != context.link.region.logins_from,
        _ => running.claims.is_unsupported(),
    }
}

async fn connect(context: &LinkContext) {
    let (region, ours) = (&context.state.region, &context.link.region);
    let is_agreed = |it: &mut Running| match &it.partner {
        Partner::Answering(theirs) => theirs.logins_from == ours.logins_from,
        _ => false,
    };
    loop {
        sleep(TICK).await;
        if !context.is_runner() || region.with(|it| is_unwanted(context, it)) == Some(true) {
            region.with(|it| {
                it.logins.clear();
                it.logins_problem = None;
            });
            continue;
        }
        if region.with(is_agreed) != Some(true) {
            region.with(|it| it.logins_problem = None);
            continue;
        }
        let Ok(since) = online_since(context) else { continue };
        let mut is_hello_answered = false;
        let attempt = async {
            let Some(connection) = NoteConnection::open(context, 2, since).await? else {
                return Ok(());
            };
            connection.hello().await?;
            is_hello_answered = true;
            Sender { context, connection, checkpoint: 0, read_at: 0, omitted: 0 }.run().await
        };
        let Err(reason) = attempt.await else { continue };
        region.with(|it| {
            it.path_failures.failed(Instant::now(), since, reason.word, is_hello_answered)
        });
        let (problem, pause) = match reason.word {
            ReasonWord::LoginSourceRefused | ReasonWord::RegionMismatch => (reason, REFUSED_PAUSE),
            _ => (interrupted(&reason.to_string()), RETRY_PAUSE),
        };
        context.log(&problem);
        region.with(|it| it.logins_problem = Some(problem));
        sleep(pause).await;
    }
}

fn interrupted(detail: &str) -> Reason {
    Reason::with_detail(ReasonWord::RegionInterrupted, detail)
}

struct Sender<'a> {
    context: &'a LinkContext,
    connection: NoteConnection<'a>,
    /// The checkpoint that the last note has named.
    checkpoint: Revision,
    /// The Raft index at which the last note was read. Its events were queued before the note's answer.
    read_at: Revision,
    /// The number of records that did not fit since the last comparison began.
    omitted: u32,
}

impl Sender<'_> {
    fn with<T: Default>(&self, visit: impl FnOnce(&mut Unsent<Arc<str>>) -> T) -> T {
        self.context.state.region.with(|running| visit(&mut running.logins)).unwrap_or_default()
    }

    /// Returns when this node is no longer the runner.
    async fn run(mut self) -> Result<(), Reason> {
        let (mut compared_at, mut is_repairing) = (None::<Instant>, false);
        while self.context.is_runner() {
            let is_due = compared_at.is_none_or(|at| at.elapsed() >= COMPARE_INTERVAL);
            if !is_repairing && (self.with(|it| it.take_scan() || it.is_long()) || is_due) {
                self.compare().await?;
                is_repairing = true;
            } else if is_repairing && !self.with(|it| it.has_scanned()) {
                self.send_changes().await?;
                self.send(Vec::new(), true).await?;
                self.record_progress().await?;
                (compared_at, is_repairing) = (Some(Instant::now()), false);
                let full = format!("{} records do not fit into the remote's tables", self.omitted);
                let problem = (self.omitted > 0).then(|| interrupted(&full));
                self.context.state.region.with(|it| {
                    it.logins_problem = problem;
                    it.path_failures.succeeded();
                });
            } else if self.send_changes().await? {
                self.record_progress().await?;
            } else {
                self.connection.idle(&self.context.state.region.has_logins).await?;
            }
        }
        Ok(())
    }

    /// Stores that the other region has all logins so far, if it does.
    async fn record_progress(&self) -> Result<(), Reason> {
        match self.omitted == 0 && self.with(|it| it.is_settled()) {
            true => self.set_shared(self.read_at).await,
            false => Ok(()),
        }
    }

    async fn set_shared(&self, revision: Revision) -> Result<(), Reason> {
        let LinkContext { common, link, .. } = self.context;
        let command = Command::Access(AccessCommand::set_shared(&link.name, revision));
        let stored = common.ports.learnt.propose(vec![command]).await;
        stored.map(drop).map_err(|_| common.why_not_stored().into())
    }

    /// Queues the names that differ. New changes are sent between its steps.
    async fn compare(&mut self) -> Result<(), Reason> {
        let LinkContext { common, link, .. } = self.context;
        // A new runner may not have applied all that its predecessor has sent.
        if !common.ports.cluster.read_barrier().await {
            return Err(common.why_not_stored().into());
        }
        self.checkpoint = common.ports.cluster.get(|it| it.access().checkpoint(&link.name));
        self.omitted = 0;
        self.send(Vec::new(), false).await?;
        if common.ports.cluster.get(|it| it.access().shared(&link.name)).is_none() {
            self.set_shared(0).await?;
        }
        self.take_over().await?;
        self.send_changes().await?;
        self.with(Unsent::leave_to_scan);
        let (access, filter) =
            (common.ports.cluster.get(|state| state.access().clone()), filter(&common.registry));
        let searching = spawn_blocking(move || filter.search(&access, rand::random()));
        let mut search = searching.await.map_err(|_| ReasonWord::ClusterBusy)?;
        while let Some(query) = search.query(QUERY_LIMITS) {
            self.send_changes().await?;
            match self.connection.send(&Note::Query(query)).await? {
                Answer::Digests(bytes) => search.answered(&bytes).map_err(|_| malformed())?,
                other => return Err(self.failure(&other)),
            }
        }
        let names = spawn_blocking(move || differences(search)).await.unwrap_or_default();
        self.with(|unsent| unsent.set_scanned(Instant::now(), names));
        Ok(())
    }

    /// Has the other region hand over its logins, if it has been a source.
    async fn take_over(&self) -> Result<(), Reason> {
        let LinkContext { common, link, .. } = self.context;
        update_source(common).await;
        // A stand-in leaves that to the leader, and tries again.
        if !common.ports.leader.leading() && !source_updates(common).is_empty() {
            return Err(ReasonWord::ClusterBusy.into());
        }
        let former = common.ports.cluster.get(|it| LoginSource::former(it.access(), &link.name));
        let (cluster_id, revision) = former.map_or((0, 0), |it| (it.cluster_id, it.revision));
        loop {
            match self.connection.send(&Note::TakeOver { cluster_id, revision }).await? {
                Answer::TakenOver(true) => return Ok(()),
                Answer::TakenOver(false) => {}
                other => return Err(self.failure(&other)),
            }
        }
    }

    /// Sends one note with what waits. Returns false if nothing does.
    async fn send_changes(&mut self) -> Result<bool, Reason> {
        let access = self.context.common.ports.cluster.get(|state| state.access().clone());
        let names = self.with(|unsent| unsent.next_note(|name| bytes_of(&access, name)));
        // A write copies the table while this clone exists.
        drop(access);
        if names.is_empty() {
            return Ok(false);
        }
        self.send(names, false).await?;
        self.with(|unsent| unsent.confirm(Instant::now()));
        Ok(true)
    }

    /// Sends the records that these names have now.
    async fn send(&mut self, names: Vec<Arc<str>>, is_compared: bool) -> Result<(), Reason> {
        let common = &self.context.common;
        let filter = filter(&common.registry);
        let (cluster_id, read_at, changes) = common.ports.cluster.get(|state| {
            let shared = state.access().shared(&self.context.link.name).unwrap_or(0);
            let changes = names.iter().flat_map(|it| filter.changes(state.access(), it, shared));
            (cluster_id(state), state.applied(), Vec::<LoginChange>::from_iter(changes))
        });
        self.read_at = read_at;
        // A copy without a checkpoint would count as incomplete, even if nothing has ever differed.
        if !changes.is_empty() || is_compared && self.checkpoint == 0 {
            self.advance_checkpoint().await?;
        }
        let origins = common.ports.cluster.get(|it| LoginSource::origins(it.access()));
        let note =
            Note::Logins { cluster_id, revision: self.checkpoint, changes, is_compared, origins };
        match self.connection.send(&note).await? {
            Answer::Copied(omitted) => self.omitted = self.omitted.saturating_add(omitted),
            Answer::Refused(known) => return Err(self.refused(&known, cluster_id).await),
            other => return Err(self.failure(&other)),
        }
        Ok(())
    }

    /// Fails if another runner has advanced it, because then this node may have read outdated records.
    async fn advance_checkpoint(&mut self) -> Result<(), Reason> {
        let LinkContext { common, link, .. } = self.context;
        let command = Command::Access(AccessCommand::next_checkpoint(&link.name, self.checkpoint));
        match common.ports.learnt.propose(vec![command]).await.as_deref() {
            Ok([Reply::Access(AccessReply::Done { revision })]) => self.checkpoint = *revision,
            Ok(_) => return Err(ReasonWord::ClusterBusy.into()),
            Err(_) => return Err(common.why_not_stored().into()),
        }
        Ok(())
    }

    /// Finds out whether this node is only behind, or its cluster has lost its newest state.
    async fn refused(&self, known: &LoginSource, cluster_id: u128) -> Reason {
        let LinkContext { common, link, .. } = self.context;
        if known.cluster_id == cluster_id && !known.is_rewound() {
            if !common.ports.cluster.read_barrier().await
                || common.ports.cluster.get(|it| it.access().checkpoint(&link.name))
                    >= known.revision
            {
                return ReasonWord::ClusterBusy.into();
            }
            // The other region cannot tell this from a former runner's note, and must warn too.
            let (revision, changes, origins) = (Revision::MAX, Vec::new(), Vec::new());
            let note = Note::Logins { cluster_id, revision, changes, is_compared: false, origins };
            if let Err(reason) = self.connection.send(&note).await {
                return reason;
            }
        }
        refusal(known.cluster_id == cluster_id)
    }

    fn failure(&self, answer: &Answer) -> Reason {
        let Answer::Hello(theirs) = answer else { return unexpected(answer) };
        Partner::Answering(theirs.clone()).warning(&self.context.link.region).unwrap_or(malformed())
    }
}

pub(super) fn refusal(is_same_cluster: bool) -> Reason {
    let detail = match is_same_cluster {
        true => "it has returned with an older state",
        false => "it has another cluster ID",
    };
    Reason::with_detail(ReasonWord::LoginSourceRefused, detail)
}
