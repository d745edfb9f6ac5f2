//! Keeps live messages in order with a session's replays.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{MatchedOptions, Message};
use spanmq_topic::TopicFilter;

use super::{Actions, COMPARED_MAX, Context, REMEMBERED_MAX, Replays};

/// How long the delivery of a live message may wait for the lock on the retained store, in order to
/// send the topic's retained message first.
const LOCK_WAIT: Duration = Duration::from_millis(5);

impl Replays {
    /// Keeps a live message in order with the retained messages that are being replayed. Returns
    /// the actions to perform before the live message is delivered, such as sending its topic's
    /// retained message. Returns `None` to skip the live message, because the session has a newer
    /// one already.
    pub(crate) fn precede(
        &mut self,
        context: &Context<'_>,
        live: &Message,
        options: &MatchedOptions,
    ) -> Option<Vec<Actions>> {
        if options.shared.is_some() {
            return Some(Vec::new());
        }
        let is_acknowledged = live.qos.min(options.qos).is_acknowledged();
        let ahead = self.ahead.get(&live.topic).filter(|_| live.retain);
        if ahead.is_some_and(|(ahead, _)| ahead.replaces(live, is_acknowledged)) {
            return None;
        }
        self.postponed.remove(&live.topic);
        // If the live message is itself retained, do not send the topic's stored retained message
        // first, because the live one supersedes it (see `RecentValues::judge`).
        if live.retain {
            self.supersede(context.session, &live.topic, is_acknowledged);
            return Some(Vec::new());
        }
        let compared = self.queue.len().min(COMPARED_MAX);
        Some((0..compared).filter_map(|at| self.take_early(context, at, live)).collect())
    }

    /// Fetches the retained message of a live message's topic, to be sent first, if the replay at
    /// index `at` has not reached that topic yet. A payload on disk is read on this thread, because
    /// the live message cannot wait.
    fn take_early(&mut self, context: &Context<'_>, at: usize, live: &Message) -> Option<Actions> {
        let has_room = self.early_count < REMEMBERED_MAX;
        let replay =
            self.queue.get_mut(at).filter(|it| has_room && it.filter.matches(&live.topic))?;
        if replay.early.contains_key(live.topic.as_str()) {
            return None;
        }
        replay.early.insert(live.topic.clone().into(), 0);
        self.early_count += 1;
        let waiting = replay.waiting.remove(live.topic.as_str());
        let unread = || {
            let cursor =
                if replay.stale.contains(live.topic.as_str()) { 0 } else { replay.cursor? };
            let topic = TopicFilter::new(live.topic.as_str()).ok()?;
            let until = Instant::now() + LOCK_WAIT;
            loop {
                match context.source.page_for(context.session.client_id(), &topic, cursor, 1) {
                    Some((mut page, _)) => return page.pop(),
                    None if Instant::now() < until => std::thread::yield_now(),
                    None => break,
                }
            }
            // The retained store stayed locked. Leave this topic to the normal replay, although its
            // retained message then arrives after the live message.
            replay.early.remove(live.topic.as_str());
            None
        };
        let retained = waiting.or_else(unread)?;
        replay.early.insert(live.topic.clone().into(), retained.fetched_at);
        let terms = replay.terms.clone();
        Some(self.decide(context, &retained, terms, false))
    }
}
