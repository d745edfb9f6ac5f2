//! What a remote says about itself in CONNACK, and what follows from it.

use serde::{Deserialize, Serialize};

use super::Variant;
use crate::config::{MqttOptions, TopicList};
use crate::message::MessageRecord;
use crate::reason::{Reason, ReasonWord};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    pub variant: Variant,
    pub session_present: bool,
    pub receive_maximum: Option<u16>,
    pub maximum_packet_size: Option<u32>,
    pub maximum_qos: u8,
    pub retain_available: bool,
    /// Where it overrules what the link asked for.
    pub keepalive_s: Option<u16>,
    /// The same.
    pub session_expiry_s: Option<u32>,
}

/// `session` in the status of an MQTT link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    pub node: String,
    pub version: String,
    pub loop_prevention: String,
    pub subscriptions: usize,
    pub maximum_qos: u8,
    pub maximum_packet_size: Option<u32>,
    pub retain_available: bool,
    /// MQTT 3.1.1 does not tell.
    pub session_expiry_s: Option<u64>,
}

impl Remote {
    /// A remote that names no limits.
    pub fn unlimited(variant: Variant, session_present: bool) -> Self {
        Self {
            variant,
            session_present,
            receive_maximum: None,
            maximum_packet_size: None,
            maximum_qos: 2,
            retain_available: true,
            keepalive_s: None,
            session_expiry_s: None,
        }
    }

    /// Why the link must not run against this remote.
    pub fn objection(&self, options: &MqttOptions, topics: &TopicList) -> Option<Reason> {
        let overlap = (self.variant == Variant::Plain).then(|| options.overlap(topics))??;
        Some(Reason::with_detail(ReasonWord::LoopRisk, &overlap))
    }

    /// What the link has to do without.
    pub fn shortcomings(&self, options: &MqttOptions, syncs_retained: bool) -> Vec<Reason> {
        let found = [
            (self.maximum_qos == 0, ReasonWord::QosDowngraded),
            (!self.retain_available && options.retain, ReasonWord::RetainUnavailable),
            (self.variant == Variant::Plain && syncs_retained, ReasonWord::RetainedSyncLimited),
        ];
        let shortened = self
            .session_expiry_s
            .filter(|s| u64::from(*s) * 1_000 < options.session_expiry.as_ms());
        let shortened =
            shortened.map(|s| Reason::with_detail(ReasonWord::SessionShortened, &format!("{s} s")));
        found
            .into_iter()
            .filter(|(is, _)| *is)
            .map(|(_, word)| word.into())
            .chain(shortened)
            .collect()
    }

    pub(super) fn report(
        &self,
        node: &str,
        options: &MqttOptions,
        subscriptions: usize,
    ) -> SessionReport {
        let (version, loop_prevention) = match self.variant {
            Variant::V5 => ("5.0", "no_local"),
            Variant::Bridge => ("3.1.1", "bridge_bit"),
            Variant::Plain => ("3.1.1", "none"),
        };
        let expiry_s =
            self.session_expiry_s.map_or(options.session_expiry.as_ms() / 1_000, u64::from);
        SessionReport {
            node: node.to_owned(),
            version: version.to_owned(),
            loop_prevention: loop_prevention.to_owned(),
            subscriptions,
            maximum_qos: self.maximum_qos,
            maximum_packet_size: self.maximum_packet_size,
            retain_available: self.retain_available,
            session_expiry_s: (self.variant == Variant::V5).then_some(expiry_s),
        }
    }

    /// Whether the message fits into a PUBLISH at QoS 1 (MQTT 5.0 §3.3).
    pub(super) fn has_room_for(&self, record: &MessageRecord) -> bool {
        let with_length = |bytes: usize| bytes + 1 + (bytes.max(1).ilog2() / 7) as usize;
        let all = &record.properties;
        let texts = [&all.content_type, &all.response_topic].into_iter().flatten();
        let properties = texts.map(|text| 3 + text.len()).sum::<usize>()
            + all.payload_format_indicator.map_or(0, |_| 2)
            + all.message_expiry_interval_s.map_or(0, |_| 5)
            + all.correlation_data.as_ref().map_or(0, |data| 3 + data.len())
            + all
                .user_properties
                .iter()
                .map(|(name, value)| 5 + name.len() + value.len())
                .sum::<usize>();
        let bytes = 1 + with_length(
            4 + record.topic.len() + with_length(properties) + record.payload.len(),
        );
        bytes <= self.maximum_packet_size.unwrap_or(1 << 28) as usize
    }
}
