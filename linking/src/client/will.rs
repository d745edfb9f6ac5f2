//! Adapts the will of a link's `mqtt.state_topic` to the remote's limits.

use spanmq_link_protocol::reason::Reason;
use spanmq_reason_code::ReasonCode;

use super::failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WillFlags {
    pub(super) is_qos_1: bool,
    pub(super) retain: bool,
}

impl WillFlags {
    /// The flags to try next, if the remote has refused the connection for the retain flag or the QoS
    /// of the will (MQTT 5.0 §3.2.2.3.4, §3.2.2.3.5).
    pub(super) fn after(self, refusal: &Reason) -> Option<Self> {
        if self.retain && failure::is_connack(refusal, ReasonCode::RETAIN_NOT_SUPPORTED) {
            Some(Self { retain: false, ..self })
        } else if self.is_qos_1 && failure::is_connack(refusal, ReasonCode::QOS_NOT_SUPPORTED) {
            Some(Self { is_qos_1: false, ..self })
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn will_drops_each_feature_that_the_remote_refuses_once() {
        let will = |is_qos_1, retain| WillFlags { is_qos_1, retain };
        let refusal = |code| failure::connack(ReasonCode::new(code), Some("not supported"));
        assert_eq!(will(true, true).after(&refusal(0x9A)), Some(will(true, false)));
        assert_eq!(will(true, true).after(&refusal(0x9B)), Some(will(false, true)));
        assert_eq!(will(true, true).after(&refusal(0x80)), None);
        assert_eq!(will(true, false).after(&refusal(0x9A)), None);
        assert_eq!(will(false, true).after(&refusal(0x9B)), None);
    }
}
