//! One HTTP/1.1 request and its response. `ureq-proto` implements the protocol, and the caller does
//! the I/O. The library's error texts are dropped, because they can quote headers.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::io::{self, ErrorKind};

use ureq_proto::BodyMode;
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
pub use ureq_proto::http::Uri;
use ureq_proto::http::{self, HeaderMap};

/// Maximum size of a response, head and body together.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Configured headers with these names are ignored, because they would break the framing.
const FRAMING: [&str; 3] = ["content-length", "transfer-encoding", "expect"];

/// An HTTP response.
pub struct Response {
    /// The status code, such as 200.
    pub status: u16,
    headers: HeaderMap,
    /// The body, with any transfer encoding removed.
    pub body: Vec<u8>,
    /// Whether the connection can be used for another request.
    pub is_reusable: bool,
}

impl Response {
    /// The first value of a header, if it is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// A request in progress, which parses its response as the bytes arrive.
pub struct Exchange {
    /// Parser state; `None` after an error or once the response is complete.
    reading: Option<Reading>,
    /// Set once the response head is complete.
    response: Option<Response>,
    unread: Vec<u8>,
    received: usize,
}

enum Reading {
    Head(Call<RecvResponse>),
    Body(Call<RecvBody>),
}

impl Exchange {
    /// Starts a request and also returns the bytes to write. Returns `None` if the method, the URL
    /// or a header is invalid.
    #[must_use]
    pub fn start(
        (method, url): (&str, &str),
        headers: &[(String, String)],
        body: Option<&[u8]>,
    ) -> Option<(Self, Vec<u8>)> {
        let (mut head, mut size) =
            (http::Request::builder().method(method).uri(url), url.len() * 2 + 256);
        if let Some(body) = body {
            head = head.header("content-length", body.len());
        }
        for (name, value) in headers {
            if !FRAMING.iter().any(|framing| name.eq_ignore_ascii_case(framing)) {
                head = head.header(name, value.as_bytes());
                size += name.len() + value.len() + 4;
            }
        }
        let body = body.unwrap_or_default();
        let mut call = Call::new(head.body(()).ok()?).ok()?.proceed();
        let mut bytes = vec![0; size];
        let written = call.write(&mut bytes).ok()?;
        bytes.truncate(written);
        bytes.extend(body);
        let call = match call.proceed().ok()?? {
            SendRequestResult::RecvResponse(call) => call,
            SendRequestResult::SendBody(mut call) => {
                call.consume_direct_write(body.len()).ok()?;
                call.proceed()?
            }
            SendRequestResult::Await100(_) => return None,
        };
        let reading = Some(Reading::Head(call));
        Some((Self { reading, response: None, unread: Vec::new(), received: 0 }, bytes))
    }

    /// Processes bytes read from the connection; an empty slice means that it has closed. Returns
    /// the response once it is complete.
    ///
    /// # Errors
    /// The response is not valid HTTP, too large, or truncated.
    pub fn receive(&mut self, bytes: &[u8]) -> io::Result<Option<Response>> {
        self.received += bytes.len();
        if self.received > RESPONSE_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::FileTooLarge,
                "the response is larger than 1 MiB",
            ));
        }
        if bytes.is_empty() {
            return match &self.reading {
                Some(Reading::Body(call)) if ends_by_close(call) => Ok(self.take_partial()),
                _ => Err(io::Error::new(
                    ErrorKind::UnexpectedEof,
                    "the connection closed before the response was complete",
                )),
            };
        }
        self.unread.extend(bytes);
        let stays_open = match self.reading.take().ok_or_else(not_http)? {
            Reading::Head(call) => self.read_head(call)?,
            Reading::Body(call) => self.read_body(call)?,
        };
        let Some(stays_open) = stays_open else { return Ok(None) };
        let is_clean = stays_open && self.unread.is_empty();
        Ok(self
            .response
            .take()
            .map(|it| Response { is_reusable: it.is_reusable && is_clean, ..it }))
    }

    /// Takes the response with the part of its body received so far, if its head is complete.
    pub fn take_partial(&mut self) -> Option<Response> {
        self.response.take().map(|it| Response { is_reusable: false, ..it })
    }

    /// Parses the response head. Returns whether the server keeps the connection open, or `None`
    /// while the response is incomplete.
    fn read_head(&mut self, mut call: Call<RecvResponse>) -> io::Result<Option<bool>> {
        let (head, ()) = loop {
            unfold(&mut self.unread);
            let (used, head) = call.try_response(&self.unread, false).map_err(|_| not_http())?;
            self.unread.drain(..used);
            match head {
                Some(head) if call.can_proceed() => break head.into_parts(),
                _ if used > 0 => {}
                _ => {
                    self.reading = Some(Reading::Head(call));
                    return Ok(None);
                }
            }
        };
        let (status, is_reusable) = (head.status.as_u16(), head.version == http::Version::HTTP_11);
        self.response =
            Some(Response { status, headers: head.headers, body: Vec::new(), is_reusable });
        match call.proceed().ok_or_else(not_http)? {
            RecvResponseResult::RecvBody(call) => self.read_body(call),
            RecvResponseResult::Cleanup(call) => Ok(Some(!call.must_close_connection())),
            RecvResponseResult::Redirect(_) => Ok(Some(false)),
        }
    }

    fn read_body(&mut self, mut call: Call<RecvBody>) -> io::Result<Option<bool>> {
        let mut part = vec![0; self.unread.len().max(1)];
        while ends_by_close(&call) || !call.can_proceed() {
            let (used, written) = call.read(&self.unread, &mut part).map_err(|_| not_http())?;
            self.unread.drain(..used);
            self.response.iter_mut().for_each(|it| it.body.extend(&part[..written]));
            if used == 0 {
                self.reading = Some(Reading::Body(call));
                return Ok(None);
            }
        }
        let end = call.proceed();
        Ok(Some(
            matches!(end, Some(RecvBodyResult::Cleanup(call)) if !call.must_close_connection()),
        ))
    }
}

/// Joins the header lines that continue on the next line, by overwriting their line breaks with
/// spaces (RFC 9112 §5.2). `bytes` begins with a response head, which may be incomplete.
fn unfold(bytes: &mut [u8]) {
    let line_end = |bytes: &[u8], from: usize| {
        bytes[from..].iter().position(|byte| *byte == b'\n').map(|at| from + at)
    };
    // The status line cannot be continued.
    let Some(mut end) = line_end(bytes, 0) else { return };
    while let Some(next) = line_end(bytes, end + 1) {
        let break_at = if bytes[next - 1] == b'\r' { next - 1 } else { next };
        if break_at == end + 1 {
            return;
        }
        if matches!(bytes.get(next + 1), Some(b' ' | b'\t')) {
            bytes[break_at..=next].fill(b' ');
        }
        end = next;
    }
}

fn ends_by_close(call: &Call<RecvBody>) -> bool {
    matches!(call.body_mode(), BodyMode::CloseDelimited)
}

fn not_http() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "the response is not valid HTTP/1.1; check the scheme and port",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange() -> Exchange {
        Exchange::start(("POST", "http://host/path"), &[], Some(b"{}")).unwrap().0
    }

    #[test]
    fn response_is_parsed_when_fed_byte_by_byte() {
        for (bytes, is_reusable) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true),
            (
                "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n",
                true,
            ),
            ("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok", false),
            ("HTTP/1.0 200 OK\r\n\r\nok", false),
        ] {
            let mut exchange = exchange();
            let mut pieces = bytes.as_bytes().chunks(1).chain([&[][..]]);
            let response = pieces.find_map(|piece| exchange.receive(piece).unwrap()).unwrap();
            assert_eq!(
                (&*response.body, response.is_reusable),
                (&b"ok"[..], is_reusable),
                "{bytes}"
            );
        }
    }

    #[test]
    fn folded_header_is_one_value_and_the_body_stays_unchanged() {
        let bytes = b"HTTP/1.1 103 Early Hints\r\nlink: a,\r\n b\r\n\r\n\
            HTTP/1.1 200 OK\r\npolicy: a;\r\n  b;\n\tc\r\ncontent-length:\r\n 6\r\n\r\n x\r\n y";
        for size in 1..=bytes.len() {
            let mut exchange = exchange();
            let response = bytes.chunks(size).find_map(|it| exchange.receive(it).unwrap()).unwrap();
            let words: Vec<_> = response.header("policy").unwrap().split_whitespace().collect();
            assert_eq!(words, ["a;", "b;", "c"]);
            assert_eq!((&*response.body, response.is_reusable), (&b" x\r\n y"[..], true));
        }
    }

    #[test]
    fn status_is_available_when_the_body_is_truncated() {
        let mut exchange = exchange();
        assert!(
            exchange
                .receive(b"HTTP/1.1 202 Accepted\r\ncontent-length: 9\r\n\r\nok")
                .unwrap()
                .is_none()
        );
        assert!(exchange.receive(b"").is_err());
        assert_eq!(
            exchange.take_partial().map(|it| (it.status, it.is_reusable)),
            Some((202, false))
        );
    }
}
