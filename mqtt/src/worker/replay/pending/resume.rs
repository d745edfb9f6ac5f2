//! Continues a persistent session's replays on its next connection, or on the next primary.
//!
//! A paused replay keeps its position but no values, because those may change or be deleted.

use spanmq_clock::Instant;
use spanmq_hash::HashSet;
use spanmq_session::{MatchedOptions, Session};
use spanmq_state::Revision;
use spanmq_topic::{Subscription, TopicFilter, TopicName};

use super::{
    COMPARED_MAX, Context, DiskReads, PORTION, REMEMBERED_MAX, Replay, Replays, Terms, read,
};
use crate::session_store::handover::SavedReplay;

impl Replay {
    /// Reads the current values of some stale topics. `None` if the retained store is locked.
    pub(super) fn read_stale(&mut self, context: &Context<'_>) -> Option<()> {
        for _ in 0..self.stale.len().min(PORTION) {
            if let Ok(topic) = TopicFilter::new(&**self.stale.first()?) {
                let (page, _) =
                    context.source.page_for(context.session.client_id(), &topic, 0, 1)?;
                self.waiting.extend(page.into_iter().map(|it| (it.topic.clone(), it)));
            }
            self.stale.pop_first();
        }
        Some(())
    }

    pub(super) fn is_next_qos0(&self, now: Instant) -> bool {
        let next = self.waiting.values().next();
        let message = next.and_then(|next| read(next, now));
        message.is_some_and(|it| !it.qos.is_acknowledged())
    }

    /// Whether the session still has this replay's subscription. The replay of a postponed topic has
    /// that topic as its filter.
    fn is_subscribed(&self, session: &Session) -> bool {
        let is_topic = self.restarts_left == 0 && !self.filter.contains(['+', '#']);
        session.subscription(&Subscription::Plain(self.filter.clone())).is_some()
            || is_topic && session.subscriptions().any(|(it, _)| it.filter().matches(&self.filter))
    }
}

impl Replays {
    /// Releases the values that were read but not sent.
    pub(crate) fn pause(&mut self) {
        self.disk_reads = DiskReads::Background;
        for replay in &mut self.queue {
            // The node's own `$SYS` values are not in the retained store.
            let stored = replay.waiting.extract_if(.., |topic, _| !topic.starts_with("$SYS/"));
            replay.stale.extend(stored.map(|(topic, _)| topic));
        }
    }

    /// Prepares the replays for the session's new slot, which may be on another worker, and keeps the
    /// latest one of each subscription. Returns whether the replay timer must be set.
    pub(crate) fn resume(&mut self, context: &Context<'_>) -> bool {
        self.pause();
        let needs_timer = self.on_timer(context.now);
        let mut filters = HashSet::default();
        for mut replay in std::mem::take(&mut self.queue).into_iter().rev() {
            if replay.is_subscribed(context.session) && filters.insert(replay.filter.clone()) {
                // The SUBACK that the replay may have waited for ended with its connection.
                (replay.subscribe, replay.is_due) = (0, true);
                (replay.terms.since, replay.terms.is_new) = (context.since(), false);
                self.queue.push_front(replay);
            }
        }
        self.early_count = self.queue.iter().map(|it| it.early.len()).sum();
        needs_timer
    }

    /// The positions of the replays, for the next primary.
    pub(crate) fn save(&self) -> Vec<SavedReplay> {
        let start = |filter: &str, terms: &Terms| SavedReplay {
            filter: filter.to_owned(),
            qos: terms.options.qos,
            ids: terms.options.ids.clone(),
            no_local: terms.no_local,
            cursor: Some(0),
            ..SavedReplay::default()
        };
        let queued = self.queue.iter().map(|it| SavedReplay {
            cursor: it.cursor,
            unsent: it.waiting.keys().chain(&it.stale).cloned().collect(),
            early: it.early.keys().cloned().collect(),
            restarts_left: it.restarts_left,
            has_lost: self.has_lost,
            ..start(&it.filter, &it.terms)
        });
        self.postponed.iter().map(|(topic, terms)| start(topic, terms)).chain(queued).collect()
    }

    /// Whether all retained messages have been given to the session.
    pub(crate) fn is_done(&self) -> bool {
        self.queue.is_empty() && self.postponed.is_empty()
    }

    /// Whether a replay of this filter is queued.
    pub(crate) fn has(&self, filter: &TopicFilter) -> bool {
        self.queue.iter().any(|it| it.filter == *filter)
    }

    /// Adds a replay that the previous primary has saved. It waits for [`Self::resume`].
    pub(crate) fn restore(&mut self, context: &Context<'_>, saved: SavedReplay) {
        let SavedReplay { qos, ids, no_local, cursor, restarts_left, .. } = saved;
        let Ok(filter) = TopicFilter::new(saved.filter.as_str()) else { return };
        let options = MatchedOptions { qos, ids, ..MatchedOptions::default() }.for_retained();
        let terms = Terms {
            filter: filter.clone(),
            options,
            since: context.since(),
            no_local,
            is_new: false,
            is_missed: false,
            applied: Revision::MAX,
        };
        self.has_lost |= saved.has_lost;
        self.queue.push_back(Replay {
            stale: saved.unsent.into_iter().collect(),
            early: saved.early.into_iter().map(|topic| (topic, Revision::MAX)).collect(),
            cursor,
            restarts_left,
            ..Replay::new(0, filter, terms)
        });
    }

    /// Removes the resumed replay of a filter to which the client has subscribed again.
    pub(super) fn remove_resumed(&mut self, filter: &TopicFilter) {
        let mut resumed = self.queue.iter().take(COMPARED_MAX).take_while(|it| it.subscribe == 0);
        let at = resumed.position(|it| it.filter == *filter);
        if let Some(removed) = at.and_then(|at| self.queue.remove(at)) {
            self.early_count = self.early_count.saturating_sub(removed.early.len());
        }
    }

    /// Handles a live retained message on `topic`. The worker remembers it only briefly, and the
    /// session's next worker not at all, so no value that was read before it may stay.
    pub(super) fn supersede(
        &mut self,
        session: &Session,
        topic: &TopicName,
        is_acknowledged: bool,
    ) {
        let is_queued_offline =
            !session.is_connected() && (is_acknowledged || session.accepts_qos0());
        for replay in self.queue.iter_mut().take(COMPARED_MAX) {
            replay.stale.extend(replay.waiting.remove(topic.as_str()).map(|it| it.topic));
            if is_queued_offline
                && self.early_count < REMEMBERED_MAX
                && replay.filter.matches(topic)
            {
                self.early_count += usize::from(replay.skip(topic));
            }
        }
    }
}
