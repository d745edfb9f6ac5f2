//! Builds an HTTP request from its template. Client input is escaped as the URL or body format
//! requires.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::{Map, Value};

use crate::template::{Stage, Template, UnknownPlaceholder, Values};

/// Maximum size of URL and headers. Servers drop the connection on a larger request, which would
/// look like an outage of the auth service.
const HEAD_BYTES_MAX: usize = 16 << 10;
const JSON: &str = "application/json";
pub(super) const FORM: &str = "application/x-www-form-urlencoded";
/// The characters to percent-encode: all but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
}

/// A rendered HTTP request. Does not implement `Debug`, because it contains the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// Path and query.
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadTemplate {
    #[error(transparent)]
    Placeholder(#[from] UnknownPlaceholder),
    #[error("the content-type header must be {JSON} or {FORM}")]
    ContentType,
    #[error("a nested body needs method = post and the content type {JSON}")]
    Nested,
}

/// A value from the client cannot be sent safely in the position of its placeholder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsendable {
    #[error("the password is not UTF-8; send binary passwords with the content type {FORM}")]
    NotUtf8,
    #[error("a value contains a character that is not allowed in an HTTP header")]
    Header,
    #[error("a value would add a `.` or `..` segment to the URL path")]
    DotSegment,
    #[error("the values make the URL and headers longer than 16 KiB; send them in a POST body")]
    TooLong,
}

enum Field {
    Text(Template),
    Fixed(Value),
    List(Vec<Field>),
    Object(Fields),
}

type Fields = Vec<(Template, Field)>;

pub struct RequestTemplate {
    method: Method,
    target: Template,
    headers: Vec<(Template, Template)>,
    body: Fields,
    is_json: bool,
}

impl RequestTemplate {
    /// Creates a request template. `target` is the path and query of the URL. With GET, `body` is
    /// appended to the query.
    ///
    /// # Errors
    /// [`BadTemplate`].
    pub fn new(
        stage: Stage,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        body: &Map<String, Value>,
    ) -> Result<Self, BadTemplate> {
        let given = |name: &str| headers.iter().find(|header| header.0.eq_ignore_ascii_case(name));
        let content_type = given("content-type").map_or(JSON, |header| header.1);
        let is_json = match (method, media_type(content_type).as_str()) {
            (Method::Get, _) | (_, FORM) => false,
            (_, JSON) => true,
            _ => return Err(BadTemplate::ContentType),
        };
        if !is_json && body.values().any(|value| value.is_array() || value.is_object()) {
            return Err(BadTemplate::Nested);
        }
        let mut all =
            vec![("accept", JSON), ("cache-control", "no-cache"), ("user-agent", "spanmq")];
        all.extend(is_json.then_some(("content-type", JSON)));
        all.retain(|(name, _)| given(name).is_none());
        all.extend(headers);
        let parse = |text| Template::parse(text, stage);
        let headers = all.into_iter().map(|(name, value)| Ok((parse(name)?, parse(value)?)));
        let headers = headers.collect::<Result<_, BadTemplate>>()?;
        Ok(Self { method, target: parse(target)?, headers, body: fields(body, stage)?, is_json })
    }

    /// Builds the request by filling the template's placeholders with `values`.
    ///
    /// # Errors
    /// [`Unsendable`] if a value cannot be sent safely in the position of its placeholder.
    pub fn render(&self, values: &Values<'_>) -> Result<Request, Unsendable> {
        let mut target = utf8(self.target.render_escaped(values, |value| escape(value).into()))?;
        // Treat `%2F` as a slash when checking for `.` and `..` segments, as some proxies do.
        let path = target.split('?').next().unwrap_or_default().replace("%2F", "/");
        if path.split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err(Unsendable::DotSegment);
        }
        let mut body = String::new();
        match self.method {
            Method::Post if self.is_json => body = object(&self.body, values)?.to_string(),
            Method::Post => body = self.form(values)?,
            Method::Get if self.body.is_empty() => {}
            Method::Get => {
                target.push(if target.contains('?') { '&' } else { '?' });
                target += &self.form(values)?;
            }
        }
        let headers = self.headers.iter().map(|(name, value)| {
            let (name, value) = (utf8(name.render(values))?, utf8(value.render(values))?);
            let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
            let is_valid =
                !name.is_empty() && name.chars().all(is_token) && !value.contains(char::is_control);
            is_valid.then_some((name, value)).ok_or(Unsendable::Header)
        });
        let headers = headers.collect::<Result<Vec<_>, _>>()?;
        if headers.iter().fold(target.len(), |sum, (name, value)| sum + name.len() + value.len())
            > HEAD_BYTES_MAX
        {
            return Err(Unsendable::TooLong);
        }
        Ok(Request { method: self.method, target, headers, body: body.into() })
    }

    fn form(&self, values: &Values<'_>) -> Result<String, Unsendable> {
        let pairs = self.body.iter().map(|(name, field)| {
            let value = match field {
                Field::Text(text) => text.render(values),
                other => other.render(values)?.to_string().into(),
            };
            Ok(format!("{}={}", escape(&name.render(values)), escape(&value)))
        });
        Ok(pairs.collect::<Result<Vec<_>, _>>()?.join("&"))
    }
}

impl Field {
    fn parse(value: &Value, stage: Stage) -> Result<Self, UnknownPlaceholder> {
        Ok(match value {
            Value::String(text) => Self::Text(Template::parse(text, stage)?),
            Value::Object(map) => Self::Object(fields(map, stage)?),
            Value::Array(items) => Self::List(
                items.iter().map(|item| Self::parse(item, stage)).collect::<Result<_, _>>()?,
            ),
            other => Self::Fixed(other.clone()),
        })
    }

    fn render(&self, values: &Values<'_>) -> Result<Value, Unsendable> {
        match self {
            Self::Text(text) => utf8(text.render(values)).map(Value::String),
            Self::Fixed(value) => Ok(value.clone()),
            Self::List(items) => items.iter().map(|item| item.render(values)).collect(),
            Self::Object(fields) => object(fields, values),
        }
    }
}

fn fields(map: &Map<String, Value>, stage: Stage) -> Result<Fields, UnknownPlaceholder> {
    map.iter()
        .map(|(name, value)| Ok((Template::parse(name, stage)?, Field::parse(value, stage)?)))
        .collect()
}

fn object(fields: &Fields, values: &Values<'_>) -> Result<Value, Unsendable> {
    fields
        .iter()
        .map(|(name, field)| Ok((utf8(name.render(values))?, field.render(values)?)))
        .collect()
}

/// Converts to UTF-8 strictly, because a lossy conversion would make different passwords equal.
fn utf8(bytes: Vec<u8>) -> Result<String, Unsendable> {
    String::from_utf8(bytes).map_err(|_| Unsendable::NotUtf8)
}

fn escape(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
}

/// A content type without its parameters.
pub(super) fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}
