//! The MQTT features that clients may use on this broker (`mqtt.*`, `retainer.*`).

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Properties, QoS};
use spanmq_topic::{Charset, Subscription};

/// Rules for all clients of a node. They are advertised to 5.0 clients in CONNACK.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientRules {
    /// Highest QoS of a PUBLISH or will; subscriptions are granted at most this (MQTT 5.0
    /// §3.2.2.3.4). Default: 2.
    pub qos_max: QoS,
    /// Whether messages and wills may be retained (§3.2.2.3.5). Default: yes.
    pub retain: bool,
    /// Whether filters may hold wildcards (§3.2.2.3.11). Default: yes.
    pub wildcards: bool,
    /// Whether shared subscriptions are accepted (§3.2.2.3.13). Default: yes.
    pub shared: bool,
    /// Maximum length of a client ID in bytes. Default: 65,535.
    pub client_id_bytes_max: usize,
    /// The characters allowed in topic names and message properties. Default: no control
    /// characters.
    pub charset: Charset,
    /// A client is disconnected after this many keep-alive periods of silence [MQTT-3.1.2-22].
    /// Default: 1.5.
    pub keep_alive_factor: f64,
    /// Session expiry in seconds for 3.1.1 clients without clean session. Default: 2 h.
    pub session_expiry_v3_s: u32,
    /// Whether a 3.1.1 client receives its own messages. Default: yes, as only 5.0 has an option
    /// against it, No Local [MQTT-3.8.3-3].
    pub echo_v3: bool,
    /// Expiry in seconds for messages whose publisher set none. `None`: they never expire.
    pub message_expiry_s: Option<u32>,
    /// The Response Information for clients that request it (§3.2.2.3.15). Default: none.
    pub response_information: Option<Arc<str>>,
    /// Rules for retained messages.
    pub retainer: RetainerRules,
}

/// How retained messages are stored and delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainerRules {
    /// Whether retained messages are stored and sent to new subscribers. Default: yes.
    pub keeps: bool,
    /// Expiry in seconds for retained messages whose publisher set none. `None`: they never expire.
    pub expiry_s: Option<u32>,
    /// Whether the empty message that deletes a retained one is hidden from subscribers.
    /// Default: no.
    pub hides_clearing: bool,
}

impl Default for ClientRules {
    fn default() -> Self {
        Self {
            qos_max: QoS::ExactlyOnce,
            retain: true,
            wildcards: true,
            shared: true,
            client_id_bytes_max: usize::from(u16::MAX),
            charset: Charset::Strict,
            keep_alive_factor: 1.5,
            session_expiry_v3_s: spanmq_session::DEFAULT_LIFETIME_S,
            echo_v3: true,
            message_expiry_s: None,
            response_information: None,
            retainer: RetainerRules { keeps: true, expiry_s: None, hides_clearing: false },
        }
    }
}

impl ClientRules {
    pub(crate) fn check_client_id(&self, id: &str) -> Result<(), ReasonCode> {
        if id.len() > self.client_id_bytes_max {
            Err(ReasonCode::CLIENT_IDENTIFIER_NOT_VALID)
        } else {
            Ok(())
        }
    }

    /// Checks QoS and retain flag of a PUBLISH, or of the will of a CONNECT [MQTT-3.2.2-12].
    pub(crate) fn check_message(&self, qos: QoS, retain: bool) -> Result<(), ReasonCode> {
        if qos > self.qos_max {
            Err(ReasonCode::QOS_NOT_SUPPORTED)
        } else if retain && !self.retain {
            Err(ReasonCode::RETAIN_NOT_SUPPORTED)
        } else {
            Ok(())
        }
    }

    /// Checks one filter of a SUBSCRIBE. An error is the SUBACK code for this filter and does not
    /// close the connection, because the other filters may be valid.
    pub(crate) fn check_filter(&self, subscription: &Subscription) -> Result<(), ReasonCode> {
        if !self.shared && matches!(subscription, Subscription::Shared(_)) {
            Err(ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED)
        } else if !self.wildcards && subscription.filter().contains(['+', '#']) {
            Err(ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED)
        } else {
            Ok(())
        }
    }

    pub(crate) fn apply_default_expiry(&self, properties: &mut Properties) {
        if properties.message_expiry.is_none() {
            properties.message_expiry = self.message_expiry_s;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_features_are_refused_with_their_specific_reason_code() {
        let rules = ClientRules {
            qos_max: QoS::AtLeastOnce,
            retain: false,
            wildcards: false,
            shared: false,
            client_id_bytes_max: 23,
            ..ClientRules::default()
        };
        assert_eq!(rules.check_message(QoS::AtLeastOnce, false), Ok(()));
        assert_eq!(rules.check_message(QoS::ExactlyOnce, false), Err(0x9B.into()));
        assert_eq!(rules.check_message(QoS::AtMostOnce, true), Err(0x9A.into()));
        let filter = |text: &str| rules.check_filter(&text.parse().unwrap());
        assert_eq!(filter("a/b"), Ok(()));
        assert_eq!(filter("a/+"), Err(0xA2.into()));
        assert_eq!(filter("#"), Err(0xA2.into()));
        assert_eq!(filter("$share/g/a"), Err(0x9E.into()));
        assert_eq!(rules.check_client_id(&"x".repeat(23)), Ok(()));
        assert_eq!(rules.check_client_id(&"x".repeat(24)), Err(0x85.into()));
    }

    #[test]
    fn default_expiry_applies_only_to_messages_without_one() {
        let rules = ClientRules { message_expiry_s: Some(60), ..ClientRules::default() };
        let life = |own| {
            let mut properties = Properties { message_expiry: own, ..Properties::default() };
            rules.apply_default_expiry(&mut properties);
            properties.message_expiry
        };
        assert_eq!((life(None), life(Some(5)), life(Some(600))), (Some(60), Some(5), Some(600)));
    }
}
