//! A node of the remote cluster, with the same steps as `linking/src/inbound.rs`.

use std::collections::BTreeSet;

use bytes::Bytes;
use spanmq_link_protocol::binding::InboundRule;
use spanmq_link_protocol::config::TopicList;
use spanmq_link_protocol::dedup::DedupWindow;
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::inbound::{DropCause, Dropped, InboundLink, decide};
use spanmq_link_protocol::message::{MessageProperties, MessageRecord, Publisher, Qos, Sender};
use spanmq_link_protocol::term::DecodeLimits;

pub(super) struct Remote {
    /// The number of restarts so far.
    pub(super) run: u64,
    topics: TopicList,
    seen: DedupWindow,
    stored: BTreeSet<u64>,
}

impl Remote {
    pub(super) fn new(run: u64) -> Self {
        let topics = TopicList::new(&["t/#".to_owned()]).expect("a topic filter");
        Self { run, topics, seen: DedupWindow::default(), stored: BTreeSet::new() }
    }

    /// Whether the node delivers a message, instead of dropping it as a duplicate.
    pub(super) fn delivers(&self, item: &Item) -> Result<bool, String> {
        let link = InboundLink {
            enabled: true,
            remote_prefix: "",
            topics: &self.topics,
            rule: &InboundRule::default(),
            holder: None,
        };
        let decoded = MessageRecord::decode(item.payload.clone(), DecodeLimits::default());
        match decide(link, decoded, Some(&self.seen)) {
            Ok(_) if self.stored.contains(&item.seq) => {
                Err(format!("message {} was delivered twice to one node", item.seq))
            }
            Ok(_) => Ok(true),
            Err(Dropped { why: DropCause::Duplicate, .. }) => Ok(false),
            Err(Dropped { why, .. }) => Err(format!("message {} was dropped: {why:?}", item.seq)),
        }
    }

    /// Completes a delivery. The node recognises duplicates only from now on (W-44).
    pub(super) fn store(&mut self, seq: u64) {
        self.seen.record(id(seq));
        self.stored.insert(seq);
    }
}

fn id(seq: u64) -> [u8; 16] {
    u128::from(seq).to_be_bytes()
}

/// Encodes the message with the number `seq`.
pub(super) fn message(seq: u64) -> Bytes {
    let record = MessageRecord {
        id: id(seq),
        qos: Qos::AtLeastOnce,
        from: Sender::Client("p".into()),
        retain: false,
        dup: false,
        topic: "t/1".into(),
        payload: seq.to_be_bytes().to_vec().into(),
        timestamp_ms: 0,
        publisher: Publisher::default(),
        properties: MessageProperties::default(),
    };
    record.encode(true)
}
