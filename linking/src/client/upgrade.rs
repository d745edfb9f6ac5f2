//! The HTTP request that turns a connection into a WebSocket (RFC 6455 §4.1).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ntex_bytes::BytesMut;
use sha1::{Digest, Sha1};
use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};

use super::stream::Stream;
use super::websocket::Frames;

const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The constant from which `Sec-WebSocket-Accept` is computed (RFC 6455 §1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

pub(super) async fn upgrade(stream: &Stream, host: &str, path: &str) -> Result<(), Reason> {
    let refused = |detail: &str| Reason::with_detail(ReasonWord::WebsocketRefused, detail);
    let key = STANDARD.encode(rand::random::<[u8; 16]>());
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
    );
    stream.write(&[request.as_bytes()]);
    let mut bytes = BytesMut::new();
    while bytes.len() < RESPONSE_BYTES_MAX {
        stream.read(&mut bytes).await.map_err(|reason| match reason.word {
            ReasonWord::ConnectionLost => refused(CLOSED_EARLY),
            _ => reason,
        })?;
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response.parse(&bytes).map_err(|_| refused("the response is not HTTP"))?;
        let httparse::Status::Complete(end) = parsed else { continue };
        if response.code != Some(101) {
            return Err(refused(&format!("HTTP status {}", response.code.unwrap_or_default())));
        }
        let proof = STANDARD.encode(Sha1::digest(format!("{key}{GUID}")));
        let accept =
            response.headers.iter().find(|it| it.name.eq_ignore_ascii_case("sec-websocket-accept"));
        if accept.is_none_or(|accept| accept.value != proof.as_bytes()) {
            return Err(refused("Sec-WebSocket-Accept is wrong"));
        }
        stream.use_frames(Frames::new(bytes.get(end..).unwrap_or_default()));
        return Ok(());
    }
    Err(refused("the HTTP headers are too long"))
}
