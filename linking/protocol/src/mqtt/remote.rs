//! The capabilities that a remote announces in its CONNACK, and their consequences for the link.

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
    /// The Server Keep Alive, if the remote overrides the requested value.
    pub keepalive_s: Option<u16>,
    /// The Session Expiry Interval, if the remote overrides the requested value.
    pub session_expiry_s: Option<u32>,
}

/// The `session` object in the status of an MQTT link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    pub node: String,
    pub version: String,
    pub loop_prevention: String,
    pub subscriptions: usize,
    pub maximum_qos: u8,
    pub maximum_packet_size: Option<u32>,
    pub retain_available: bool,
    /// The session expiry in effect, in seconds; `None` with MQTT 3.1.1, which does not report it.
    pub session_expiry_s: Option<u64>,
}

impl Remote {
    /// Describes a remote that announces no limits.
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

    /// Returns a reason if the link must not run with this remote, because messages would loop.
    pub fn objection(&self, options: &MqttOptions, topics: &TopicList) -> Option<Reason> {
        let overlap = (self.variant == Variant::Plain).then(|| options.overlap(topics))??;
        Some(Reason::with_detail(ReasonWord::LoopRisk, &overlap))
    }

    /// Returns warnings for the features that the link wants but the remote does not provide.
    pub fn limitations(&self, options: &MqttOptions, syncs_retained: bool) -> Vec<Reason> {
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

    /// Whether the message, as a QoS 1 PUBLISH, fits the remote's maximum packet size (MQTT 5.0
    /// §3.3).
    pub(super) fn fits_packet_size(&self, record: &MessageRecord) -> bool {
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
