//! MQTT over WebSocket (MQTT 5.0 §6): the HTTP upgrade, and a filter between frames and bytes.
//!
//! `tungstenite` reads and writes the frame headers. Payloads are streamed here, because its reader
//! buffers whole frames. A read may end anywhere in a frame, and an MQTT packet may span frames
//! [MQTT-6.0.0-2].

mod mask;

use std::cell::RefCell;
use std::io;
use std::task::Poll;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ntex_bytes::{BufMut, BytePages, BytesMut};
use ntex_io::{Filter, FilterBuf, FilterLayer, Io, Layer};
use sha1::{Digest, Sha1};
use tungstenite::protocol::frame::FrameHeader;

use self::mask::Mask;
use super::wrong_protocol;
use crate::config::WsConfig;

/// Maximum size of the HTTP upgrade request.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The constant from which `Sec-WebSocket-Accept` is computed (RFC 6455 §1.3).
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Accepted subprotocol names, in order of preference: the standard one [MQTT-6.0.0-3], then legacy
/// names.
const SUBPROTOCOLS: [&str; 3] = ["mqtt", "mqttv3.1", "mqtt-v3.1.1"];

const CONTINUATION: u8 = 0;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// Responds to the HTTP upgrade request and installs the WebSocket filter.
///
/// # Errors
/// The request is not a valid upgrade to MQTT; any error response has already been sent.
pub(crate) async fn accept<F: Filter>(
    io: Io<F>,
    config: &WsConfig,
) -> io::Result<Io<Layer<WsFilter, F>>> {
    let request = loop {
        if let Some(other) = io.with_read_dst(|buf| wrong_protocol::instead_of_http(buf)) {
            wrong_protocol::send_tls_alert(&io).await;
            return Err(io::Error::other(other));
        }
        if let Some(request) = io.with_read_dst(take_request)? {
            break request;
        }
        if io.read_more().await?.is_none() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    match answer(&request, config) {
        Ok(response) => {
            io.encode_slice(response.as_bytes())?;
            let frame_bytes_max = config.frame_bytes_max.unwrap_or(u64::MAX);
            let state = RefCell::new(Reading { frame_bytes_max, ..Reading::default() });
            Ok(io.add_filter(WsFilter { state }))
        }
        Err(status) => {
            let response =
                format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            io.encode_slice(response.as_bytes())?;
            io.flush(true).await?;
            Err(io::Error::other("not an upgrade to MQTT over WebSocket"))
        }
    }
}

fn take_request(buf: &mut BytesMut) -> io::Result<Option<String>> {
    let Some(end) = buf.windows(4).position(|window| window == b"\r\n\r\n") else {
        return if buf.len() > REQUEST_BYTES_MAX {
            Err(io::Error::other("the upgrade request is too long"))
        } else {
            Ok(None)
        };
    };
    let request = String::from_utf8_lossy(buf.get(..end).unwrap_or_default()).into_owned();
    buf.advance_to(end + 4);
    Ok(Some(request))
}

/// Returns the response to an upgrade request, or the HTTP status that refuses it. `httparse` is
/// not used: it would save no code here, and it rejects sloppy header lines that we accept.
pub(crate) fn answer(request: &str, config: &WsConfig) -> Result<String, &'static str> {
    let mut lines = request.split("\r\n");
    let mut words = lines.next().unwrap_or_default().split(' ');
    let (method, target) = (words.next(), words.next().unwrap_or_default());
    if method != Some("GET") {
        return Err("405 Method Not Allowed");
    }
    // Reverse proxies often add a trailing slash, so ignore it.
    let path = target.split('?').next().unwrap_or_default();
    if path.trim_end_matches('/') != config.path.trim_end_matches('/') {
        return Err("404 Not Found");
    }
    let headers: Vec<(&str, &str)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.trim(), value.trim()))
        .collect();
    let has = |name: &str, token: &str| {
        headers
            .iter()
            .filter(|(of, _)| of.eq_ignore_ascii_case(name))
            .any(|(_, value)| value.split(',').any(|item| item.trim().eq_ignore_ascii_case(token)))
    };
    let one = |name: &str| {
        headers.iter().find(|(of, _)| of.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
    };
    if !has("Upgrade", "websocket") || !has("Connection", "upgrade") {
        return Err("426 Upgrade Required\r\nUpgrade: websocket");
    }
    let key = one("Sec-WebSocket-Key").ok_or("400 Bad Request")?;
    if one("Sec-WebSocket-Version") != Some("13") {
        return Err("426 Upgrade Required\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13");
    }
    let protocol = SUBPROTOCOLS.into_iter().find(|name| has("Sec-WebSocket-Protocol", name));
    if config.needs_subprotocol && protocol.is_none() {
        return Err("400 Bad Request");
    }
    if one("Origin").is_some_and(|origin| !admits_origin(config, origin)) {
        return Err("403 Forbidden");
    }
    let accept = accept_key(key);
    let protocol =
        protocol.map(|name| format!("Sec-WebSocket-Protocol: {name}\r\n")).unwrap_or_default();
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\n{protocol}\r\n"
    ))
}

fn admits_origin(config: &WsConfig, origin: &str) -> bool {
    if !config.allowed_origins.is_empty() {
        return config.allowed_origins.iter().any(|one| one.eq_ignore_ascii_case(origin));
    }
    let address = origin.split_once("://").map_or("", |(_, address)| address);
    let is_host = |host| {
        address.strip_prefix(host).is_some_and(|port| port.is_empty() || port.starts_with(':'))
    };
    !config.only_local_origins || ["localhost", "127.0.0.1", "[::1]"].into_iter().any(is_host)
}

fn accept_key(key: &str) -> String {
    let mut hash = Sha1::new();
    hash.update(key.as_bytes());
    hash.update(GUID);
    STANDARD.encode(hash.finalize())
}

/// Turns frames into MQTT bytes and back.
#[derive(Debug, Default)]
pub(crate) struct WsFilter {
    state: RefCell<Reading>,
}

/// The state of the WebSocket frame parser.
#[derive(Debug)]
struct Reading {
    /// The data frame whose payload is being read.
    data: Option<Payload>,
    /// A fragmented message is in progress, so the next data frame must be a continuation.
    in_message: bool,
    /// A Close frame has been received or sent.
    closed: bool,
    frame_bytes_max: u64,
}

impl Default for Reading {
    fn default() -> Self {
        Self { data: None, in_message: false, closed: false, frame_bytes_max: u64::MAX }
    }
}

#[derive(Debug)]
struct Payload {
    left: u64,
    mask: Mask,
}

/// A parsed WebSocket frame header.
struct Head {
    fin: bool,
    opcode: u8,
    len: u64,
    mask: [u8; 4],
    bytes: usize,
}

impl FilterLayer for WsFilter {
    fn process_read_buf(&self, buf: &FilterBuf<'_>) -> io::Result<()> {
        let mut replies = Vec::new();
        let closed = buf.with_read_buffers(|source, target| {
            let mut state = self.state.borrow_mut();
            if let Some(source) = source {
                state.read(source, target, &mut replies)?;
            }
            io::Result::Ok(state.closed)
        })?;
        if !replies.is_empty() {
            buf.with_write_buffers(|_, next| next.put_slice(&replies));
        }
        if closed {
            buf.io().close();
        }
        Ok(())
    }

    fn process_write_buf(&self, buf: &FilterBuf<'_>) -> io::Result<()> {
        buf.with_write_buffers(|from, to| {
            if !from.is_empty() {
                put_head(BINARY, from.len(), to);
                from.move_to(to);
            }
        });
        Ok(())
    }

    fn shutdown(&self, buf: &FilterBuf<'_>) -> io::Result<Poll<()>> {
        if !std::mem::replace(&mut self.state.borrow_mut().closed, true) {
            // Send a Close frame with status code 1000, normal closure.
            buf.with_write_buffers(|_, next| {
                put_head(CLOSE, 2, next);
                next.put_slice(&1_000u16.to_be_bytes());
            });
        }
        Ok(Poll::Ready(()))
    }
}

impl Reading {
    fn read(
        &mut self,
        source: &mut BytesMut,
        target: &mut BytesMut,
        replies: &mut Vec<u8>,
    ) -> io::Result<()> {
        loop {
            if let Some(payload) = &mut self.data {
                payload.copy(source, target);
                if payload.left > 0 {
                    return Ok(());
                }
                self.data = None;
            }
            let Some(head) = head(source)? else { return Ok(()) };
            match head.opcode {
                BINARY | CONTINUATION => self.begin_data(&head, source)?,
                CLOSE | PING | PONG => {
                    if !self.control(&head, source, replies)? {
                        return Ok(());
                    }
                }
                // Text frames are refused [MQTT-6.0.0-1].
                _ => return Err(protocol_error("only binary frames carry MQTT")),
            }
        }
    }

    fn begin_data(&mut self, head: &Head, source: &mut BytesMut) -> io::Result<()> {
        if (head.opcode == CONTINUATION) != self.in_message {
            return Err(protocol_error("a fragment out of order"));
        }
        if head.len > self.frame_bytes_max {
            return Err(protocol_error("a frame is longer than websocket.max_frame_size"));
        }
        self.in_message = !head.fin;
        source.advance_to(head.bytes);
        self.data = Some(Payload { left: head.len, mask: Mask(head.mask) });
        Ok(())
    }

    /// Handles a control frame. Returns false if the frame is still incomplete.
    fn control(
        &mut self,
        head: &Head,
        source: &mut BytesMut,
        replies: &mut Vec<u8>,
    ) -> io::Result<bool> {
        if !head.fin || head.len > 125 {
            return Err(protocol_error("a control frame is too long"));
        }
        let end = head.bytes + usize::try_from(head.len).unwrap_or(0);
        let Some(body) = source.get(head.bytes..end) else { return Ok(false) };
        let mut body = body.to_vec();
        Mask(head.mask).remove(&mut body);
        source.advance_to(end);
        let reply = match head.opcode {
            PING => Some(PONG),
            CLOSE if !self.closed => {
                self.closed = true;
                Some(CLOSE)
            }
            _ => None,
        };
        if let Some(opcode) = reply {
            replies.extend([0x80 | opcode, body.len() as u8]);
            replies.extend(body);
        }
        Ok(true)
    }
}

/// Feeds `pieces` to a new frame parser. Returns the decoded payload, the control replies, and
/// either whether the connection is closed or the first error.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn read_pieces<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<u8>, Vec<u8>, Result<bool, String>) {
    let mut state = Reading::default();
    let (mut source, mut target) = (BytesMut::new(), BytesMut::new());
    let mut replies = Vec::new();
    let mut result = Ok(());
    for piece in pieces {
        source.extend_from_slice(piece);
        result = state.read(&mut source, &mut target, &mut replies);
        if result.is_err() {
            break;
        }
    }
    let result = result.map(|()| state.closed).map_err(|error| error.to_string());
    (target.to_vec(), replies, result)
}

impl Payload {
    fn copy(&mut self, source: &mut BytesMut, target: &mut BytesMut) {
        let len = usize::try_from(self.left).unwrap_or(usize::MAX).min(source.len());
        let start = target.len();
        target.extend_from_slice(&source.split_to(len));
        self.mask.remove(target.get_mut(start..).unwrap_or_default());
        self.left -= len as u64;
    }
}

fn protocol_error(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Parses a frame header; `None` while it is incomplete (RFC 6455 §5.2).
fn head(source: &[u8]) -> io::Result<Option<Head>> {
    let &[first, second, ..] = source else { return Ok(None) };
    if first & 0x70 != 0 {
        return Err(protocol_error("reserved bits of a frame"));
    }
    if second & 0x80 == 0 {
        return Err(protocol_error("a client must mask its frames"));
    }
    let mut cursor = io::Cursor::new(source);
    // Report any parse error as a non-binary frame, because only a reserved opcode can cause one.
    let parsed = FrameHeader::parse(&mut cursor)
        .map_err(|_| protocol_error("only binary frames carry MQTT"))?;
    let Some((header, len)) = parsed else { return Ok(None) };
    let (mask, bytes) = (header.mask.unwrap_or_default(), cursor.position() as usize);
    Ok(Some(Head { fin: header.is_final, opcode: header.opcode.into(), len, mask, bytes }))
}

/// Writes the header of an unmasked, unfragmented frame.
fn put_head(opcode: u8, len: usize, to: &mut BytePages) {
    let header = FrameHeader { opcode: opcode.into(), ..FrameHeader::default() };
    let mut bytes = [0; 10];
    header
        .format(len as u64, &mut &mut bytes[..])
        .expect("an unmasked header has 10 bytes at most");
    to.put_slice(&bytes[..header.len(len as u64)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(first: u8, body: &[u8]) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
        let mut bytes = vec![first, 0x80 | body.len() as u8];
        bytes.extend(mask);
        bytes.extend(body.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        bytes
    }

    // The example key and response from RFC 6455 §1.3.
    #[test]
    fn accept_key_matches_the_rfc_6455_example() {
        assert_eq!(accept_key("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    // [MQTT-6.0.0-3] [MQTT-6.0.0-4]
    #[test]
    fn an_upgrade_without_the_subprotocol_is_refused() {
        let request = |protocol: &str| {
            format!(
                "GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: keep-alive, \
                 Upgrade\r\nSec-WebSocket-Key: k\r\nSec-WebSocket-Version: 13\r\n{protocol}"
            )
        };
        let config = WsConfig::default();
        let good = answer(&request("Sec-WebSocket-Protocol: mqttv3.1, mqtt"), &config).unwrap();
        assert!(good.contains("Sec-WebSocket-Protocol: mqtt\r\n"));
        assert!(answer(&request(""), &config).is_err());
        let other = WsConfig { path: "/other".into(), ..WsConfig::default() };
        assert!(answer(&request("Sec-WebSocket-Protocol: mqtt"), &other).is_err());
        let lenient = WsConfig { needs_subprotocol: false, ..WsConfig::default() };
        let plain = answer(&request(""), &lenient).unwrap();
        assert!(!plain.contains("Sec-WebSocket-Protocol"), "{plain}");
        let some = WsConfig {
            allowed_origins: vec!["https://ops.example.org".into()],
            ..WsConfig::default()
        };
        let from = |origin: &str| {
            answer(&request(&format!("Sec-WebSocket-Protocol: mqtt\r\n{origin}")), &some)
        };
        assert!(from("Origin: https://ops.example.org").is_ok());
        assert_eq!(from("Origin: https://evil.example.org"), Err("403 Forbidden"));
        assert!(from("").is_ok(), "a client without Origin is allowed");
    }

    #[test]
    fn listener_for_development_admits_only_pages_of_this_machine() {
        let config = WsConfig { only_local_origins: true, ..WsConfig::default() };
        for origin in ["http://localhost", "https://127.0.0.1:5173", "http://[::1]:80"] {
            assert!(admits_origin(&config, origin), "{origin}");
        }
        for origin in ["https://example.org", "http://localhost.example.org", "null"] {
            assert!(!admits_origin(&config, origin), "{origin}");
            assert!(admits_origin(&WsConfig::default(), origin), "{origin}");
        }
    }

    #[test]
    fn legacy_subprotocol_names_and_trailing_slash_are_accepted() {
        let request = |path: &str, protocol: &str| {
            format!(
                "GET {path} HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                 Sec-WebSocket-Key: k\r\nSec-WebSocket-Version: 13\r\n\
                 Sec-WebSocket-Protocol: {protocol}"
            )
        };
        let config = WsConfig::default();
        for protocol in ["mqttv3.1", "mqtt-v3.1.1"] {
            let response = answer(&request("/mqtt/?token=1", protocol), &config).unwrap();
            assert!(response.contains(&format!("Sec-WebSocket-Protocol: {protocol}\r\n")));
        }
        assert!(answer(&request("/mqtt/x", "mqtt"), &config).is_err());
        assert!(answer(&request("/mqtt", "wamp"), &config).is_err());
    }

    // RFC 9110 §15.5.22 requires an `Upgrade` header in a 426 response.
    #[test]
    fn plain_http_request_gets_426_upgrade_required() {
        let refused = answer("GET /mqtt HTTP/1.1\r\nHost: x", &WsConfig::default()).unwrap_err();
        assert!(refused.ends_with("\r\nUpgrade: websocket"), "{refused}");
    }

    #[test]
    fn frame_above_the_size_limit_is_refused() {
        let mut state = Reading { frame_bytes_max: 4, ..Reading::default() };
        let mut read = |bytes: &[u8]| {
            let mut source = BytesMut::copy_from_slice(bytes);
            state.read(&mut source, &mut BytesMut::new(), &mut Vec::new())
        };
        assert!(read(&frame(0x82, b"four")).is_ok());
        assert!(read(&frame(0x82, b"fives")).is_err());
    }

    // [MQTT-6.0.0-2]
    #[test]
    fn frames_are_decoded_when_fed_byte_by_byte() {
        let mut wire = frame(0x02, b"hel");
        wire.extend(frame(0x89, b"ping"));
        wire.extend(frame(0x80, b"lo"));
        let mut state = Reading::default();
        let (mut target, mut replies) = (BytesMut::new(), Vec::new());
        let mut source = BytesMut::new();
        for byte in wire {
            source.extend_from_slice(&[byte]);
            state.read(&mut source, &mut target, &mut replies).unwrap();
        }
        assert_eq!(&target[..], b"hello");
        assert_eq!(replies, b"\x8a\x04ping");
    }

    // [MQTT-6.0.0-1]
    #[test]
    fn text_and_unmasked_frames_are_refused() {
        let read = |bytes: &[u8]| {
            let mut source = BytesMut::copy_from_slice(bytes);
            Reading::default().read(&mut source, &mut BytesMut::new(), &mut Vec::new())
        };
        assert!(read(&frame(0x81, b"x")).is_err());
        assert!(read(&[0x82, 1, b'x', 0, 0, 0, 0]).is_err());
        assert!(read(&frame(0x80, b"x")).is_err(), "continuation without a first frame");
        assert!(read(&frame(0xc2, b"x")).is_err(), "reserved bits");
    }
}
