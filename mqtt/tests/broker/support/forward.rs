//! Builders for test messages that appear to come from another node.

use spanmq_mqtt::ports::{Forward, PeerMessage};
use spanmq_session::codec::BurstRest;
use spanmq_session::{Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS};

/// A message from another node to topic `t`, with `number` as its payload.
pub fn forward(number: u16, lane: u64) -> PeerMessage {
    PeerMessage::plain(&numbered(number), lane).unwrap()
}

pub fn numbered(number: u16) -> Message {
    Message {
        id: MessageId([number as u8; 16]),
        topic: "t".parse().unwrap(),
        payload: number.to_be_bytes().to_vec().into(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Properties::default().into(),
        from: "far".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: 0,
        received: spanmq_clock::Instant::now(),
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    }
}

/// Splits a forwarded burst into one `Forward` per message.
pub fn singles(mut first: Forward) -> Vec<Forward> {
    let rest = BurstRest::from(std::mem::take(&mut first.rest));
    let later = rest.messages(&first.message);
    let later = later.map(|message| Forward { message: message.unwrap().into(), ..first.clone() });
    [first.clone()].into_iter().chain(later).collect()
}
