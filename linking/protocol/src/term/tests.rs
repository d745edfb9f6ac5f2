use super::*;
use bytes::Bytes;
use proptest::prelude::*;

const LIMITS: DecodeLimits = DecodeLimits { depth: 16, terms: 1000, inflated_bytes: 64 * 1024 };

fn fails(bytes: &[u8]) -> TermError {
    decode(bytes, LIMITS).unwrap_err()
}

fn with_version(term: &[u8]) -> Vec<u8> {
    [&[131], term].concat()
}

/// Checks that exactly the bytes of `term` are skipped, and that every shorter input is refused.
fn assert_skipped(term: &[u8]) {
    let pair = with_version(&[&[104, 2], term, &[97, 7]].concat());
    let expected = Term::Tuple(vec![Term::Opaque, Term::Int(7)]);
    assert_eq!(
        decode(&pair, LIMITS),
        Ok(Decoded { term: expected, trailing_bytes: 0 }),
        "{term:?}"
    );
    for length in 0..term.len() {
        fails(&with_version(&term[..length]));
    }
}

#[test]
fn current_and_legacy_term_tags_are_decoded() {
    let atom = |text: &'static str| Term::Atom(AtomText(text.into()));
    let cases: [(&[u8], Term<'_>); 12] = [
        (&[97, 255], Term::Int(255)),
        (&[98, 255, 255, 255, 255], Term::Int(-1)),
        (&[110, 1, 1, 5], Term::Int(-5)),
        (&[110, 8, 1, 0, 0, 0, 0, 0, 0, 0, 128], Term::Int(i64::MIN)),
        (&[111, 0, 0, 0, 9, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0], Term::Int(1)),
        (&[70, 0x3f, 0xf0, 0, 0, 0, 0, 0, 0], Term::Float(1.0)),
        (&[100, 0, 2, b'o', b'k'], atom("ok")),
        (&[115, 2, b'o', 0xe9], atom("oé")),
        (&[118, 0, 2, b'o', b'k'], atom("ok")),
        (&[119, 2, b'o', b'k'], atom("ok")),
        (&[105, 0, 0, 0, 1, 106], Term::Tuple(vec![Term::List(vec![])])),
        (&[107, 0, 2, 1, 2], Term::ByteList(&[1, 2])),
    ];
    for (bytes, term) in cases {
        assert_eq!(decode(&with_version(bytes), LIMITS).unwrap().term, term, "{bytes:?}");
    }
    let text_float = [&[99][..], b"1.50000000000000000000e+00", &[0; 5]].concat();
    assert_eq!(decode(&with_version(&text_float), LIMITS).unwrap().term, Term::Float(1.5));
}

#[test]
fn integers_beyond_64_bits_are_opaque_and_boundary_values_accepted() {
    let too_large: [&[u8]; 3] = [
        &[110, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
        &[110, 8, 0, 0, 0, 0, 0, 0, 0, 0, 128],
        &[110, 8, 1, 1, 0, 0, 0, 0, 0, 0, 128],
    ];
    too_large.into_iter().for_each(assert_skipped);
    assert_eq!(fails(&[131, 110, 1, 2, 0]), TermError::BadSign);
    for value in [0, 255, 256, -1, i64::from(i32::MAX), i64::MAX, i64::MIN, 1_790_000_000_123] {
        let mut out = Encoder::default();
        out.int(value);
        assert_eq!(decode(&out.finish(), LIMITS).unwrap().term, Term::Int(value));
    }
}

// W-51
#[test]
fn functions_pids_references_ports_and_bit_strings_are_skipped() {
    let atom: &[u8] = &[119, 1, b'n'];
    let with_node = |head: &[u8], bytes: usize| [head, atom, &vec![1; bytes]].concat();
    let terms = [
        vec![77, 0, 0, 0, 2, 3, 0xff, 0xe0],
        with_node(&[88], 12),
        with_node(&[103], 9),
        with_node(&[89], 8),
        with_node(&[102], 5),
        with_node(&[120], 12),
        with_node(&[101], 5),
        with_node(&[90, 0, 3], 16),
        with_node(&[114, 0, 3], 13),
        [&[112, 0, 0, 0, 54][..], &[1; 50]].concat(),
        [&[113], atom, atom, &[97, 2]].concat(),
        [&[117, 0, 0, 0, 1], &with_node(&[103], 9)[..], atom, &[97, 0, 97, 0, 106]].concat(),
    ];
    terms.iter().for_each(|term| assert_skipped(term));
}

#[test]
fn skipped_terms_count_towards_the_depth_limit() {
    assert_eq!(fails(&with_version(&[88; 1_000_000])), TermError::TooDeep);
    let tails = [108, 0, 0, 0, 0].repeat(100_000);
    assert_eq!(fails(&with_version(&tails)), TermError::TooDeep);
}

#[test]
fn tags_that_begin_no_term_are_refused() {
    for tag in [82, 131, 80, 0, 255] {
        assert_eq!(fails(&[131, tag]), TermError::UnsupportedTag(tag));
    }
}

#[test]
fn huge_declared_element_count_is_refused_before_allocating() {
    for tag in [105, 108, 116, 109] {
        let claim = [131, tag, 0xff, 0xff, 0xff, 0xff];
        let error = fails(&claim);
        assert!(matches!(error, TermError::CountBeyondInput | TermError::Truncated), "{error:?}");
    }
}

#[test]
fn term_nested_beyond_the_depth_limit_is_refused() {
    let nested = |levels: usize| {
        let mut bytes = vec![131];
        bytes.extend([104, 1].repeat(levels));
        bytes.push(106);
        bytes
    };
    assert!(decode(&nested(16), LIMITS).is_ok());
    assert_eq!(fails(&nested(17)), TermError::TooDeep);
    assert_eq!(fails(&nested(1_000_000)), TermError::TooDeep);
}

#[test]
fn list_with_too_many_terms_is_refused_even_if_each_is_tiny() {
    let mut list = vec![131, 108, 0, 0, 8, 0];
    list.extend([106; 0x800]);
    list.push(106);
    assert_eq!(fails(&list), TermError::TooManyTerms);
}

#[test]
fn improper_list_is_skipped() {
    assert_skipped(&[108, 0, 0, 0, 1, 97, 1, 97, 2]);
}

#[test]
fn last_duplicate_map_key_wins() {
    let bytes = [131, 116, 0, 0, 0, 2, 97, 10, 97, 1, 97, 10, 97, 2];
    let decoded = decode(&bytes, LIMITS).unwrap();
    assert_eq!(decoded.term.get_int(10), Some(&Term::Int(2)));
}

#[test]
fn bytes_after_a_complete_term_are_accepted_and_their_number_is_reported() {
    let decoded = decode(&[131, 97, 1, 9, 9, 9], LIMITS).unwrap();
    assert_eq!((decoded.term, decoded.trailing_bytes), (Term::Int(1), 3));
}

#[test]
fn decoder_has_distinct_errors_for_empty_input_foreign_formats_and_truncation() {
    assert_eq!(fails(&[]), TermError::Empty);
    assert_eq!(fails(b"{}"), TermError::BadVersion);
    assert_eq!(fails(&[131]), TermError::Truncated);
}

/// Builds a compressed binary of `size` zero bytes whose header declares the size `claimed`.
fn bomb(size: usize, claimed: u32) -> Bytes {
    let mut out = Encoder::with_capacity(size);
    out.binary(&vec![0; size]);
    let packed = compress_when_smaller(out.finish());
    let mut bytes = packed.to_vec();
    bytes[2..6].copy_from_slice(&claimed.to_be_bytes());
    bytes.into()
}

#[test]
fn decompression_bomb_is_refused_by_declared_or_actual_size() {
    let limit = u32::try_from(LIMITS.inflated_bytes).unwrap();
    let honest = bomb(16 << 20, (16 << 20) + 5);
    assert_eq!(unwrap_payload(honest, LIMITS), Err(TermError::InflatedTooLarge));
    let lying = bomb(16 << 20, limit);
    assert_eq!(unwrap_payload(lying, LIMITS), Err(TermError::InflatedTooLarge));
    let small_lie = bomb(16 << 20, 0);
    assert_eq!(unwrap_payload(small_lie, LIMITS), Err(TermError::InflatedTooLarge));
}

#[test]
fn compressed_payload_must_inflate_to_its_declared_size() {
    let exact = bomb(1000, 1005);
    assert_eq!(unwrap_payload(exact.clone(), LIMITS).unwrap().len(), 1006);
    assert_eq!(unwrap_payload(bomb(1000, 1006), LIMITS), Err(TermError::BadCompression));
    let cut = exact.slice(..exact.len() - 8);
    assert_eq!(unwrap_payload(cut, LIMITS), Err(TermError::BadCompression));
    let damaged = Bytes::from_static(&[131, 80, 0, 0, 0, 9, 1, 2, 3, 4]);
    assert_eq!(unwrap_payload(damaged, LIMITS), Err(TermError::BadCompression));
}

#[test]
fn a_compressed_payload_inside_a_compressed_one_is_refused() {
    let inner = bomb(1000, 1005);
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut zlib, &inner[1..]).unwrap();
    let size = u32::try_from(inner.len() - 1).unwrap().to_be_bytes();
    let outer = [&[131, 80][..], &size, &zlib.finish().unwrap()].concat();
    let plain = unwrap_payload(outer.into(), LIMITS).unwrap();
    assert_eq!(decode(&plain, LIMITS), Err(TermError::UnsupportedTag(80)));
}

#[test]
fn short_or_incompressible_payloads_stay_uncompressed() {
    let binary = |bytes: &[u8]| {
        let mut out = Encoder::default();
        out.binary(bytes);
        out.finish()
    };
    let short = binary(&[b'a'; 100]);
    assert_eq!(compress_when_smaller(short.clone()), short);
    let random: Vec<u8> =
        (0..400_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let noise = binary(&random);
    assert_eq!(compress_when_smaller(noise.clone()), noise);
    let text = binary(&[b'a'; 300]);
    let packed = compress_when_smaller(text.clone());
    assert!(packed.len() < text.len());
    assert_eq!(unwrap_payload(packed, LIMITS).unwrap(), text);
}

#[test]
fn encoder_uses_only_the_fixed_list_of_erlang_atoms_that_the_remote_knows() {
    let texts: Vec<_> =
        <Atom as strum::VariantArray>::VARIANTS.iter().map(|atom| atom.as_str()).collect();
    let known = "message dup retain true false undefined ok error mqtt properties client_attrs \
        peername peerhost proto_ver protocol username $op Payload-Format-Indicator \
        Message-Expiry-Interval Content-Type Response-Topic Correlation-Data \
        User-Property";
    assert_eq!(texts.join(" "), known);
}

proptest! {
    #[test]
    fn decoder_never_panics_on_random_bytes(data in proptest::collection::vec(any::<u8>(), 0..400)) {
        crate::fuzz::etf_decode(&data);
        crate::fuzz::link_message(&data);
    }

    /// Input biased towards valid tags exercises more of the decoder than uniformly random bytes
    /// do.
    #[test]
    fn decoder_never_panics_on_term_like_bytes(
        data in proptest::collection::vec(
            prop_oneof![
                Just(97_u8), Just(104), Just(106), Just(108), Just(109), Just(110), Just(116),
                Just(119), Just(107), Just(88), Just(90), Just(112), Just(117), 0_u8..12,
            ],
            0..200,
        ),
    ) {
        let bytes = with_version(&data);
        crate::fuzz::etf_decode(&bytes);
        crate::fuzz::link_message(&bytes);
    }
}
