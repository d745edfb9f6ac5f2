//! Keeps the messages of a subscription from a backup until its client subscribes again (decision 91).
//!
//! Such a subscription has a reserved identifier, and so has each message that it queues. The journal
//! stores both, so this needs no record of its own. The messages are screened before they are sent, and
//! those that the client has not asked for are parked.

use std::sync::Arc;

use spanmq_topic::{SharedFilter, Subscription};

use super::Session;
use crate::inbox::Queued;
use crate::subscriptions::Subscriptions;
use crate::{JournalOp, Message, SubscriptionIds, SubscriptionOptions};

/// The messages of restored subscriptions that the client has not subscribed to.
#[derive(Debug, Default)]
pub struct Unclaimed {
    /// The sequence numbers of those that wait for a SUBSCRIBE. Pass them to [`Session::park`].
    pub waiting: Vec<u64>,
    /// Those of groups that the session has left. They are no longer queued, and need another member.
    pub left_over: Vec<(Arc<SharedFilter>, Arc<Message>)>,
}

impl Session {
    /// The filters of the subscriptions from a backup that the client has not repeated yet.
    pub fn restored_filters(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions().filter(|(_, it)| it.is_restored()).map(|(filter, _)| filter)
    }

    /// Whether the session has nothing that its client could resume. CONNACK then says that no session is
    /// present, so that the client subscribes.
    #[must_use]
    pub fn is_only_restored(&self) -> bool {
        self.subscription_count() > 0
            && self.subscriptions().all(|(_, it)| it.is_restored())
            && self.window.len() == 0
            && self.inbound.is_empty()
    }

    /// Begins a screening. A message of a restored subscription gets the identifiers of the client's own
    /// matching subscriptions. If it has none, the message waits, or is dropped once no restored one
    /// matches either. A retransmission never waits, because the client has asked for it before.
    pub fn claim_restored(&mut self, ops: &mut Vec<JournalOp>) -> Unclaimed {
        let subscriptions = &self.subscriptions;
        let is_restored = |it: &&mut Queued| it.entry.ids.has_restored();
        for queued in self.window.unsent_mut().filter(is_restored) {
            queued.entry.ids = own_ids(subscriptions, queued).unwrap_or_default();
        }
        let (mut unclaimed, mut unwanted) = (Unclaimed::default(), Vec::new());
        for queued in self.inbox.in_memory_mut().filter(is_restored) {
            if let Some(ids) = own_ids(subscriptions, queued) {
                queued.entry.ids = ids;
            } else if matching(subscriptions, queued).next().is_some() {
                unclaimed.waiting.push(queued.entry.seq);
            } else {
                unwanted.push(queued.clone());
            }
        }
        unwanted.sort_unstable_by_key(|it| it.entry.seq);
        self.inbox
            .retain(|it| unwanted.binary_search_by_key(&it.entry.seq, |it| it.entry.seq).is_err());
        for queued in unwanted {
            if queued.entry.qos.is_acknowledged() {
                self.log(ops, || JournalOp::Dropped { seq: queued.entry.seq });
            }
            match queued.entry.shared.clone() {
                Some(filter) => unclaimed.left_over.push((filter, queued.message)),
                None => self.drops.add_unclaimed(&queued.entry),
            }
        }
        unclaimed
    }
}

/// The identifiers of the matching subscriptions that the client has made. `None` if it has made none.
fn own_ids(subscriptions: &Subscriptions, queued: &Queued) -> Option<SubscriptionIds> {
    let own = matching(subscriptions, queued).filter(|it| !it.is_restored());
    own.map(|it| SubscriptionIds::from(it.id)).reduce(|mut all, ids| {
        all.append(&ids);
        all
    })
}

/// The subscriptions that can deliver a message. One that was queued for a group has only that group's.
fn matching<'a>(
    subscriptions: &'a Subscriptions,
    queued: &'a Queued,
) -> impl Iterator<Item = &'a SubscriptionOptions> {
    let matches = |filter: &Subscription| match (filter, &queued.entry.shared) {
        (Subscription::Plain(filter), None) => filter.matches(&queued.message.topic),
        (Subscription::Shared(filter), Some(group)) => *filter == **group,
        _ => false,
    };
    subscriptions.iter().filter(move |(filter, _)| matches(filter)).map(|(_, options)| options)
}
