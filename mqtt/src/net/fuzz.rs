//! The fuzz targets `ws_frames` and `proxy_header`. They check that the result does not depend on
//! how the input is split into reads, and that no input causes a panic.

use std::net::SocketAddr;

use ntex_bytes::BytesMut;

use super::{proxy, ws};
use crate::config::WsConfig;

/// Maximum input length that is examined, because the cost is quadratic.
const LEN_MAX: usize = 600;

/// Parses `data` as a WebSocket upgrade request, and as a stream of WebSocket frames.
///
/// # Panics
/// If the frames decode differently when they arrive byte by byte.
pub fn ws_frames(data: &[u8]) {
    let data = data.get(..LEN_MAX).unwrap_or(data);
    let request = String::from_utf8_lossy(data);
    // Only check that this does not panic; the result is irrelevant.
    let _ = ws::answer(&request, &WsConfig::default());
    let whole = ws::read_pieces([data]);
    let bytes = ws::read_pieces(data.chunks(1));
    assert_eq!(whole, bytes, "one piece and single bytes");
}

/// Parses `data` as a PROXY protocol header of version 1 or 2.
///
/// # Panics
/// If the bytes after a header change the parsed address, or are consumed with it.
pub fn proxy_header(data: &[u8]) {
    let data = data.get(..LEN_MAX).unwrap_or(data);
    let found = (0..=data.len()).find_map(|len| {
        let (address, left) = take(data.get(..len).unwrap_or_default())?;
        Some((len, address, left))
    });
    let Some((len, address, left)) = found else { return };
    if let Ok(address) = address {
        assert_eq!(left, 0, "the shortest complete header leaves no bytes");
        let (whole, rest) = take(data).expect("more bytes do not make it incomplete");
        assert_eq!((whole.ok(), rest), (Some(address), data.len() - len));
    }
}

/// Returns the parse result and the number of bytes left, or `None` if the header is incomplete.
fn take(bytes: &[u8]) -> Option<(Result<Option<SocketAddr>, ()>, usize)> {
    let mut buf = BytesMut::copy_from_slice(bytes);
    let taken = proxy::take_header(&mut buf);
    match taken {
        Ok(None) => None,
        Ok(Some(address)) => Some((Ok(address), buf.len())),
        Err(_) => Some((Err(()), buf.len())),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn websocket_and_proxy_parsers_do_not_panic_on_random_bytes(data in vec(any::<u8>(), 0..300)) {
            ws_frames(&data);
            proxy_header(&data);
        }

        #[test]
        fn masked_frames_decode_the_same_whole_or_byte_by_byte(
            frames in vec((any::<u8>(), 0..4_u8, vec(any::<u8>(), 0..126)), 1..6),
        ) {
            let mut data = Vec::new();
            for (first, opcode, body) in frames {
                let opcode = [0, 2, 9, 8][usize::from(opcode)];
                data.extend([first & 0x80 | opcode, 0x80 | body.len() as u8, 1, 2, 3, 4]);
                data.extend(body);
            }
            ws_frames(&data);
        }

        #[test]
        fn proxy_v1_and_v2_headers_are_unaffected_by_trailing_bytes(
            start in any::<bool>(), rest in vec(any::<u8>(), 0..60), text in "[ 0-9.:TCPUNKOW46]{0,60}",
        ) {
            let v1 = [b"PROXY TCP", text.as_bytes(), b"\r\n", &rest].concat();
            let v2 = [b"\r\n\r\n\0\r\nQUIT\n\x21".as_slice(), &rest].concat();
            proxy_header(if start { &v1 } else { &v2 });
        }
    }

    #[test]
    fn websocket_and_proxy_fuzz_targets_pass_on_their_stored_corpus() {
        type Target = (&'static str, fn(&[u8]));
        let targets: [Target; 2] = [("ws_frames", ws_frames), ("proxy_header", proxy_header)];
        for (name, target) in targets {
            let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(name);
            for entry in std::fs::read_dir(corpus).unwrap() {
                target(&std::fs::read(entry.unwrap().path()).unwrap());
            }
        }
    }
}
