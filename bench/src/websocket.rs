//! The client side of MQTT over WebSocket (MQTT 5.0 §6), without TLS. Each write is one frame.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Bytes, Error, Message};

const RESPONSE_BYTES_MAX: usize = 4_096;

/// Performs the HTTP upgrade on a blocking socket. The key is constant and the accept header is not
/// checked, because the server is a broker that we started.
pub(crate) fn upgrade(socket: &mut TcpStream) -> anyhow::Result<Frames> {
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: {}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Protocol: mqtt\r\n\r\n",
        socket.peer_addr()?
    );
    socket.set_read_timeout(Some(Duration::from_secs(30)))?;
    socket.write_all(request.as_bytes())?;
    // Read single bytes, so that a frame after the response stays in the socket.
    let (mut response, mut byte) = (Vec::new(), [0]);
    while !response.ends_with(b"\r\n\r\n") && response.len() < RESPONSE_BYTES_MAX {
        socket.read_exact(&mut byte).context("no response to the WebSocket upgrade")?;
        response.extend(byte);
    }
    let response = String::from_utf8_lossy(&response);
    ensure!(response.starts_with("HTTP/1.1 101"), "the WebSocket upgrade was refused: {response}");
    Ok(Frames::new(Role::Client))
}

/// The framing state of one non-blocking connection.
pub(crate) struct Frames {
    context: WebSocketContext,
    /// The part of the last received message that `read` has not returned yet.
    unread: Bytes,
    /// Whether a frame is waiting to be written to the socket.
    pub(crate) wants_write: bool,
}

impl Frames {
    fn new(role: Role) -> Self {
        let config = WebSocketConfig::default().read_buffer_size(16 << 10);
        let context = WebSocketContext::new(role, Some(config));
        Self { context, unread: Bytes::new(), wants_write: false }
    }

    /// Flushes the waiting frame, then accepts `bytes`. Call it until `wants_write` is false.
    pub(crate) fn write(
        &mut self,
        socket: &mut (impl Read + Write),
        bytes: &[u8],
    ) -> io::Result<usize> {
        self.context.flush(socket).map_err(into_io)?;
        self.wants_write = !bytes.is_empty();
        if bytes.is_empty() {
            return Ok(0);
        }
        match self.context.write(socket, Message::binary(bytes.to_vec())).map_err(into_io) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            // tungstenite keeps the frame if the socket is full.
            _ => Ok(bytes.len()),
        }
    }

    pub(crate) fn read(
        &mut self,
        socket: &mut (impl Read + Write),
        chunk: &mut [u8],
    ) -> io::Result<usize> {
        while self.unread.is_empty() {
            match self.context.read(socket).map_err(into_io)? {
                Message::Binary(bytes) => self.unread = bytes,
                Message::Close(_) => return Ok(0),
                _ => {}
            }
        }
        let part = self.unread.split_to(self.unread.len().min(chunk.len()));
        chunk[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}

fn into_io(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn message_larger_than_the_socket_buffer_arrives_once_and_whole() -> io::Result<()> {
        let (mut near, mut far) = UnixStream::pair()?;
        near.set_nonblocking(true)?;
        far.set_nonblocking(true)?;
        let (mut client, mut server) = (Frames::new(Role::Client), Frames::new(Role::Server));
        let sent: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        assert_eq!(client.write(&mut near, &sent)?, sent.len());
        let (mut received, mut chunk) = (Vec::new(), [0; 4_096]);
        while client.wants_write {
            if let Err(error) = client.write(&mut near, &[]) {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
            }
            while let Ok(count) = server.read(&mut far, &mut chunk) {
                received.extend_from_slice(&chunk[..count]);
            }
        }
        assert!(received == sent);
        Ok(())
    }
}
