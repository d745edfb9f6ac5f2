//! The settings of a link with `protocol = mqtt`.

use serde_json::{Value, json};
use spanmq_topic::intersect;

use super::fields::Fields;
use super::protocol::Protocol;
use super::{SiteTopics, Span, TopicList, ValidationError, url};

/// The `send` filters and the `mqtt` section of a link with `protocol = mqtt`.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
pub struct MqttOptions {
    /// Topic filters of the messages to send to the remote. Default: none.
    pub send: TopicList,
    /// The MQTT version to connect with. Default: the newest that the remote accepts.
    pub version: MqttVersion,
    /// With MQTT 3.1.1, try to connect with the bridge bit set in the protocol level. Default:
    /// true.
    pub bridge: bool,
    /// Preserve the retain flag of outgoing messages. Default: true.
    pub retain: bool,
    /// The MQTT Keep Alive interval to request. Default: 30 s.
    pub keepalive: Span,
    /// How long the remote is asked to keep the session (5.0). Default: 30 days.
    pub session_expiry: Span,
    /// Maximum number of subscriptions at the remote. Above it, the link subscribes to the broader
    /// filters in `topics` instead. Default: 100.
    pub max_subscriptions: u32,
    /// URL path for MQTT over WebSocket. Default: none, which disables WebSocket.
    #[debug("{:?}", websocket_path.as_deref().map(url::masked))]
    pub websocket_path: Option<String>,
    /// At a site, send only those `send` topics that the hub has subscribers for. Default: false.
    pub on_demand: bool,
    /// At a site, apply the hub's changes of the site's topics. Default: true.
    pub follow_hub: bool,
    /// At a site, the topics up to which the hub's changes need no approval. Default: any.
    pub ceiling: Option<SiteTopics>,
    /// The topic, below `remote_prefix`, on which the remote retains `1` while the link is
    /// connected, and otherwise `0`. Default: none.
    pub state_topic: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MqttVersion {
    Auto,
    V5,
    V311,
}

/// The MQTT protocol variant of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    V5,
    /// MQTT 3.1.1 with the bridge bit (the top bit of the protocol level), which requests No Local
    /// and Retain As Published.
    Bridge,
    /// Standard MQTT 3.1.1, where a client receives its own messages if it is subscribed to them.
    Plain,
}

impl Default for MqttOptions {
    fn default() -> Self {
        Self {
            send: TopicList::default(),
            version: MqttVersion::Auto,
            bridge: true,
            retain: true,
            keepalive: Span::from_ms(30_000),
            session_expiry: Span::from_ms(30 * 86_400_000),
            max_subscriptions: 100,
            websocket_path: None,
            on_demand: false,
            follow_hub: true,
            ceiling: None,
            state_topic: None,
        }
    }
}

impl MqttOptions {
    /// Returns the MQTT variants to try when connecting, most preferred first.
    pub fn variants(&self) -> Vec<Variant> {
        let is_allowed = |variant: &Variant| match variant {
            Variant::V5 => self.version != MqttVersion::V311,
            Variant::Bridge => self.version != MqttVersion::V5 && self.bridge,
            Variant::Plain => self.version != MqttVersion::V5,
        };
        [Variant::V5, Variant::Bridge, Variant::Plain].into_iter().filter(is_allowed).collect()
    }

    /// Describes a `send` filter and a `topics` filter that overlap, so that a message could loop
    /// back.
    pub fn overlap(&self, topics: &TopicList) -> Option<String> {
        self.send.iter().find_map(|out| {
            let back = topics.iter().find(|back| intersect(back, out).is_some())?;
            Some(format!("{back} of topics overlaps {out} of send"))
        })
    }

    /// Renders the section, except `websocket_path`, which may contain secrets.
    pub(super) fn to_json(&self) -> Value {
        let version = match self.version {
            MqttVersion::Auto => "auto",
            MqttVersion::V5 => "5.0",
            MqttVersion::V311 => "3.1.1",
        };
        let mut out = json!({
            "version": version,
            "bridge": self.bridge,
            "retain": self.retain,
            "keepalive": self.keepalive.as_text(),
            "session_expiry": self.session_expiry.as_text(),
            "max_subscriptions": self.max_subscriptions,
        });
        if let Some(topic) = &self.state_topic {
            out["state_topic"] = json!(topic);
        }
        if !self.follow_hub {
            out["follow_hub"] = json!(false);
        }
        if let Some(ceiling) = &self.ceiling {
            out["ceiling"] = json!(ceiling);
        }
        if self.on_demand {
            out["on_demand"] = json!(true);
        }
        out
    }

    /// Reads the MQTT link settings. Returns `None` for other protocols.
    pub(super) fn read(
        fields: &mut Fields<'_, '_>,
        protocol: Protocol,
        topics: Option<&TopicList>,
    ) -> Option<Self> {
        let mut options = fields.object("mqtt", read_section).unwrap_or_default();
        if protocol != Protocol::Mqtt {
            if options != Self::default() {
                let advice = "Set protocol = mqtt, or remove mqtt.";
                fields.fail("mqtt", ValidationError::advised("requires_protocol_mqtt", advice));
            }
            return None;
        }
        options.send = TopicList::read(fields, "send").unwrap_or_default();
        if options.variants() == [Variant::Plain]
            && let Some(overlap) = topics.and_then(|topics| options.overlap(topics))
        {
            let advice = format!(
                "{overlap}, and plain MQTT 3.1.1 would send those messages back. Use separate topics for the two directions."
            );
            fields.fail("send", ValidationError::advised("loop_risk", &advice));
        }
        Some(options)
    }
}

fn read_section(fields: &mut Fields<'_, '_>) -> MqttOptions {
    use MqttVersion::{Auto, V5, V311};
    let defaults = MqttOptions::default();
    let versions = [("auto", Auto), ("5.0", V5), ("5", V5), ("3.1.1", V311)];
    let websocket_path = fields.text_not_empty("websocket_path");
    let is_path =
        |path: &String| path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic());
    if !websocket_path.as_ref().is_none_or(is_path) {
        let advice = "Use the path of the URL, such as /mqtt, with spaces percent-encoded.";
        fields.fail("websocket_path", ValidationError::advised("invalid_path", advice));
    }
    let state_topic = fields.text_not_empty("state_topic");
    if state_topic.as_ref().is_some_and(|topic| spanmq_topic::check_name(topic).is_err()) {
        let advice = "Use a topic without wildcards, such as link/state.";
        fields.fail("state_topic", ValidationError::advised("invalid_topic", advice));
    }
    MqttOptions {
        state_topic,
        send: defaults.send,
        version: fields.word("version", &versions).unwrap_or(defaults.version),
        bridge: fields.flag("bridge").unwrap_or(defaults.bridge),
        retain: fields.flag("retain").unwrap_or(defaults.retain),
        keepalive: seconds(fields, "keepalive", 1, u16::MAX.into()).unwrap_or(defaults.keepalive),
        session_expiry: seconds(fields, "session_expiry", 0, u32::MAX.into())
            .unwrap_or(defaults.session_expiry),
        max_subscriptions: fields
            .int32("max_subscriptions", 1..=1_000, "1..1000")
            .unwrap_or(defaults.max_subscriptions),
        websocket_path,
        on_demand: fields.flag("on_demand").unwrap_or(defaults.on_demand),
        follow_hub: fields.flag("follow_hub").unwrap_or(defaults.follow_hub),
        ceiling: fields.object("ceiling", SiteTopics::read),
    }
}

fn seconds(fields: &mut Fields<'_, '_>, name: &'static str, least: u64, most: u64) -> Option<Span> {
    let span = fields.span(name)?;
    if span.as_ms() % 1_000 != 0 || !(least..=most).contains(&(span.as_ms() / 1_000)) {
        let advice = format!("Use whole seconds from {least}s to {most}s.");
        fields.fail(name, ValidationError::advised("out_of_range", &advice));
    }
    Some(span)
}
