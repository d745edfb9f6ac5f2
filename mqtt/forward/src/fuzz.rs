//! The fuzz target `peer_frame`: any input is either rejected or survives an encoding round trip.

use crate::{Frame, decode_record, encode_record};

/// Decodes `data` as a frame from a peer and as a spool record and, if it is valid, checks the round trip.
///
/// # Panics
/// If an accepted value differs after it is encoded and decoded again.
pub fn peer_frame(data: &[u8]) {
    let bytes = bytes::Bytes::copy_from_slice(data);
    if let Ok(frame) = Frame::decode(&bytes) {
        assert_eq!(Frame::decode(&frame.encode().into()).ok(), Some(frame));
    }
    if let Some((stream, items)) = decode_record(&bytes) {
        for item in items {
            let written = encode_record(stream, &item).into();
            assert_eq!(decode_record(&written), Some((stream, vec![item])));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::peer_frame;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_the_frame_decoder(
            data in vec(any::<u8>(), 0..300),
            kind in 0..3_u8,
        ) {
            peer_frame(&data);
            peer_frame(&[&[1, kind], data.as_slice()].concat());
            peer_frame(&[&[2, kind], data.as_slice()].concat());
        }
    }

    #[test]
    fn each_fuzz_corpus_input_is_rejected_or_round_trips_as_a_peer_frame() {
        let corpus =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/peer_frame");
        for entry in std::fs::read_dir(corpus).unwrap() {
            peer_frame(&std::fs::read(entry.unwrap().path()).unwrap());
        }
    }
}
