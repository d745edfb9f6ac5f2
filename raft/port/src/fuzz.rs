//! Body of the fuzz target `raft_frame`: untrusted bytes on the cluster port.

use bytes::BytesMut;

use crate::{FRAME_BYTES_MAX, Frame, FrameDecoder};

/// How much memory the decoder may reserve beyond the bytes received; see `frame.rs`.
const AHEAD_BYTES_MAX: usize = 1024 * 1024;

/// Feeds the input to the decoder in chunks, whose size is the first byte, and re-encodes the
/// decoded frames.
///
/// # Panics
/// If the result depends on the chunk size, the frames do not round-trip, or the decoder reserves
/// too much memory.
pub fn raft_frame(data: &[u8]) {
    let Some((&piece, stream)) = data.split_first() else { return };
    let in_pieces = frames(stream, usize::from(piece).max(1));
    let at_once = frames(stream, stream.len().max(1));
    assert_eq!(in_pieces, at_once);
    let (frames_read, whole) = in_pieces;
    let mut written = BytesMut::new();
    for frame in &frames_read {
        frame.encode(&mut written);
    }
    assert!(stream.starts_with(&written), "the re-encoded frames differ from the input");
    assert!(!whole || frames(&written, 7) == (frames_read, true));
}

/// The frames of a stream, and whether it ended without an error.
fn frames(stream: &[u8], piece: usize) -> (Vec<Frame>, bool) {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut read = Vec::new();
    for bytes in stream.chunks(piece) {
        decoder.buffer_mut().extend_from_slice(bytes);
        loop {
            match decoder.decode() {
                Ok(Some(frame)) => read.push(frame),
                Ok(None) => break,
                Err(_) => return (read, false),
            }
        }
        assert!(decoder.buffer_mut().capacity() <= 2 * stream.len() + AHEAD_BYTES_MAX);
    }
    (read, true)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn random_bytes_decode_to_frames_or_an_error(data in vec(any::<u8>(), 0..600)) {
            super::raft_frame(&data);
        }

        #[test]
        fn nearly_valid_frames_decode_or_return_an_error(
            piece in any::<u8>(),
            frames in vec((1_u8..14, vec(any::<u8>(), 0..40), 0_u32..3), 0..8),
        ) {
            let mut data = vec![piece];
            for (kind, body, lie) in frames {
                let length = body.len() as u32 + 2 + lie / 2;
                data.extend_from_slice(&length.to_be_bytes());
                data.extend_from_slice(&[1, kind]);
                data.extend_from_slice(&body);
            }
            super::raft_frame(&data);
        }
    }

    #[test]
    fn frame_decoder_handles_all_saved_fuzzer_inputs() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/raft_frame");
        for entry in std::fs::read_dir(corpus).unwrap() {
            super::raft_frame(&std::fs::read(entry.unwrap().path()).unwrap());
        }
    }
}
