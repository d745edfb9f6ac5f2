//! Serves the retained sync of other SpanMQ clusters (decision 49): digest queries, and the initial
//! values of new sites. The worker checks access; the port `LinkIn` does the rest.

use std::num::NonZeroU16;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Message, SubscriptionOptions};
use spanmq_state::Epoch;
use spanmq_topic::Subscription;

use super::Worker;
use super::mail::{Mail, SlotKey};
use super::source::Source;
use super::subscribe::{Requester, SUBACKS_PENDING_MAX};
use super::ticket::Owner;
use crate::codec::{PublishOut, Subscribe, Version};
use crate::ports::{DigestQuery, Outcome};

const ANSWER_TOPIC: &str = "$LINK/digest";
/// An upper bound for the size of an answer's PUBLISH without its payload.
const ANSWER_HEAD_BYTES: usize = 32;
const INITIAL_PROPERTY: &str = "spanmq-initial";
/// Only sites can log in with a client ID that begins like this.
const SITE_PREFIX: &str = "spanmq-site:";

/// Whether a site has marked the message as a retained value that predates its link.
#[inline]
pub(super) fn is_initial(message: &Message) -> bool {
    let user = &message.properties.user;
    !user.is_empty()
        && message.from.starts_with(SITE_PREFIX)
        && user.iter().any(|(name, _)| &**name == INITIAL_PROPERTY)
}

impl Worker {
    /// Publishes a site's initial value if this cluster lacks it, and otherwise only acknowledges it.
    #[cold]
    pub(super) fn publish_initial(
        &mut self,
        message: &Message,
        epoch: Epoch,
        source: &Source,
        owner: Option<Owner>,
    ) {
        if message.retain && self.shared.ports.link_in.wants_initial(message) {
            let mut message = message.clone();
            message.properties.user.retain(|(name, _)| &**name != INITIAL_PROPERTY);
            return self.publish(&Arc::new(message), epoch, source, owner);
        }
        self.shared.metrics.publishes_unmatched.inc();
        if let Some(owner) = owner {
            let ticket = self.tickets.open(owner);
            self.release(ticket, Outcome::NoSubscribers);
        }
    }

    /// Answers a SUBSCRIBE that carries a digest query. It is authorized like any other, but adds
    /// no subscription.
    pub(super) fn on_digest_query(&mut self, key: SlotKey, connection: u64, packet: &Subscribe) {
        let (id, text) = (packet.id, packet.digest_query.clone().unwrap_or_default());
        let query = match &packet.filters[..] {
            [filter] => self.digest_query(key, id, filter, text),
            _ => Err(ReasonCode::UNSPECIFIED_ERROR),
        };
        let answer = match query {
            Ok(query) => self.shared.ports.link_in.digest(query),
            Err(code) => {
                let codes = vec![code; packet.filters.len()];
                return self.write(key, |encoder, out| encoder.suback(id, &codes, out));
            }
        };
        let Some(conn) = self.conn(key, connection) else { return };
        // Leave the connection's next SUBSCRIBE unread, so that it has only one query at a time.
        conn.subacks_pending += SUBACKS_PENDING_MAX;
        let mailbox = self.mailbox().clone();
        tokio::task::spawn_local(async move {
            let answer = answer.await;
            mailbox.send(Mail::Task(Box::new(move |worker| {
                let Some(conn) = worker.conn(key, connection) else { return };
                conn.subacks_pending -= SUBACKS_PENDING_MAX;
                conn.resume_reading();
                worker.guarded(key, |worker| worker.send_digest(key, id, answer));
            })));
        });
    }

    fn digest_query(
        &mut self,
        key: SlotKey,
        id: NonZeroU16,
        (filter, options): &(String, SubscriptionOptions),
        text: String,
    ) -> Result<DigestQuery, ReasonCode> {
        let qos = options.qos.min(self.shared.config.rules.qos_max);
        let options = SubscriptionOptions { qos, ..*options };
        // Without a retainer, or in a shared subscription, a client gets no retained messages.
        let filter = match self.check_filter(key, filter, options, &Requester::Client(id))? {
            Subscription::Plain(filter) if self.shared.config.rules.retainer.keeps => filter,
            _ => return Err(ReasonCode::UNSPECIFIED_ERROR),
        };
        let client = self.homes.slot(key).ok_or(ReasonCode::UNSPECIFIED_ERROR)?.client.clone();
        let rules = self.shared.ports.authorize.clone();
        let name = move |topic: &str| {
            let name = topic.strip_prefix(client.mountpoint()).filter(|it| !it.is_empty())?;
            rules.may_receive(&client, qos, topic).then(|| name.into())
        };
        Ok(DigestQuery { filter, text, name: Box::new(name) })
    }

    fn send_digest(&mut self, key: SlotKey, id: NonZeroU16, answer: Option<Vec<u8>>) {
        self.write(key, |encoder, out| {
            let bytes_max = encoder.packet_max.map_or(usize::MAX, |max| max as usize);
            let Some(payload) = answer.filter(|it| it.len() + ANSWER_HEAD_BYTES <= bytes_max)
            else {
                return encoder.suback(id, &[ReasonCode::UNSPECIFIED_ERROR], out);
            };
            let publish = PublishOut {
                dup: false,
                retain: false,
                qos: 0,
                topic: ANSWER_TOPIC,
                packet_id: None,
                properties: &[],
                payload: &payload,
            };
            publish.write_head(Version::V5, out);
            out.extend_from_slice(&payload);
            encoder.suback(id, &[ReasonCode::GRANTED_QOS_0], out);
        });
    }
}
