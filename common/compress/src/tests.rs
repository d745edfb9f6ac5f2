use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::*;

/// Builds a PUBLISH to topic `t`, with the remaining length padded to four bytes.
fn packet(payload: &[u8]) -> Vec<u8> {
    let length = 4 + payload.len();
    let digit =
        |place: usize| (length >> (7 * place)) as u8 & 0x7f | if place < 3 { 0x80 } else { 0 };
    [&[FIRST], &[0, 1, 2, 3].map(digit)[..], b"\0\x01t\0", payload].concat()
}

fn noise(bytes: usize) -> Vec<u8> {
    packet(&Vec::from_iter((0..bytes).map(|_| rand::random())))
}

fn compressor(effort: Effort, now: Instant) -> Compressor {
    Compressor::new(effort, usize::MAX, now).unwrap()
}

/// Decompresses `wire`, feeding it in pieces of `step` bytes.
fn read_all(wire: &[u8], step: usize) -> Result<Vec<u8>, Damaged> {
    let (mut reader, mut out, mut buffered) = (Decompressor::default(), Vec::new(), Vec::new());
    for piece in wire.chunks(step) {
        buffered.extend_from_slice(piece);
        loop {
            let (mut rest, before) = (&buffered[..], out.len());
            reader.read(&mut rest, &mut out)?;
            assert!(out.len() - before < 2 * CHUNK_BYTES);
            if rest.len() == buffered.len() {
                break;
            }
            buffered = rest.to_vec();
        }
    }
    Ok(out)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn mixed_plain_and_compressed_packets_round_trip(
        writes in prop::collection::vec((prop_oneof![0..64_usize, 0..80_000_usize], any::<bool>()), 1..8),
        step in prop_oneof![1..9_usize, 500..100_000_usize],
        packet_bytes_max in prop_oneof![256..300_usize, Just(usize::MAX)],
    ) {
        let now = Instant::now();
        let (mut writer, mut wire, mut plain) = (Compressor::new(Effort::Limited, packet_bytes_max, now).unwrap(), Vec::new(), Vec::new());
        for (bytes, is_noise) in writes {
            let bytes = if step < 9 { bytes % 3_000 } else { bytes };
            let packet = if is_noise { noise(bytes) } else { packet(&vec![b'x'; bytes]) };
            wire.extend(writer.compress(now, &[&packet[..3], &packet[3..]]).unwrap_or_else(|| packet.clone()));
            plain.extend(packet);
        }
        prop_assert!(read_all(&wire, step).unwrap() == plain);
    }

    #[test]
    fn decompressing_a_random_packet_never_exceeds_the_chunk_size_limit(payload in prop::collection::vec(any::<u8>(), 0..120)) {
        let wire = [&[FIRST, 5 + payload.len() as u8][..], &HEAD, &payload].concat();
        prop_assert!(read_all(&wire, 7).unwrap_or_default().len() <= CHUNK_BYTES);
    }
}

#[test]
fn oversized_compressed_packet_is_rejected() {
    let mut deflated = Vec::with_capacity(1_000);
    let mut stream = flate2::Compress::new(flate2::Compression::best(), false);
    stream.compress_vec(&[0; CHUNK_BYTES + 1], &mut deflated, flate2::FlushCompress::Sync).unwrap();
    let payload = deflated.strip_suffix(&FLUSH_END).unwrap();
    assert_eq!(
        read_all(&[&[FIRST, 5 + payload.len() as u8][..], &HEAD, payload].concat(), 100),
        Err(Damaged)
    );
    assert_eq!(read_all(&[&[FIRST, 0xff, 0xff, 0x7f][..], &HEAD].concat(), 100), Err(Damaged));
}

#[test]
fn repeated_message_shrinks_and_acks_stay_uncompressed() {
    let (now, message) = (Instant::now(), noise(200));
    let mut writer = compressor(Effort::Limited, now);
    assert_eq!(writer.compress(now, &[&[0x40, 2, 0, 1]]), None);
    writer.compress(now, &[&message]).unwrap();
    assert!(writer.compress(now, &[&message]).unwrap().len() < 16);
}

#[test]
fn incompressible_write_suspends_compression_of_large_writes() {
    let now = Instant::now();
    let mut writer = compressor(Effort::Unlimited, now);
    assert_eq!((0..34).filter(|_| writer.compress(now, &[&noise(4_000)]).is_some()).count(), 2);
    writer.compress(now, &[&noise(4_000)]).unwrap();
    assert!(
        writer.compress(now, &[&packet(&[b'x'; 100])]).is_some(),
        "small writes are still compressed"
    );
}

#[test]
fn rate_limited_mode_compresses_256_kib_per_second_after_an_initial_burst() {
    let (start, message) = (Instant::now(), packet(&[b'x'; 65_536 - 9]));
    for (effort, expected) in [(Effort::Limited, [32, 4]), (Effort::Unlimited, [50, 50])] {
        let mut writer = compressor(effort, start);
        let mut count =
            |now| (0..50).filter(|_| writer.compress(now, &[&message]).is_some()).count();
        assert_eq!([count(start), count(start + Duration::from_secs(1))], expected);
    }
}

#[test]
fn compression_counts_as_agreed_only_after_a_complete_acceptance_packet() {
    let accepted = [&Effort::Unlimited.acceptance()[..], &[0xc0, 0]].concat();
    let mut input = &accepted[..];
    assert_eq!(
        (OfferResponse::take(&mut input), input),
        (OfferResponse::Accepted(Effort::Unlimited), &[0xc0, 0][..])
    );
    assert_eq!(OfferResponse::take(&mut &accepted[..7]), OfferResponse::Incomplete);
    assert_eq!(OfferResponse::take(&mut &[0xc0, 0][..]), OfferResponse::Declined);
}
