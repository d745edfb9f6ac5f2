//! What a link's fetches share with the broker and with the actor that has the link's connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_link_protocol::retained::fetch::Answer;
use tokio::sync::{Notify, mpsc, oneshot};

/// The queries that wait for the connection. Each node has one at a time.
const QUERIES_MAX: usize = 64;
/// An answer follows the messages that the connection has on its way.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(120);

/// A subscription that waits for the remote's retained messages.
#[derive(Debug, Clone)]
pub(crate) struct Want {
    pub(crate) subscription: LocalSubscription,
    pub(crate) since: Instant,
    /// The clusters for which this one asks. Empty for a local client, whose route must precede the fetch.
    pub(crate) via: Arc<[String]>,
    /// Holds back the replay until all its clones are dropped.
    pub(crate) hold: Option<mpsc::Sender<()>>,
    /// Is dropped when the values are stored. It closes when the subscription ends.
    pub(crate) pending: mpsc::Sender<()>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) id: u64,
    pub(crate) filters: Vec<String>,
    pub(crate) text: String,
}

impl Request {
    /// An upper bound for the size of its SUBSCRIBE.
    fn bytes(&self) -> usize {
        64 + self.text.len() + self.filters.iter().map(|it| it.len() + 3).sum::<usize>()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unanswered {
    Down,
    /// The remote is another broker, or an earlier release.
    NotOffered,
    /// The remote takes only packets up to this size.
    TooLarge(usize),
}

#[derive(Debug, Default)]
pub(crate) struct Fetches {
    wants: Mutex<Vec<Want>>,
    pub(crate) has_more: Notify,
    /// Set while queries fail, so that no replay waits for them.
    pub(crate) is_failing: AtomicBool,
    /// The way to the link's connection, and the remote's packet size, if the remote answers queries.
    line: Mutex<Option<(mpsc::Sender<Request>, usize)>>,
    awaited: Mutex<BTreeMap<u64, oneshot::Sender<Bytes>>>,
}

impl Fetches {
    pub(crate) fn add(&self, wants: impl IntoIterator<Item = Want>) {
        self.wants.lock().extend(wants);
        self.has_more.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<Want> {
        std::mem::take(&mut self.wants.lock())
    }

    /// Returns the queries to send on a new connection. Drop the stream when that ends.
    pub(crate) fn open(&self, packet_bytes_max: usize) -> impl Stream<Item = Request> + use<> {
        let (sender, mut receiver) = mpsc::channel(QUERIES_MAX);
        *self.line.lock() = Some((sender, packet_bytes_max));
        stream::poll_fn(move |cx| receiver.poll_recv(cx))
    }

    /// Sends a query on this node's connection, and waits for its answer.
    pub(crate) async fn ask(&self, request: Request) -> Result<Bytes, Unanswered> {
        let (line, bytes_max) = self.line.lock().clone().ok_or(Unanswered::Down)?;
        if request.bytes() > bytes_max {
            return Err(Unanswered::TooLarge(bytes_max));
        }
        let (sender, answer) = oneshot::channel();
        {
            let mut awaited = self.awaited.lock();
            awaited.retain(|_, it| !it.is_closed());
            awaited.insert(request.id, sender);
        }
        line.try_send(request).map_err(|_| Unanswered::Down)?;
        tokio::select! {
            biased;
            answer = answer => answer.map_err(|_| Unanswered::Down),
            () = line.closed() => Err(Unanswered::Down),
            () = tokio::time::sleep(ANSWER_LIMIT) => Err(Unanswered::Down),
        }
    }

    /// Takes the payload of an answer.
    pub(crate) fn answered(&self, payload: &Bytes) {
        if let Some((id, answer)) = Answer::split(payload)
            && let Some(waiter) = self.awaited.lock().remove(&id)
        {
            // Ignore a send error: the fetch has been given up.
            let _ = waiter.send(answer);
        }
    }
}
