//! Settings of an HTTP sink: the `http` section, and the path of the URL in `server`.

use serde_json::{Map, Value, json};

use super::body::{Body, checked, read_timeout};
use crate::config::fields::Fields;
use crate::config::redact::is_secret_header;
use crate::config::server::split_url;
use crate::config::{Secret, Servers, Span};
use crate::template::Template;

const HEADERS_MAX: usize = 64;
/// Headers that the link sets itself and that users may not configure. A constant `host` is
/// allowed.
const OWN_HEADERS: [&str; 6] = [
    "content-length",
    "transfer-encoding",
    "expect",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
];

/// How the messages of one request are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchFormat {
    /// A JSON array, if `batch_size` is above 1.
    Array,
    /// Each message is followed by a line feed, as in NDJSON and InfluxDB's line protocol.
    Lines,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct HttpOptions {
    /// Scheme, host and port.
    pub origin: String,
    /// Path and query.
    #[debug(skip)]
    pub target: Template,
    /// The HTTP request method. Default: POST.
    pub method: &'static str,
    /// Request headers. A value may be a secret or a `file://PATH` reference.
    #[debug(skip)]
    pub headers: Vec<(String, Template)>,
    /// Template of the request body. Default: a JSON object with all fields of the message.
    pub body: Body,
    /// Maximum messages per request. Default: 1.
    pub batch_size: u32,
    /// Default: lines for batches of raw payloads, and otherwise a JSON array.
    pub batch_format: BatchFormat,
    pub hmac_secret: Option<Secret>,
    /// Time to wait for the response, counted from the last progress in sending the request.
    /// Default: 15 s.
    pub timeout: Span,
}

impl HttpOptions {
    pub fn is_https(&self) -> bool {
        self.origin.starts_with("https")
    }

    pub fn has_body(&self) -> bool {
        !matches!(self.method, "GET" | "DELETE")
    }

    pub(super) fn read(link: &mut Fields<'_, '_>, server: Option<&Servers>) -> Option<Self> {
        let url = server.and_then(|server| split_url(server.as_text()));
        let url = url.and_then(|(origin, target)| {
            Some((origin, checked(link, "server", read_target(target))?))
        });
        link.section("http", |fields| {
            let methods = ["POST", "PUT", "PATCH", "GET", "DELETE"];
            let method = fields.advised(
                "method",
                |text| methods.into_iter().find(|method| method.eq_ignore_ascii_case(text)),
                "Use POST, PUT, PATCH, GET or DELETE.",
            );
            let headers = fields.value("headers").map_or(Ok(Vec::new()), read_headers);
            let headers = checked(fields, "headers", headers);
            let body = Body::read(fields, "body", "${.}");
            let batch_size = fields.int32("batch_size", 1..=10_000, "1..10000").unwrap_or(1);
            let formats = [("array", BatchFormat::Array), ("lines", BatchFormat::Lines)];
            let batch_format = fields.word("batch_format", &formats).unwrap_or(
                match batch_size > 1 && body.as_ref().is_some_and(|it| it.template.is_raw()) {
                    true => BatchFormat::Lines,
                    false => BatchFormat::Array,
                },
            );
            let hmac_secret = fields.text_not_empty("hmac_secret").map(Secret::new);
            let (method, timeout) = (method.unwrap_or("POST"), read_timeout(fields));
            let ((origin, target), headers, body) = (url?, headers?, body?);
            let origin = origin.to_owned();
            let http = Self {
                origin,
                target,
                method,
                headers,
                body,
                batch_size,
                batch_format,
                hmac_secret,
                timeout,
            };
            checked(fields, "batch_format", http.check_format())?;
            checked(fields, "batch_size", http.check_batches()).map(|()| http)
        })
    }

    fn check_format(&self) -> Result<(), String> {
        match self.batch_format == BatchFormat::Lines && !self.has_body() {
            true => Err("Lines need a body. Use POST, PUT or PATCH.".to_owned()),
            false => Ok(()),
        }
    }

    fn check_batches(&self) -> Result<(), String> {
        let is_fixed =
            self.target.is_fixed() && self.headers.iter().all(|(_, value)| value.is_fixed());
        match () {
            () if self.batch_size == 1 => Ok(()),
            () if !is_fixed => Err("A batch has one URL and one set of headers. Remove their placeholders, or set batch_size = 1.".to_owned()),
            () if !self.has_body() => Err("A batch needs a body. Use POST, PUT or PATCH, or set batch_size = 1.".to_owned()),
            () if self.body.template.is_raw() && self.batch_format == BatchFormat::Array => Err("Raw payloads do not fit into a JSON array. Set batch_format = lines, use a JSON body, or set batch_size = 1.".to_owned()),
            () => Ok(()),
        }
    }

    pub(super) fn to_json(&self, show: &dyn Fn(&Secret) -> Value) -> Value {
        let header = |(name, value): &(String, Template)| match is_secret_header(name) {
            true => (name.clone(), show(&Secret::new(value.as_text()))),
            false => (name.clone(), json!(value.as_text())),
        };
        let mut out = json!({
            "method": self.method,
            "headers": self.headers.iter().map(header).collect::<Map<_, _>>(),
            "body": self.body.template.as_text(),
            "payload_encoding": self.body.encoding(),
            "batch_size": self.batch_size,
            "timeout": self.timeout.as_text(),
        });
        // Leave out `array`, so that an edit to batches of raw payloads gets their default, `lines`.
        if self.batch_format == BatchFormat::Lines {
            out["batch_format"] = json!("lines");
        }
        if let Some(secret) = &self.hmac_secret {
            out["hmac_secret"] = show(secret);
        }
        out
    }
}

fn read_target(text: &str) -> Result<Template, String> {
    let target =
        Template::line(&format!("{}{text}", if text.starts_with('/') { "" } else { "/" }))?;
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"#<>\\^`{}".contains(&byte);
    match target.filled(|_| "x").bytes().all(is_allowed) {
        true => Ok(target),
        false => {
            Err("Percent-encode spaces, #, quotes, brackets and non-ASCII characters in the URL."
                .to_owned())
        }
    }
}

/// Parses the `headers` object. Errors never quote a header value, which may be a secret.
fn read_headers(given: &Value) -> Result<Vec<(String, Template)>, String> {
    let given = given.as_object().filter(|all| all.len() <= HEADERS_MAX);
    let given = given.ok_or(format!("Use an object of at most {HEADERS_MAX} names and values."))?;
    let header = |(name, value): (&String, &Value)| {
        let (shown, lower) = (crate::reason::bounded(name), name.to_ascii_lowercase());
        if name.is_empty()
            || !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        {
            return Err(format!(
                "Write the header name {shown:?} with letters, digits and hyphens."
            ));
        }
        let text = match value {
            Value::String(text) if !text.contains(char::is_control) => text.clone(),
            Value::Number(_) | Value::Bool(_) => value.to_string(),
            _ => return Err(format!("The value of the header {shown} must be one line of text.")),
        };
        let value = Template::line(&text).map_err(|advice| match is_secret_header(name) {
            true => format!("The header {shown} contains a ${{ that is not a valid placeholder; put its value into a file."),
            false => advice,
        })?;
        match () {
            () if OWN_HEADERS.contains(&&*lower) => {
                Err(format!("Remove the header {shown}: the link sets it."))
            }
            () if value.is_fixed() => Ok((name.clone(), value)),
            () if lower == "host" || text.starts_with("file://") => {
                Err(format!("Remove the placeholders from the header {shown}."))
            }
            () => Ok((name.clone(), value)),
        }
    };
    given.iter().filter(|(_, value)| !value.is_null()).map(header).collect()
}
