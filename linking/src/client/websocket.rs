//! Client-side framing for MQTT over WebSocket (MQTT 5.0 §6). Works on in-memory buffers.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use ntex_bytes::BytesMut;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tungstenite::protocol::{Role, WebSocketConfig};
use tungstenite::{Error, Message, WebSocket};

/// Size of outgoing frames. Servers limit it, and a packet may span several frames [MQTT-6.0.0-2].
const SENT_FRAME_BYTES: usize = 32 << 10;
/// Maximum incoming frame size. A frame is buffered whole, even if its message is then dropped as
/// oversized.
const RECEIVED_FRAME_BYTES_MAX: usize = 257 << 20;

/// An in-memory stand-in for the socket that tungstenite expects. `wrap` drains its output, and
/// `unwrap_into` its input.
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
    /// Starts framing. `received` holds any bytes that arrived after the HTTP upgrade response.
    pub(super) fn new(received: &[u8]) -> Self {
        let most = Some(RECEIVED_FRAME_BYTES_MAX);
        let config = WebSocketConfig::default()
            .read_buffer_size(16 << 10)
            .max_frame_size(most)
            .max_message_size(most);
        let buffers = Buffers { received: received.to_vec().into(), to_send: Vec::new() };
        Self(WebSocket::from_raw_socket(buffers, Role::Client, Some(config)))
    }

    /// Encodes `bytes` as frames, preceded by any pending replies to the server's pings.
    pub(super) fn wrap(&mut self, bytes: &[u8]) -> Vec<u8> {
        // Ignore write errors: they occur only after the WebSocket has closed, which the reading
        // side reports.
        for part in bytes.chunks(SENT_FRAME_BYTES) {
            let _ = self.0.write(Message::binary(part.to_vec()));
        }
        let _ = self.0.flush();
        std::mem::take(&mut self.0.get_mut().to_send)
    }

    pub(super) fn unwrap_into(&mut self, bytes: &[u8], into: &mut BytesMut) -> Result<(), Reason> {
        self.0.get_mut().received.extend(bytes);
        loop {
            match self.0.read() {
                Ok(Message::Binary(content)) => into.extend_from_slice(&content),
                Ok(Message::Text(_)) => {
                    return Err(Reason::with_detail(ReasonWord::NotMqtt, "a WebSocket text frame"));
                }
                Ok(_) => {}
                // No more input, or a close frame: return the data read so far. The end of the
                // connection is reported when TCP closes.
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
