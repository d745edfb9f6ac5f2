//! Answers the queries of other clusters about retained messages, and decides on the initial values of sites.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_link_protocol::crossing::Trail;
use spanmq_link_protocol::retained::digest::Query;
use spanmq_link_protocol::retained::initial::AtHub;
use spanmq_linking::{Asker, digest_entries};
use spanmq_mqtt::expiry_clock_ms;
use spanmq_mqtt::ports::{BoxFuture, DigestQuery, FetchQuery};
use spanmq_raft::RaftNode;
use spanmq_session::Message;
use spanmq_session::codec::decode_message;
use spanmq_state::RetainedMessage;
use tokio::sync::Semaphore;

use super::LinkingSlot;

/// Maximum number of waiting queries. The reader of a further one downloads the values instead.
const QUERIES_MAX: usize = 1_024;
const START_PERIOD: Duration = Duration::from_millis(20);

pub(super) struct RetainedSync {
    raft: RaftNode,
    waiting: Arc<Semaphore>,
    /// Each query scans its filter, so they take turns and use at most one core.
    turn: Arc<Semaphore>,
}

impl RetainedSync {
    pub(super) fn new(raft: &RaftNode) -> Self {
        let (waiting, turn) = (Semaphore::new(QUERIES_MAX).into(), Semaphore::new(1).into());
        Self { raft: raft.clone(), waiting, turn }
    }

    pub(super) fn digest(&self, asked: DigestQuery) -> BoxFuture<Option<Vec<u8>>> {
        let (raft, turn) = (self.raft.clone(), self.turn.clone());
        let place = self.waiting.clone().try_acquire_owned();
        Box::pin(async move {
            let permits = (place.ok()?, turn.acquire_owned().await.ok()?);
            let answer = move || {
                let _permits = permits;
                let query = Query::parse(&asked.text)?;
                let retained = raft.state().retained().clone();
                let entries =
                    digest_entries(&retained, &asked.filter, expiry_clock_ms(), asked.name, decode);
                // While a snapshot exists, writes have to copy the shards that they change.
                drop(retained);
                Some(query.answer(entries))
            };
            spanmq_host::spawn_blocking(answer).await.ok()?
        })
    }

    pub(super) fn wants_initial(&self, message: &Message) -> bool {
        let trail = Trail::find(&message.properties.user, &message.topic, &message.payload);
        let state = self.raft.state();
        let at_hub = match state.retained().get(&message.topic) {
            Some(stored) if !stored.has_expired(expiry_clock_ms(), spanmq_clock::shift_ms) => {
                AtHub::Value
            }
            Some(stored) if !stored.stamp.deletes_at_expiry() => AtHub::Nothing,
            _ => {
                let deleted = state.retained().stamp(&message.topic);
                deleted.map_or(AtHub::Nothing, |stamp| AtHub::Deleted(stamp.at_ms))
            }
        };
        at_hub.wants(trail.and_then(|trail| trail.written_ms))
    }
}

/// Waits for the links if the node has only just started, because the asker waits for any answer.
pub(super) async fn answer_fetch(linking: LinkingSlot, query: FetchQuery) -> Option<Vec<u8>> {
    let FetchQuery { client, connection, text, filters, is_cluster_link, unsent_since_ms } = query;
    let asker = match is_cluster_link {
        true => Asker::ClusterLink { connection },
        false => Asker::Client { unsent_since_ms },
    };
    let query = spanmq_linking::FetchQuery {
        client: super::meter::identity(&client),
        asker,
        text,
        filters,
    };
    loop {
        match linking.get() {
            Some(linking) => return linking.clone().answer_fetch(query).await,
            None => tokio::time::sleep(START_PERIOD).await,
        }
    }
}

fn decode(stored: &RetainedMessage) -> Option<(bytes::Bytes, u64)> {
    let message = decode_message(&stored.message.read(), Instant::now(), Duration::ZERO).ok()?;
    Some((message.payload, message.timestamp_ms))
}
