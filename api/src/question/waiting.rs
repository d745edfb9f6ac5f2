//! Pages and summaries of the messages that wait on this node, in a session or for a link. Both are
//! made of short reads, between which delivery goes on.

pub(crate) mod source;
pub(crate) mod tally;

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use self::source::{Excerpt, Row, Source};
use self::tally::Tally;
use super::Reply;
use crate::ports::Node;

/// No further read starts after this time.
const READ_TIME: Duration = Duration::from_secs(2);
/// A node whose disk or worker takes longer counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Limits of a page, which its first message may exceed. They keep the reply within one frame.
const PAGE_NAME_BYTES: usize = 1 << 20;
pub(crate) const PAGE_PAYLOAD_BYTES: usize = 4 << 20;
/// A summary that finds no permit covers only its first read.
static SUMMARIES: Semaphore = Semaphore::const_new(2);

/// A question about a queue. The reply is `None` if the queue is not open on this node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// The reply is an [`Excerpt`].
    Page(Source, PageLimits),
    /// The reply is a [`Tally`] by this many topic levels.
    Topics(Source, Option<usize>),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct PageLimits {
    pub(crate) messages: usize,
    /// How much is shown of one payload, and of all together.
    pub(crate) payload_bytes_each: usize,
    pub(crate) payload_bytes: usize,
}

/// What a page holds so far.
#[derive(Default)]
struct Filled {
    messages: usize,
    name_bytes: usize,
    payload_bytes: usize,
}

impl Filled {
    /// Counts a row, and returns whether it still fits.
    fn admit(&mut self, row: &Row, limits: PageLimits) -> bool {
        let Some(message) = &row.message else { return true };
        self.messages += 1;
        self.name_bytes += message.name_bytes();
        self.payload_bytes += message.payload_bytes.min(limits.payload_bytes_each);
        self.messages == 1
            || self.name_bytes <= PAGE_NAME_BYTES && self.payload_bytes <= limits.payload_bytes
    }
}

pub(super) async fn answer(node: &dyn Node, ask: &Ask) -> Reply {
    let reply = async {
        match ask {
            Ask::Page(source, limits) => Reply::rows(&page(node, source.clone(), *limits).await),
            Ask::Topics(source, levels) => {
                Reply::rows(&topics(node, source.clone(), *levels).await)
            }
        }
    };
    tokio::time::timeout(TIMEOUT, reply).await.unwrap_or(Reply::Done(false))
}

async fn page(node: &dyn Node, mut source: Source, limits: PageLimits) -> Option<Excerpt> {
    let (deadline, name) = (Instant::now() + READ_TIME, node.name());
    let (mut rows, mut filled) = (Vec::new(), Filled::default());
    loop {
        let left = limits.messages - rows.len();
        let mut read = source.read(node, left, limits.payload_bytes_each).await?;
        let fitting = read.rows.iter().take_while(|row| filled.admit(row, limits)).count();
        let is_full = fitting < read.rows.len();
        read.rows.truncate(fitting);
        read.rows.iter().for_each(|row| source.pass(&name, row));
        rows.append(&mut read.rows);
        if is_full || !read.has_more || fitting == left || Instant::now() >= deadline {
            return Some(Excerpt { rows, has_more: is_full || read.has_more, ..read });
        }
    }
}

async fn topics(node: &dyn Node, mut source: Source, levels: Option<usize>) -> Option<Tally> {
    let (deadline, name) = (Instant::now() + READ_TIME, node.name());
    let (permit, mut tally) = (SUMMARIES.try_acquire(), Tally::default());
    let mut read = source.read(node, usize::MAX, 0).await?;
    (tally.count, tally.epoch) = (read.count, read.epoch);
    loop {
        for row in &read.rows {
            source.pass(&name, row);
            row.message.iter().for_each(|message| tally.add(message, levels));
        }
        // Messages that have arrived since the first read are not followed.
        let left = tally.count.saturating_sub(tally.examined);
        tally.is_partial = read.has_more && left > 0;
        if !tally.is_partial || permit.is_err() || Instant::now() >= deadline {
            return Some(tally);
        }
        let Some(next) = source.read(node, left, 0).await else { return Some(tally) };
        read = next;
    }
}
