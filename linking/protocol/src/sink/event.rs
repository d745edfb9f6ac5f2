//! Renders a message or a client event into a sink's templates.

use std::borrow::Cow;
use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use data_encoding::HEXUPPER;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::delivery::Refusal;
use crate::config::{Body, HttpOptions};
use crate::crossing::VIA;
use crate::message::{MessageProperties, MessageRecord};
use crate::reason::ReasonWord;
use crate::template::{Field, Part, Template};
use crate::topics::{CLIENT_CONNECTED, CLIENT_DISCONNECTED};

const PUBLISH: &str = "message.publish";
/// The usual size of a message's JSON without its payload, rounded up.
pub(super) const JSON_OVERHEAD_BYTES: usize = 512;

/// A buffered message or client event, with the name of the node that sends it.
#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    pub record: &'a MessageRecord,
    pub node: &'a str,
}

impl<'a> Event<'a> {
    pub fn name(self) -> &'static str {
        match &*self.record.topic {
            CLIENT_CONNECTED => "client.connected",
            CLIENT_DISCONNECTED => "client.disconnected",
            _ => PUBLISH,
        }
    }

    /// The message ID in hex. It is the same in every attempt and on every node.
    pub fn id(self) -> String {
        HEXUPPER.encode(&self.record.id)
    }

    /// Hashes the parts of an HTTP request that may select another resource at the receiver.
    pub fn resource(self, http: &HttpOptions) -> u64 {
        let mut text = String::new();
        for template in std::iter::once(&http.target).chain(http.headers.iter().map(|it| &it.1)) {
            for part in template.parts() {
                if let Part::Field { field, .. } = part
                    && matches!(field, Field::Topic | Field::Level(_) | Field::Event)
                {
                    text += &self.text(*field);
                }
            }
        }
        spanmq_queue::lane_of(&text)
    }

    fn username(self) -> &'a str {
        self.record.publisher.username.as_deref().unwrap_or("undefined")
    }

    fn peerhost(self) -> Option<IpAddr> {
        self.record.publisher.address.map(|address| address.ip().to_canonical())
    }

    /// The publisher's user properties, without the one that links add for loop detection.
    pub(super) fn user_properties(self) -> impl Iterator<Item = &'a (String, String)> {
        self.record.properties.user_properties.iter().filter(|(name, _)| name != VIA)
    }

    /// Returns the value of a field that [`Template::line`] allows, as text.
    fn text(self, field: Field) -> Cow<'a, str> {
        let record = self.record;
        match field {
            Field::ClientId => record.from.as_str().into(),
            Field::Username => self.username().into(),
            Field::Topic => (*record.topic).into(),
            Field::Level(level) => record.topic.split('/').nth(level).unwrap_or_default().into(),
            Field::Qos => record.qos.as_u8().to_string().into(),
            Field::PeerHost => self.peerhost().map(|ip| ip.to_string()).unwrap_or_default().into(),
            Field::Timestamp => record.timestamp_ms.to_string().into(),
            Field::Id => self.id().into(),
            Field::Event => self.name().into(),
            Field::Node => self.node.into(),
            Field::Payload | Field::All => "".into(),
        }
    }

    /// Renders a single-line template. `escape` appends each value, escaped as its context
    /// requires.
    pub(super) fn line(self, template: &Template, escape: impl FnMut(&str, &mut String)) -> String {
        let mut out = String::new();
        self.append_line(template, escape, &mut out);
        out
    }

    pub(super) fn append_line(
        self,
        template: &Template,
        mut escape: impl FnMut(&str, &mut String),
        out: &mut String,
    ) {
        for part in template.parts() {
            match part {
                Part::Text(text) => out.push_str(text),
                Part::Field { field, .. } => escape(&self.text(*field), out),
            }
        }
    }

    /// Whether `body` consists of just the published payload, rather than JSON.
    pub(super) fn is_raw_in(self, body: &Body) -> bool {
        body.template.is_raw() && self.name() == PUBLISH
    }

    /// # Errors
    /// As [`Self::append_body`].
    pub(super) fn body(self, body: &Body) -> Result<Bytes, Refusal> {
        if self.is_raw_in(body) && !body.is_base64 {
            return Ok(self.record.payload.clone());
        }
        let mut out = Vec::with_capacity(self.record.payload.len() + JSON_OVERHEAD_BYTES);
        self.append_body(body, &mut out).map(|()| out.into())
    }

    /// # Errors
    /// The payload is not UTF-8, but the template embeds it in JSON as text. A part of the body may
    /// have been appended.
    pub(super) fn append_body(self, body: &Body, out: &mut Vec<u8>) -> Result<(), Refusal> {
        if self.is_raw_in(body) {
            match body.is_base64 {
                true => out.extend(BASE64_STANDARD.encode(&self.record.payload).as_bytes()),
                false => out.extend_from_slice(&self.record.payload),
            }
            return Ok(());
        }
        for part in body.template.parts() {
            match part {
                Part::Text(text) => out.extend(text.as_bytes()),
                Part::Field { field, is_quoted: false } => self.write_value(*field, body, out)?,
                Part::Field { field, is_quoted: true } => {
                    let quoted = json!(self.inner_text(*field, body)?).to_string();
                    out.extend(
                        quoted
                            .strip_prefix('"')
                            .and_then(|it| it.strip_suffix('"'))
                            .unwrap_or_default()
                            .bytes(),
                    );
                }
            }
        }
        Ok(())
    }

    fn inner_text(self, field: Field, body: &Body) -> Result<Cow<'a, str>, Refusal> {
        let payload = &self.record.payload;
        match field {
            Field::Payload if self.name() == PUBLISH && body.is_base64 => {
                Ok(BASE64_STANDARD.encode(payload).into())
            }
            Field::Payload if self.name() == PUBLISH => {
                str::from_utf8(payload).map(Cow::from).map_err(|_| {
                    let detail = "the payload is not UTF-8; set payload_encoding = base64";
                    Refusal::new(ReasonWord::MessageUnsendable, detail)
                })
            }
            Field::Payload | Field::All => {
                let mut all = Vec::new();
                self.write_all(body.is_base64, &mut all);
                Ok(String::from_utf8_lossy(&all).into_owned().into())
            }
            field => Ok(self.text(field)),
        }
    }

    /// Writes a field as one JSON value. A JSON payload is embedded as is; any other becomes a
    /// string.
    fn write_value(self, field: Field, body: &Body, out: &mut Vec<u8>) -> Result<(), Refusal> {
        if field == Field::All || (field == Field::Payload && self.name() != PUBLISH) {
            self.write_all(body.is_base64, out);
            return Ok(());
        }
        let text = self.inner_text(field, body)?;
        let is_json = match field {
            Field::Payload => {
                !body.is_base64 && serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok()
            }
            field => matches!(field, Field::Qos | Field::Timestamp),
        };
        if is_json {
            out.extend(text.as_bytes())
        } else {
            write_text(out, &text)
        }
        Ok(())
    }

    /// Writes the JSON object with all fields. A payload that is not UTF-8 is base64-encoded and
    /// marked with `payload_encoding`.
    fn write_all(self, is_base64: bool, out: &mut Vec<u8>) {
        let record = self.record;
        if self.name() != PUBLISH {
            let mut all = json!({ "event": self.name(), "id": self.id() });
            crate::config::merge(
                &mut all,
                &serde_json::from_slice(&record.payload).unwrap_or(json!({})),
            );
            if record.publisher.address.is_none() {
                // Set `peername` to null, because the link hides client addresses
                // (`share_client_address = false`).
                crate::config::merge(&mut all, &json!({ "peername": null }));
            }
            return write(out, &all);
        }
        self.write_publish(is_base64, out);
    }

    /// Writes a message with EMQX's field names. A derived `Serialize` would take most of a sink's CPU
    /// time, because it escapes every name and text byte by byte.
    fn write_publish(self, is_base64: bool, out: &mut Vec<u8>) {
        fn after<'b>(out: &'b mut Vec<u8>, literal: &str) -> &'b mut Vec<u8> {
            out.extend_from_slice(literal.as_bytes());
            out
        }
        let (record, mut id) = (self.record, [0; 32]);
        HEXUPPER.encode_mut(&record.id, &mut id);
        after(out, r#"{"event":"message.publish","id":""#).extend_from_slice(&id);
        write(after(out, r#"","timestamp":"#), &record.timestamp_ms);
        write_text(after(out, r#","node":"#), self.node);
        write_text(after(out, r#","clientid":"#), record.from.as_str());
        write_text(after(out, r#","username":"#), self.username());
        write(after(out, r#","peerhost":"#), &self.peerhost());
        write_text(after(out, r#","topic":"#), &record.topic);
        match str::from_utf8(&record.payload).ok().filter(|_| !is_base64) {
            Some(text) => write_text(after(out, r#","payload":"#), text),
            None => {
                write_text(after(out, r#","payload":"#), &BASE64_STANDARD.encode(&record.payload));
                after(out, r#","payload_encoding":"base64""#);
            }
        }
        write(after(out, r#","qos":"#), &record.qos.as_u8());
        write(after(out, r#","flags":{"retain":"#), &record.retain);
        write(after(out, r#","dup":"#), &record.dup);
        if record.properties == MessageProperties::default() {
            after(out, r#"},"pub_props":{"User-Property":{}}"#);
        } else {
            write(after(out, r#"},"pub_props":"#), &self.properties());
        }
        write(after(out, r#","publish_received_at":"#), &record.timestamp_ms);
        after(out, "}");
    }

    fn properties(self) -> Map<String, Value> {
        let properties = &self.record.properties;
        let by_name: Map<_, _> =
            self.user_properties().map(|(name, value)| (name.clone(), json!(value))).collect();
        let pairs =
            self.user_properties().map(|(name, value)| json!({ "key": name, "value": value }));
        let pairs = (!by_name.is_empty()).then(|| pairs.collect());
        let correlation = properties.correlation_data.as_deref();
        let binary = correlation.filter(|data| str::from_utf8(data).is_err());
        let all = [
            ("User-Property", Some(by_name.into())),
            ("User-Property-Pairs", pairs),
            ("Content-Type", properties.content_type.as_deref().map(Value::from)),
            ("Response-Topic", properties.response_topic.as_deref().map(Value::from)),
            (
                "Correlation-Data",
                correlation.and_then(|data| str::from_utf8(data).ok()).map(Value::from),
            ),
            ("Correlation-Data-Base64", binary.map(|data| BASE64_STANDARD.encode(data).into())),
            ("Payload-Format-Indicator", properties.payload_format_indicator.map(Value::from)),
            ("Message-Expiry-Interval", properties.message_expiry_interval_s.map(Value::from)),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((value?, name)))
            .map(|(value, name)| (name.to_owned(), value))
            .collect()
    }

    /// Builds the dead-letter payload that is published when `link` abandons this message.
    pub fn dead_letter(self, link: &str, Refusal { reason, response }: &Refusal) -> Bytes {
        let mut all = Vec::new();
        self.write_all(false, &mut all);
        let letter = json!({
            "link": link,
            "reason": reason.word.as_str(),
            "detail": reason.detail,
            "response": response,
            "message": serde_json::from_slice::<Value>(&all).unwrap_or_default(),
        });
        letter.to_string().into()
    }
}

fn write(out: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(out, value)
        .expect("JSON values and structures of them can be written to memory");
}

/// Writes a JSON string. The check has no early exit, so that it can be vectorised.
fn write_text(out: &mut Vec<u8>, text: &str) {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    if text.bytes().fold(false, |any, byte| any | is_special(byte)) {
        return write(out, &text);
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
