//! QoS 0 messages overtake the QoS 1 and 2 messages that wait for a quorum. MQTT orders messages only
//! per topic and QoS [MQTT-4.6.0-6], but a retained message is never overtaken on its own topic
//! (decisions 30 and 48).

use std::collections::HashSet;

use spanmq_clock::Instant;
use spanmq_topic::TopicName;

use super::Session;
use super::outbound::{publish, publish_len, unsendable};
use crate::Outgoing;

impl Session {
    /// Reports whether the shell holds back earlier packets. Call it before [`Self::pump`].
    #[inline]
    pub fn set_held(&mut self, is_held: bool) {
        if let Some(connection) = &mut self.connection {
            connection.is_held = is_held;
        }
    }

    /// The topics of the retained QoS 1 and 2 messages in memory that the client has not acknowledged.
    #[must_use]
    pub fn pending_retained_topics(&self) -> HashSet<TopicName> {
        let in_flight = self.window.unacked().iter().map(|flight| &flight.queued);
        let all = in_flight.chain(self.inbox.in_memory());
        let retained = all.filter(|it| it.entry.qos.is_acknowledged() && it.message.retain);
        retained.map(|it| it.message.topic.clone()).collect()
    }

    /// Like [`Self::pump`], but only for QoS 0, and without topic aliases. Messages stay queued if
    /// their topic `is_blocked` or one of the [`Self::pending_retained_topics`].
    ///
    /// Cost: two passes over the in-memory queue, if it has QoS 0 messages.
    pub fn pump_qos0(
        &mut self,
        now: Instant,
        room: usize,
        is_blocked: impl Fn(&TopicName) -> bool,
        out: &mut Vec<Outgoing>,
    ) -> usize {
        if self.inbox.qos0_entries().next().is_none() || self.needs_screening() {
            return 0;
        }
        let (retained, mut used) = (self.pending_retained_topics(), 0);
        let Some(connection) = &mut self.connection else { return 0 };
        connection.is_held = true;
        self.inbox.retain(|queued| {
            let topic = &queued.message.topic;
            let stays = used >= room || queued.entry.qos.is_acknowledged();
            if stays || retained.contains(topic) || is_blocked(topic) {
                return true;
            }
            let len = publish_len(connection, queued);
            match unsendable(connection, &self.limits, now, queued, len) {
                Some(reason) => self.drops.add_queued(&queued.entry, reason),
                None => {
                    let message = queued.message.clone();
                    out.push(Outgoing::Publish(publish(connection, now, &queued.entry, message)));
                    used += len;
                }
            }
            false
        });
        used
    }
}
