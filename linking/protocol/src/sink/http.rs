//! Builds the HTTP request for a batch of messages, and classifies the response.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

use super::delivery::{Refusal, Verdict};
use super::event::{Event, JSON_OVERHEAD_BYTES};
use crate::config::{BatchFormat, HttpOptions, LinkConfig, Secret, masked_with_path};
use crate::reason::{Reason, ReasonWord, bounded};

const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_HEADER: &AsciiSet = &CONTROLS.add(b'%');
/// Maximum length of the URL and of each header value. Servers commonly refuse longer ones.
const LINE_BYTES_MAX: usize = 8_000;

/// The secrets of a link, read from their files.
pub struct HttpCredentials {
    headers: Vec<(String, String)>,
    signer: Option<Hmac<sha2::Sha256>>,
}

impl HttpCredentials {
    /// # Errors
    /// A secret's file cannot be read, or its content is invalid.
    pub fn read(
        link: &LinkConfig,
        http: &HttpOptions,
        read: impl Fn(&Secret) -> Result<String, Reason>,
    ) -> Result<Self, Reason> {
        let unusable = |detail: &str| Reason::with_detail(ReasonWord::SecretUnreadable, detail);
        let mut headers = Vec::new();
        for (name, value) in http.headers.iter().filter(|(_, value)| value.is_fixed()) {
            let value = read(&Secret::new(value.as_text()))?;
            if value.contains(char::is_control) {
                return Err(unusable(&format!(
                    "the file of the header {name} has more than one line"
                )));
            }
            headers.push((name.clone(), value));
        }
        if let (Some(username), Some(password)) = (&link.username, &link.password) {
            let login = BASE64_STANDARD.encode(format!("{username}:{}", read(password)?));
            add_missing(&mut headers, "authorization", &format!("Basic {login}"));
        }
        let signer = |secret: String| {
            let key = secret
                .strip_prefix("whsec_")
                .map_or(Ok(secret.clone().into()), |key| BASE64_STANDARD.decode(key));
            let signer = key
                .ok()
                .filter(|key| !key.is_empty())
                .and_then(|key| Hmac::new_from_slice(&key).ok());
            signer.ok_or_else(|| unusable("hmac_secret is empty, or not valid base64 after whsec_"))
        };
        let signer = http.hmac_secret.as_ref().map(|secret| signer(read(secret)?)).transpose()?;
        Ok(Self { headers, signer })
    }
}

/// An HTTP request under construction. It does not implement `Debug`, because it holds secrets.
pub struct HttpRequest<'a> {
    http: &'a HttpOptions,
    pub url: String,
    pub headers: Vec<(String, String)>,
    ids: Option<(String, [u8; 16])>,
    count: usize,
    body: Vec<u8>,
}

impl<'a> HttpRequest<'a> {
    /// Creates a request without messages. Until a message is added, each placeholder in the URL is
    /// filled with the word `test`.
    pub fn new(http: &'a HttpOptions, credentials: &HttpCredentials) -> Self {
        let (url, mut headers) =
            (http.origin.clone() + &http.target.filled(|_| "test"), credentials.headers.clone());
        add_missing(&mut headers, "user-agent", "SpanMQ");
        Self { http, url, headers, ids: None, count: 0, body: Vec::new() }
    }

    /// Reserves memory for the bodies of these messages.
    pub fn reserve(&mut self, events: &[Event<'_>]) {
        let sizes = events.iter().map(|it| it.record.payload.len() + JSON_OVERHEAD_BYTES);
        self.body.reserve(sizes.sum());
    }

    /// Adds a message. Placeholders in the URL and in headers take the values of the first message.
    ///
    /// # Errors
    /// The message cannot be rendered with the templates, and is left out.
    pub fn add(&mut self, event: Event<'_>) -> Result<(), Refusal> {
        let before = self.body.len();
        self.append(event).inspect_err(|_| self.body.truncate(before))
    }

    fn append(&mut self, event: Event<'_>) -> Result<(), Refusal> {
        if self.is_array() {
            self.body.push(if self.count == 0 { b'[' } else { b',' });
        }
        match self.http.batch_format {
            _ if !self.http.has_body() => {}
            BatchFormat::Array => event.append_body(&self.http.body, &mut self.body)?,
            BatchFormat::Lines => self.body.extend(as_lines(&event.body(&self.http.body)?)?),
        }
        match &mut self.ids {
            Some((_, last)) => *last = event.record.id,
            None => self.address(event)?,
        }
        self.count += 1;
        Ok(())
    }

    fn is_array(&self) -> bool {
        self.http.batch_format == BatchFormat::Array && self.http.batch_size > 1
    }

    fn address(&mut self, event: Event<'_>) -> Result<(), Refusal> {
        let http = self.http;
        let mut has_gap = false;
        let target = event.line(&http.target, |value, out| {
            has_gap |= value.is_empty() && !out.contains('?');
            out.extend(utf8_percent_encode(value, IN_URL));
        });
        // Decode slashes before checking for `..`: proxies also resolve `..` between encoded
        // slashes.
        let path =
            target.split('?').next().unwrap_or_default().replace("%2F", "/").replace("%5C", "/");
        let has_dots = path.split('/').any(|level| [".", ".."].contains(&level));
        if has_gap || (has_dots && !http.target.is_fixed()) {
            let detail = "a value in the path would be empty, or create a path segment . or ..";
            return Err(Refusal::new(ReasonWord::MessageUnsendable, detail));
        }
        let escape =
            |value: &str, out: &mut String| out.extend(utf8_percent_encode(value, IN_HEADER));
        let filled = http.headers.iter().filter(|(_, value)| !value.is_fixed());
        let filled: Vec<_> =
            filled.map(|(name, value)| (name.clone(), event.line(value, escape))).collect();
        if filled
            .iter()
            .map(|(_, value)| value)
            .chain([&target])
            .any(|line| line.len() > LINE_BYTES_MAX)
        {
            return Err(Refusal::new(
                ReasonWord::MessageUnsendable,
                "the URL or a header would exceed 8,000 bytes",
            ));
        }
        // Do not use the publisher's content type, because the receiver might refuse it with 415,
        // and retrying that request would block the link.
        let content_type = match event.is_raw_in(&http.body) {
            _ if http.batch_format == BatchFormat::Lines => match http.body.template.is_raw() {
                true => "text/plain; charset=utf-8",
                false => "application/x-ndjson",
            },
            false => "application/json",
            true if http.body.is_base64 => "text/plain",
            true => "application/octet-stream",
        };
        (self.url, self.ids) = (http.origin.clone() + &target, Some((event.id(), event.record.id)));
        self.headers.extend(filled);
        if http.has_body() {
            add_missing(&mut self.headers, "content-type", content_type);
        }
        Ok(())
    }

    /// Adds the Standard Webhooks headers and returns the body; `None` if the request has no
    /// message.
    pub fn finish(&mut self, credentials: &HttpCredentials, now_s: u64) -> Option<Bytes> {
        let (mut id, last) = self.ids.take()?;
        if self.http.batch_size > 1 {
            id += &format!("-{:032X}-{}", u128::from_be_bytes(last), self.count);
        }
        let end = self.is_array().then_some(b']');
        self.body.extend(end);
        let body = Bytes::from(std::mem::take(&mut self.body));
        if let Some(signer) = credentials.signer.clone() {
            let signature =
                signer.chain_update(format!("{id}.{now_s}.")).chain_update(&body).finalize();
            let signature = format!("v1,{}", BASE64_STANDARD.encode(signature.into_bytes()));
            self.headers.push(("webhook-signature".to_owned(), signature));
        }
        self.headers.extend([
            ("webhook-id".to_owned(), id),
            ("webhook-timestamp".to_owned(), now_s.to_string()),
        ]);
        Some(body)
    }
}

/// Ends a message's body with exactly one line feed. JSON becomes a single line. Any other body keeps
/// its inner line breaks, because one payload may hold several points of the line protocol.
fn as_lines(body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    if body.trim_ascii().is_empty() {
        return Err(Refusal::new(ReasonWord::MessageUnsendable, "the line would be empty"));
    }
    let start = body.iter().take_while(|it| is_break(it)).count();
    let end = body.len() - body.iter().rev().take_while(|it| is_break(it)).count();
    let mut line = body[start..end].to_vec();
    // Valid JSON has line breaks only between tokens, where they mean nothing.
    if line.iter().any(is_break) && serde_json::from_slice::<serde::de::IgnoredAny>(&line).is_ok() {
        line.retain(|byte| !is_break(byte));
    }
    line.push(b'\n');
    Ok(line)
}

fn add_missing(headers: &mut Vec<(String, String)>, name: &str, value: &str) {
    if !headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name)) {
        headers.push((name.to_owned(), value.to_owned()));
    }
}

/// The parts of an HTTP response that decide the delivery result.
#[derive(Debug, Clone, Copy, Default)]
pub struct HttpResponse<'a> {
    pub status: u16,
    pub retry_after: Option<&'a str>,
    pub location: Option<&'a str>,
    pub body: &'a [u8],
}

impl HttpResponse<'_> {
    pub fn verdict(&self, now_s: u64) -> Verdict {
        let mut detail = format!("status {}", self.status);
        let word = match self.status {
            200..=299 => return Verdict::Delivered,
            300..=399 => {
                // The path and the query of the target may contain a token.
                let target = self.location.and_then(|location| location.split('?').next());
                detail.extend(target.map(|target| match target.starts_with("http") {
                    true => format!(", to {}", masked_with_path(target)),
                    false => ", to another path".to_owned(),
                }));
                ReasonWord::HttpRedirected
            }
            401..=403 | 407 => ReasonWord::HttpDenied,
            404..=406 | 410 | 411 | 415 | 421 | 426 => ReasonWord::HttpWrongTarget,
            ..=199 | 408 | 423 | 425 | 429 | 500.. => ReasonWord::HttpUnavailable,
            _ => {
                let reason = Reason::with_detail(ReasonWord::MessageRefused, &detail);
                let response = bounded(&String::from_utf8_lossy(self.body));
                let verdict = if self.status == 422 { Verdict::Invalid } else { Verdict::Refused };
                return verdict(Refusal { reason, response });
            }
        };
        let busy = [429, 503].contains(&self.status).then_some(Duration::ZERO);
        Verdict::Failed(Reason::with_detail(word, &detail), self.retry_delay(now_s).or(busy))
    }

    fn retry_delay(&self, now_s: u64) -> Option<Duration> {
        let text = self.retry_after?.trim();
        let until = || httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok();
        let seconds = text.parse().ok().or_else(|| Some(until()?.as_secs().saturating_sub(now_s)));
        seconds.map(Duration::from_secs)
    }
}
