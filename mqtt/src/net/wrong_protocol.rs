//! Clients on the wrong port: what they speak, and what they and the log are told.

use ntex_io::{Filter, Io};

/// How a TLS client begins.
const TLS_HANDSHAKE: u8 = 22;
/// What it is told where nobody speaks TLS: the fatal alert `unexpected_message` (RFC 8446 §6).
const TLS_REFUSAL: [u8; 7] = [21, 3, 1, 0, 2, 2, 10];
const SPEAKS_TLS: &str =
    "the client speaks TLS, and this listener does not; it needs one of ssl or wss";

/// Who begins with something else than CONNECT.
pub(crate) fn instead_of_connect(bytes: &[u8]) -> &'static str {
    match bytes {
        [TLS_HANDSHAKE, ..] => SPEAKS_TLS,
        [b'G' | b'P' | b'H' | b'O', b'A'..=b'Z', ..] => {
            "the client speaks HTTP; WebSocket clients need a listener of ws or wss"
        }
        _ => "the first packet is not CONNECT",
    }
}

/// Who begins with something else than an HTTP request; `None`: nobody, so far.
pub(crate) fn instead_of_http(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [] => None,
        [first, ..] if first.is_ascii_alphabetic() => None,
        [TLS_HANDSHAKE, ..] => Some(SPEAKS_TLS),
        _ => Some(
            "the client does not speak HTTP; MQTT without WebSocket needs a listener of tcp or ssl",
        ),
    }
}

/// Sends the alert to a client of TLS, which understands nothing else. Whether it was one.
pub(crate) async fn send_tls_alert<F: Filter>(io: &Io<F>) -> bool {
    io.with_read_buf(|buf| buf.first() == Some(&TLS_HANDSHAKE))
        && io.encode_slice(&TLS_REFUSAL).is_ok()
        && io.flush(true).await.is_ok()
}
