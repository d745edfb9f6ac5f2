//! Replays retained messages to new subscriptions, at the client's pace and in order with live
//! messages.
//!
//! A worker has one [`Replayer`], and each session with work left has its [`Replays`]. They decide
//! what to send; the worker delivers it, sets timers and reads from disk (`retained`).

mod order;
mod pending;

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{Message, Session};

use self::order::RecentValues;
use self::pending::Context;
use crate::ports::RetainedSource;

pub(super) use pending::{Actions, DiskRead, Next, Replays};

/// The state that the replays of one worker share.
pub(super) struct Replayer {
    source: Arc<dyn RetainedSource>,
    recent: RecentValues,
    subscribes: u64,
}

impl Replayer {
    pub(super) fn new(source: Arc<dyn RetainedSource>) -> Self {
        Self { source, recent: RecentValues::default(), subscribes: 0 }
    }

    /// Allocates the sequence number of a SUBSCRIBE, which identifies its replays.
    pub(super) fn next_subscribe(&mut self) -> u64 {
        self.subscribes += 1;
        self.subscribes
    }

    /// Remembers a newly published retained message, so that replays can stay in order with it.
    /// Call this before delivering it to this worker's non-shared subscriptions.
    #[inline]
    pub(super) fn note_live(&mut self, now: Instant, message: &Message) {
        if message.retain {
            self.recent.note(now, message);
        }
    }

    /// Forgets the recently published retained messages that are now too old to affect a replay.
    pub(super) fn expire(&mut self, now: Instant) {
        self.recent.expire(now);
    }

    /// Bundles the time, session and retained-message state that a session's [`Replays`] read.
    pub(super) fn context<'a>(&'a self, now: Instant, session: &'a Session) -> Context<'a> {
        Context { now, session, recent: &self.recent, source: &*self.source }
    }
}
