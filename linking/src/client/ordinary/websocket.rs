//! MQTT over WebSocket (MQTT 5.0 §6) as a client: the upgrade, then frames between two buffers.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ntex_bytes::{Bytes, BytesMut};
use ntex_codec::BytesCodec;
use ntex_io::IoBoxed;
use sha1::{Digest, Sha1};
use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};
use tungstenite::protocol::{Role, WebSocketConfig};
use tungstenite::{Error, Message, WebSocket};

const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// Servers limit the size of frames, and a packet may span several [MQTT-6.0.0-2].
const SENT_FRAME_BYTES: usize = 32 << 10;
/// A frame has to be held whole, even if the message in it is too large and gets dropped.
const RECEIVED_FRAME_BYTES_MAX: usize = 257 << 20;
/// RFC 6455 §1.3.
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// What the library takes for a socket. Both buffers are emptied by each call.
#[derive(Default)]
struct Buffers {
    received: VecDeque<u8>,
    to_send: Vec<u8>,
}

impl Read for Buffers {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            self.received.read(into)
        }
    }
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to_send.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct Frames(WebSocket<Buffers>);

impl Frames {
    pub(super) async fn upgrade(io: &IoBoxed, host: &str, path: &str) -> Result<Self, Reason> {
        let refused = |detail: &str| Reason::with_detail(ReasonWord::WebsocketRefused, detail);
        let key = STANDARD.encode(rand::random::<[u8; 16]>());
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
        );
        let _ = io.encode(Bytes::from(request), &BytesCodec);
        let mut bytes = Vec::new();
        while bytes.len() < RESPONSE_BYTES_MAX {
            let more = super::read(io).await.map_err(|reason| match reason.word {
                ReasonWord::ConnectionLost => refused(CLOSED_EARLY),
                _ => reason,
            })?;
            bytes.extend_from_slice(&more);
            let mut headers = [httparse::EMPTY_HEADER; 64];
            let mut response = httparse::Response::new(&mut headers);
            let parsed = response.parse(&bytes).map_err(|_| refused("the answer is not HTTP"))?;
            let httparse::Status::Complete(end) = parsed else { continue };
            if response.code != Some(101) {
                return Err(refused(&format!("HTTP status {}", response.code.unwrap_or_default())));
            }
            let proof = STANDARD.encode(Sha1::digest(format!("{key}{GUID}")));
            let accept = response
                .headers
                .iter()
                .find(|it| it.name.eq_ignore_ascii_case("sec-websocket-accept"));
            if accept.is_none_or(|accept| accept.value != proof.as_bytes()) {
                return Err(refused("Sec-WebSocket-Accept is wrong"));
            }
            let most = Some(RECEIVED_FRAME_BYTES_MAX);
            let config = WebSocketConfig::default()
                .read_buffer_size(16 << 10)
                .max_frame_size(most)
                .max_message_size(most);
            let buffers = Buffers { received: bytes.split_off(end).into(), to_send: Vec::new() };
            return Ok(Self(WebSocket::from_raw_socket(buffers, Role::Client, Some(config))));
        }
        Err(refused("the HTTP headers are too long"))
    }

    /// The frames for `bytes`, after any that answer the server's pings.
    pub(super) fn wrap(&mut self, bytes: &[u8]) -> Bytes {
        // Writing fails only after a close, which the reader reports.
        for part in bytes.chunks(SENT_FRAME_BYTES) {
            let _ = self.0.write(Message::binary(part.to_vec()));
        }
        let _ = self.0.flush();
        std::mem::take(&mut self.0.get_mut().to_send).into()
    }

    pub(super) fn unwrap_into(&mut self, bytes: &[u8], into: &mut BytesMut) -> Result<(), Reason> {
        self.0.get_mut().received.extend(bytes);
        loop {
            match self.0.read() {
                Ok(Message::Binary(content)) => into.extend_from_slice(&content),
                Ok(Message::Text(_)) => return Err(super::not_mqtt("a WebSocket text frame")),
                Ok(_) => {}
                // The end of TCP follows a close frame; the packets before it still count.
                Err(Error::Io(_) | Error::ConnectionClosed) => return Ok(()),
                Err(error) => {
                    return Err(Reason::with_detail(
                        ReasonWord::ConnectionLost,
                        &error.to_string(),
                    ));
                }
            }
        }
    }
}
