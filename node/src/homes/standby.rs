//! Work that a mirror does in advance, so that a home can move to it without waiting for the
//! journal to be read.
//!
//! A mirror always keeps an index of a large copy. Before a planned move it also starts a
//! *standby*: it loads all sessions into its workers, and tails the copy until the primary
//! steps down.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_host::blocking;
use spanmq_mqtt::StartError;
use spanmq_mqtt::ports::BoxFuture;
use spanmq_state::{Home, NodeId};

use super::Homes;
use super::copy::JournalCopy;
use super::launcher::Prepared;
use super::preparation::{READ_AHEAD_FROM, READY_LIMIT, WANTED_FOR};
use super::wire::json;
use crate::query_kind::QueryKind;

/// Pause between the rounds in which a standby reads new journal records. The
/// standby is ready once a round takes no longer than this.
const ROUND: Duration = Duration::from_millis(5);
/// After this many rounds of reading new journal records, a standby counts as
/// ready, because more rounds would not reduce its lag.
const ROUNDS_MAX: u32 = 10;
/// A mirror stops indexing a home's journal copy for this long after the home has moved, while the
/// home's clients reconnect.
const AFTER_A_MOVE: Duration = Duration::from_secs(3);
/// Interval at which a mirror updates the index of a large journal copy.
const READ_AHEAD_EVERY: Duration = Duration::from_millis(500);

/// What one read of a journal copy has done.
enum Read {
    /// There is no standby to feed.
    Index { pause: Option<Duration> },
    /// The standby of `epoch` is loading the new records.
    Standby { epoch: u64, rounds: u32, loading: BoxFuture<Result<(), StartError>> },
}

pub(super) fn serve(homes: &Arc<Homes>) {
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::PrepareStandby, move |_, body| {
        let (home, epoch): (NodeId, u64) = serde_json::from_slice(&body).unwrap_or_default();
        let copy = asked.copies.lock().get(&home).cloned();
        async move {
            let Some(copy) = copy else { return Ok(json(&false)) };
            Ok(json(&copy.preparation.request(epoch).await))
        }
    });
}

impl Homes {
    /// Asks `successor` to start a standby, which loads the home's sessions before
    /// the home moves there. Returns false if the standby is not ready yet.
    pub(super) async fn prepare_on(&self, successor: NodeId, home: &Home) -> bool {
        let question = json(&(home.id, home.epoch + 1));
        let kind = QueryKind::PrepareStandby;
        let answer = self.raft.peers().query(successor, kind, question, READY_LIMIT * 2).await;
        answer.is_ok_and(|it| serde_json::from_slice(&it).unwrap_or(false))
    }

    /// Keeps reading new records of a home's journal copy into the copy's index, or into its
    /// standby, for as long as this node has the copy.
    pub(super) async fn read_ahead(self: Arc<Self>, home: NodeId, copy: Arc<JournalCopy>) {
        // This node is about to serve a home that has no other copy. A read would only occupy a
        // second thread per home, which waits for the copy's lock while the home starts.
        let is_only_here = self.only_here().contains(&home);
        let mut pause = if is_only_here { Duration::MAX } else { READ_AHEAD_EVERY };
        let mut location = self.router.location(home);
        while self.copies.lock().contains_key(&home) && !self.is_stopping() {
            let _ = tokio::time::timeout(pause, copy.preparation.asked.notified()).await;
            let before = std::mem::replace(&mut location, self.router.location(home));
            if before != location && copy.preparation.wanted().is_none() {
                pause = AFTER_A_MOVE;
                continue;
            }
            pause = match self.catch_up(home, &copy).await {
                Ok(pause) => pause.unwrap_or(Duration::MAX),
                Err(error) => {
                    tracing::error!(
                        home,
                        "the copy of a session journal cannot be read: {error:#}"
                    );
                    copy.note_failure();
                    let copy = copy.clone();
                    blocking(move || drop(copy.preparation.take())).await;
                    WANTED_FOR
                }
            };
        }
        blocking(move || drop(copy.preparation.take())).await;
    }

    /// Reads the new records of a journal copy into its index, or into its standby.
    /// Returns the pause before the next call, or `None` if there is nothing to
    /// do until the copy grows or a standby is requested.
    async fn catch_up(
        self: &Arc<Self>,
        home: NodeId,
        copy: &Arc<JournalCopy>,
    ) -> anyhow::Result<Option<Duration>> {
        let (homes, read, began) = (self.clone(), copy.clone(), Instant::now());
        let (epoch, rounds, loading) = match blocking(move || homes.read(home, &read)).await? {
            Read::Index { pause } => return Ok(pause),
            Read::Standby { epoch, rounds, loading } => (epoch, rounds, loading),
        };
        loading.await?;
        #[cfg(feature = "testing")]
        if blocking(|| fail::eval("homes::standby", |_| ())).await.is_some() {
            return Ok(Some(ROUND));
        }
        if began.elapsed() <= ROUND || rounds >= ROUNDS_MAX {
            copy.preparation.set_ready(epoch);
        }
        Ok(Some(ROUND))
    }

    /// The part of [`Self::catch_up`] that blocks.
    fn read(&self, home: NodeId, copy: &JournalCopy) -> anyhow::Result<Read> {
        let preparation = &copy.preparation;
        let mut standby = preparation.standby.lock();
        let (journal, wanted) = (copy.journal(), preparation.wanted());
        // Keep the standby if the copy has no journal: the files may just have been
        // handed over for it to serve.
        let fits = |it: &Prepared, epoch| journal.as_ref().is_none_or(|of| it.is_for(epoch, of));
        if standby.take_if(|(it, _)| !wanted.is_some_and(|epoch| fits(it, epoch))).is_some() {
            preparation.ready.send_replace(None);
        }
        let Some(journal) = journal else {
            return Ok(Read::Index { pause: standby.is_some().then_some(READ_AHEAD_EVERY) });
        };
        let Some(epoch) = wanted else {
            if copy.bytes() < READ_AHEAD_FROM {
                copy.forget_journal();
                return Ok(Read::Index { pause: None });
            }
            let pause = if journal.read_ahead()? { READ_AHEAD_EVERY } else { Duration::ZERO };
            return Ok(Read::Index { pause: Some(pause) });
        };
        let (prepared, rounds) = match &mut *standby {
            Some(standby) => standby,
            None => standby.insert((self.launcher.prepare(&self.broker, home, epoch, journal), 0)),
        };
        let loading = Box::pin(prepared.standby.catch_up()?);
        *rounds += 1;
        Ok(Read::Standby { epoch, rounds: *rounds, loading })
    }
}
