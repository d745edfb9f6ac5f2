//! Model of a subscribing client. It keeps its QoS 2 packet IDs across reconnects, as MQTT
//! requires.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use spanmq_reason_code::ReasonCode;

use crate::{Outgoing, OutgoingPublish, QoS};

/// The client's acknowledgement of a PUBLISH or PUBREL from the server.
#[derive(Debug, Clone, Copy)]
pub(super) enum Ack {
    Puback(u16),
    Pubrec(u16, ReasonCode),
    Pubcomp(u16),
}

#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// Packets sent by the server that the client has not read yet. Lost on a disconnect.
    pub(super) packets: VecDeque<Outgoing>,
    /// Acknowledgements sent by the client that the server has not read yet. Lost on a disconnect.
    pub(super) acks: Vec<Ack>,
    /// The packet IDs of QoS 2 messages that the client has received, until their PUBREL arrives.
    qos2_ids: BTreeSet<u16>,
    /// How often each message was received, by message number.
    pub(super) received: BTreeMap<u32, u32>,
    /// Numbers of the QoS 2 messages that the client refused. It also refuses their
    /// retransmissions.
    pub(super) refused: BTreeSet<u32>,
    /// Whether order is checked for each topic by itself, because parked messages are overtaken.
    pub(super) orders_by_topic: bool,
    /// The number of the last new message, by topic and by whether it is acknowledged.
    last: BTreeMap<(String, bool), u32>,
    /// Open flows as observed on the wire: packet ID → message number.
    open: BTreeMap<u16, u32>,
    /// Packet IDs of this connection's unfinished flows, which count against the Receive Maximum.
    pub(super) counted: BTreeSet<u16>,
}

impl Receiver {
    pub(super) fn cut(&mut self) {
        self.packets.clear();
        self.acks.clear();
        self.counted.clear();
    }

    /// Checks the packet ID and the Receive Maximum at the moment that the server writes a packet.
    pub(super) fn sniff(&mut self, packet: &Outgoing, receive_max: usize) {
        let Outgoing::Publish(publish) = packet else { return };
        let Some(packet_id) = publish.packet_id else {
            assert_eq!(publish.qos, QoS::AtMostOnce);
            return;
        };
        assert_ne!(packet_id, 0);
        let number = number_of(publish);
        let before = self.open.insert(packet_id, number);
        let expected = publish.dup.then_some(number);
        assert!(before.is_none() || before == expected, "packet id {packet_id} is used twice");
        assert!(self.counted.insert(packet_id), "repeated on one connection");
        assert!(self.counted.len() <= receive_max, "above the client's receive maximum");
    }

    /// Reads the next packet and answers it.
    pub(super) fn read(&mut self, refuse: bool) {
        match self.packets.pop_front() {
            Some(Outgoing::Publish(publish)) => self.on_publish(&publish, refuse),
            Some(Outgoing::Pubrel { packet_id }) => self.on_pubrel(packet_id),
            None => {}
        }
    }

    pub(super) fn on_pubrel(&mut self, packet_id: u16) {
        self.qos2_ids.remove(&packet_id);
        self.acks.push(Ack::Pubcomp(packet_id));
    }

    fn on_publish(&mut self, publish: &OutgoingPublish, refuse: bool) {
        let number = number_of(publish);
        match (publish.qos, publish.packet_id) {
            (QoS::AtLeastOnce, Some(packet_id)) => {
                self.receive(publish, true);
                self.acks.push(Ack::Puback(packet_id));
            }
            (QoS::ExactlyOnce, Some(packet_id))
                if refuse && !publish.dup || self.refused.contains(&number) =>
            {
                self.refused.insert(number);
                self.acks.push(Ack::Pubrec(packet_id, ReasonCode::UNSPECIFIED_ERROR));
            }
            (QoS::ExactlyOnce, Some(packet_id)) => {
                if self.qos2_ids.insert(packet_id) {
                    let times = self.receive(publish, true);
                    assert_eq!(times, 1, "QoS 2 message {number} came twice");
                }
                self.acks.push(Ack::Pubrec(packet_id, ReasonCode::SUCCESS));
            }
            _ => {
                self.receive(publish, false);
            }
        }
    }

    fn receive(&mut self, publish: &OutgoingPublish, acked: bool) -> u32 {
        let number = number_of(publish);
        let times = self.received.entry(number).or_default();
        *times += 1;
        if *times == 1 {
            let topic = if self.orders_by_topic { publish.message.topic.as_str() } else { "" };
            let last = self.last.insert((topic.to_owned(), acked), number);
            assert!(last.is_none_or(|last| last < number), "{number} came after {last:?}");
        }
        *times
    }

    /// Records that the server has completed the flow with this packet ID.
    pub(super) fn ended(&mut self, packet_id: u16) {
        self.open.remove(&packet_id);
        self.counted.remove(&packet_id);
    }

    /// Returns a packet ID that no open flow uses.
    pub(super) fn unused_id(&self, hint: u8) -> u16 {
        let from = u16::from(hint) + 1;
        (from..=u16::MAX).find(|id| !self.open.contains_key(id)).unwrap_or(0)
    }
}

/// Returns the message number that the simulation wrote into the payload.
fn number_of(publish: &OutgoingPublish) -> u32 {
    let (number, _) = publish.message.payload.split_first_chunk().expect("a numbered payload");
    u32::from_be_bytes(*number)
}
