//! Body of the fuzz target `snapshot_decode`: untrusted snapshots and log entries.

use crate::snapshot::{CHUNK_HEAD, KIND_RECORDS, chunk};
use crate::{Changes, SnapshotDecoder, State, decode_applied, decode_batch};

/// Maximum snapshot size that the target reads.
const BYTES_MAX: u64 = 1 << 20;

/// The first byte selects how the rest is used: as a raw snapshot stream, as records that are
/// wrapped in chunks with valid checksums, or as a log entry.
///
/// # Panics
/// If a decoded state does not survive a snapshot round trip, or applying an entry to it panics.
pub fn snapshot_decode(data: &[u8]) {
    match data.split_first() {
        Some((0, stream)) => raw_stream(stream),
        Some((1, body)) => with_valid_checksums(body),
        Some((_, body)) => log_entry(&mut State::default(), body),
        None => {}
    }
}

/// Decodes a raw stream, and checks that the result is the same whether it arrives whole or in two
/// pieces.
fn raw_stream(stream: &[u8]) {
    let (head, tail) = stream.split_at(stream.len() / 2);
    let at_once = read(&[stream]);
    assert_eq!(read(&[head, tail]), at_once);
    if let Some(state) = at_once {
        assert_round_trip(&state);
    }
}

fn read(pieces: &[&[u8]]) -> Option<State> {
    let mut decoder = SnapshotDecoder::new(BYTES_MAX);
    pieces.iter().try_for_each(|piece| decoder.push(piece)).ok()?;
    decoder.finish().ok()
}

/// Reads one or more `length u16 | records` groups as snapshot chunks, then applies the remaining
/// bytes to the resulting state as a log entry.
fn with_valid_checksums(mut body: &[u8]) {
    let mut decoder = SnapshotDecoder::new(BYTES_MAX);
    let header = State::default().snapshot().encode_chunks().next().unwrap_or_default();
    assert!(header.len() > CHUNK_HEAD && decoder.push(&header).is_ok(), "the header is valid");
    while let Some((length, rest)) = body.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes(*length));
        let Some((records, rest)) = rest.split_at_checked(length) else { break };
        if decoder.push(&chunk(KIND_RECORDS, records)).is_err() {
            return;
        }
        body = rest;
    }
    let Ok(mut state) = decoder.finish_unsealed() else { return };
    assert_round_trip(&state);
    log_entry(&mut state, body);
}

/// If `body` decodes as a batch, applies it to two equal states and checks that they stay equal.
fn log_entry(state: &mut State, body: &[u8]) {
    let _ = decode_applied(body);
    let Ok(batch) = decode_batch(body) else { return };
    if !batch.is_supported() {
        return;
    }
    let mut twin = state.clone();
    let index = state.applied().saturating_add(1);
    let replies = state.apply(index, &batch, &mut Changes::default());
    assert_eq!(replies.len(), batch.commands.len());
    assert_eq!(twin.apply(index, &batch, &mut Changes::default()), replies);
    assert_eq!(twin.digest(), state.digest());
    assert_round_trip(state);
}

fn assert_round_trip(state: &State) {
    let mut decoder = SnapshotDecoder::new(u64::MAX);
    for chunk in state.snapshot().encode_chunks() {
        decoder.push(&chunk).expect("the encoded snapshot is well formed");
    }
    assert_eq!(&decoder.finish().expect("the encoded snapshot is consistent"), state);
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn snapshot_and_log_decoders_never_panic_on_random_bytes(data in vec(any::<u8>(), 0..400), kind in 0_u8..3) {
            let data = [&[kind][..], &data].concat();
            super::snapshot_decode(&data);
        }

        /// Small byte values are valid record kinds, lengths and IDs, so these inputs get further
        /// into the decoder.
        #[test]
        fn snapshot_and_log_decoders_never_panic_on_random_low_valued_bytes(data in vec(0_u8..24, 0..200), kind in 1_u8..3) {
            let length = u16::try_from(data.len() / 2).unwrap().to_le_bytes();
            let data = [&[kind][..], &length, &data].concat();
            super::snapshot_decode(&data);
        }
    }

    #[test]
    fn snapshot_fuzz_corpus_passes() {
        let corpus =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/snapshot_decode");
        for entry in std::fs::read_dir(corpus).unwrap() {
            super::snapshot_decode(&std::fs::read(entry.unwrap().path()).unwrap());
        }
    }
}
