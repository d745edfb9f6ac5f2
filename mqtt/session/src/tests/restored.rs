//! Subscriptions from a backup queue messages, which wait until the client subscribes again.

use std::sync::Arc;

use spanmq_topic::Subscription;

use super::rig::{QOS1, Rig, filter, message, topic, v5};
use crate::{
    DropReason, Limits, MatchedOptions, Message, RetainHandling, Session, SessionExpiry,
    SubscriptionOptions,
};

fn options(id: Option<u32>) -> SubscriptionOptions {
    SubscriptionOptions { qos: QOS1, id, ..SubscriptionOptions::default() }
}

impl Rig {
    /// An offline session with these restored subscriptions.
    fn restored(filters: &[&str]) -> Self {
        let mut rig = Self::new(Limits::default(), &v5(SessionExpiry::Never));
        filters.iter().for_each(|text| rig.subscribe(text, options(None).restored()));
        rig.disconnect();
        rig
    }

    /// Delivers a message for the subscription `text`, whose filter is the topic.
    fn arrive(&mut self, number: u8, text: &str) {
        let filter = filter(text);
        let mut matched: MatchedOptions =
            self.session.subscription(&filter).unwrap().matched(false).unwrap();
        if let Subscription::Shared(shared) = &filter {
            matched = matched.for_shared(Arc::new(shared.clone()));
        }
        let topic = topic(filter.filter().as_str());
        self.deliver_with(Message { topic, ..message(number, QOS1) }, &matched);
    }

    fn come_back(&mut self) {
        self.reconnect();
        self.session.doubt_queue();
    }

    fn claim(&mut self, text: &str, id: Option<u32>) {
        self.subscribe(text, options(id));
        self.session.doubt_queue();
    }

    /// Screens the queue as a worker does, and returns the numbers and identifiers of what is sent.
    fn sent(&mut self) -> Vec<(u8, Vec<u32>)> {
        if self.session.needs_screening() {
            let waiting = self.session.claim_restored(&mut self.ops).waiting;
            self.session.park(waiting, &mut self.ops);
        }
        let short = |packet| match packet {
            crate::Outgoing::Publish(it) => {
                (it.message.payload[0], it.subscription_ids.as_slice().to_vec())
            }
            other => panic!("{other:?}"),
        };
        self.pump().into_iter().map(short).collect()
    }
}

#[test]
fn each_filter_releases_its_messages_in_order_with_its_new_identifier() {
    let mut rig = Rig::restored(&["a", "b"]);
    [(0, "a"), (1, "b")].into_iter().for_each(|(number, text)| rig.arrive(number, text));
    rig.come_back();
    assert_eq!(rig.sent(), []);
    [(2, "b"), (3, "a")].into_iter().for_each(|(number, text)| rig.arrive(number, text));
    assert_eq!(rig.sent(), []);
    rig.claim("a", Some(7));
    assert_eq!(rig.sent(), [(0, vec![7]), (3, vec![7])]);
    [(4, "b"), (5, "a")].into_iter().for_each(|(number, text)| rig.arrive(number, text));
    assert_eq!(rig.sent(), [(5, vec![7])]);
    rig.claim("#", None);
    assert_eq!(rig.sent(), [(1, vec![]), (2, vec![]), (4, vec![])]);
}

#[test]
fn new_message_waits_although_the_queue_was_empty_at_the_return() {
    let mut rig = Rig::restored(&["a"]);
    rig.come_back();
    rig.arrive(0, "a");
    assert_eq!(rig.pumped(), [], "nothing passes before a screening");
    assert_eq!((rig.sent(), rig.session.parked_messages()), (vec![], 1));
}

#[test]
fn session_is_absent_until_its_client_subscribes_and_gets_retained_messages_then() {
    let mut rig = Rig::restored(&["a", "b"]);
    rig.come_back();
    rig.come_back();
    assert!(rig.session.is_only_restored());
    let if_new =
        SubscriptionOptions { retain_handling: RetainHandling::SendIfNew, ..options(None) };
    assert!(rig.session.subscribe(filter("a"), if_new, &mut rig.ops).unwrap().wants_retained);
    assert!(!rig.session.is_only_restored() && !Rig::persistent().session.is_only_restored());
}

#[test]
fn journal_keeps_what_waits_and_a_retransmission_has_the_clients_identifier() {
    let mut rig = Rig::restored(&["a", "b"]);
    [(0, "a"), (1, "b")].into_iter().for_each(|(number, text)| rig.arrive(number, text));
    rig.come_back();
    rig.claim("a", Some(7));
    assert_eq!(rig.sent(), [(0, vec![7])]);
    let messages = Vec::from_iter(rig.session.messages());
    let find = |id| messages.iter().find(|it| it.id == id).cloned();
    let limits = Arc::new(Limits::default());
    rig.session = Session::replay("client".into(), limits, rig.ops.clone(), find).unwrap();
    rig.come_back();
    assert_eq!((rig.sent(), rig.session.parked_messages()), (vec![(0, vec![7])], 1));
}

#[test]
fn messages_of_a_removed_filter_are_dropped_or_left_to_its_group() {
    let mut rig = Rig::restored(&["a", "$share/g/b"]);
    [(0, "a"), (1, "$share/g/b")].into_iter().for_each(|(number, text)| rig.arrive(number, text));
    rig.come_back();
    rig.claim("b", None);
    assert_eq!(rig.sent(), [], "a plain subscription does not take the messages of a group");
    ["a", "$share/g/b"]
        .into_iter()
        .for_each(|it| _ = rig.session.unsubscribe(&filter(it), &mut rig.ops));
    rig.session.doubt_queue();
    let unclaimed = rig.session.claim_restored(&mut rig.ops);
    assert_eq!((unclaimed.waiting.len(), unclaimed.left_over.len()), (0, 1));
    assert_eq!((rig.dropped(DropReason::Expired), rig.session.inbox_messages()), (1, 0));
}
