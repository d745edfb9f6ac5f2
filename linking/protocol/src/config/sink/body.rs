//! Settings that HTTP and Kafka have in common.

use serde_json::{Value, json};

use crate::config::fields::Fields;
use crate::config::{Span, ValidationError};
use crate::template::Template;

/// How a message is rendered as an HTTP body or Kafka record value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Body {
    pub template: Template,
    /// Whether the payload is base64-encoded (`payload_encoding = base64`). Default: false.
    pub is_base64: bool,
}

impl Body {
    pub(super) fn read(
        fields: &mut Fields<'_, '_>,
        name: &'static str,
        default: &str,
    ) -> Option<Self> {
        let text = fields.text_not_empty(name).unwrap_or_else(|| default.to_owned());
        let template = checked(fields, name, Template::body(&text));
        let is_base64 = fields.word("payload_encoding", &[("plain", false), ("base64", true)]);
        Some(Self { template: template?, is_base64: is_base64.unwrap_or(false) })
    }

    pub(super) fn encoding(&self) -> Value {
        json!(if self.is_base64 { "base64" } else { "plain" })
    }
}

/// Unwraps `result`. An error is recorded as a violation of the field `name`, with its text as
/// advice.
pub(super) fn checked<T>(
    fields: &mut Fields<'_, '_>,
    name: &'static str,
    result: Result<T, String>,
) -> Option<T> {
    let refusal = |advice: String| ValidationError::advised(&format!("invalid_{name}"), &advice);
    result.map_err(|advice| fields.fail(name, refusal(advice))).ok()
}

pub(super) fn read_timeout(fields: &mut Fields<'_, '_>) -> Span {
    let parse =
        |text: &str| Span::parse(text).filter(|span| (100..=600_000).contains(&span.as_ms()));
    fields.advised("timeout", parse, "Use 100ms to 10m.").unwrap_or_else(|| Span::from_ms(15_000))
}
