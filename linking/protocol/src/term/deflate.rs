//! A fast DEFLATE codec (RFC 1951, in an RFC 1950 zlib stream) for small payloads, the common case.
//!
//! A general-purpose library clears hundreds of kilobytes of tables and builds Huffman codes for
//! each stream. That takes 29 µs for a 330-byte message, more than all its other processing on a
//! link. Fixed Huffman codes and one match lookup per position take 0.6 µs, and the result is 2 to
//! 14 % larger.

/// Maximum input size for this codec. Longer payloads gain more from dynamic Huffman codes.
pub(super) const BYTES_MAX: usize = 1_024;

const HASH_BITS: u32 = 10;
const MATCH_MIN: usize = 4;
const MATCH_MAX: usize = 258;
const END: u32 = 256;

/// A Huffman code with its extra bits, least significant bit first, and its length in bits.
type Code = (u32, u32);

/// Huffman codes are written highest bit first.
const fn huffman(code: u32, bits: u32) -> Code {
    (code.reverse_bits() >> (u32::BITS - bits), bits)
}

/// Returns the fixed Huffman code of a literal, length or end-of-block symbol (§3.2.6).
const fn symbol(symbol: u32) -> Code {
    match symbol {
        0..=143 => huffman(0x30 + symbol, 8),
        144..=255 => huffman(0x190 + symbol - 144, 9),
        256..=279 => huffman(symbol - 256, 7),
        _ => huffman(0xc0 + symbol - 280, 8),
    }
}

const LITERALS: [Code; 256] = {
    let mut all = [(0, 0); 256];
    let mut byte = 0;
    while byte < all.len() {
        all[byte] = symbol(byte as u32);
        byte += 1;
    }
    all
};

/// The code for each match length (§3.2.5).
const LENGTHS: [Code; MATCH_MAX + 1] = {
    let mut all = [(0, 0); MATCH_MAX + 1];
    let mut length = 3;
    while length < MATCH_MAX {
        let rest = length as u32 - 3;
        // From length 11 on, there are four symbols for each number of extra bits.
        let extra = if rest < 8 { 0 } else { rest.ilog2() - 2 };
        let (code, bits) = symbol(257 + extra * 4 + (rest >> extra));
        all[length] = (code | (rest & ((1 << extra) - 1)) << bits, bits + extra);
        length += 1;
    }
    all[MATCH_MAX] = symbol(285);
    all
};

fn distance(distance: usize) -> Code {
    let rest = distance as u32 - 1;
    // From distance 5 on, there are two symbols for each number of extra bits.
    let extra = if rest < 4 { 0 } else { rest.ilog2() - 1 };
    let (code, bits) = huffman(extra * 2 + (rest >> extra), 5);
    (code | (rest & ((1 << extra) - 1)) << bits, bits + extra)
}

struct Bits<'a> {
    out: &'a mut Vec<u8>,
    held: u64,
    count: u32,
}

impl Bits<'_> {
    fn put(&mut self, (code, bits): Code) {
        self.held |= u64::from(code) << self.count;
        self.count += bits;
        if self.count >= u32::BITS {
            self.out.extend_from_slice(&(self.held as u32).to_le_bytes());
            self.held >>= u32::BITS;
            self.count -= u32::BITS;
        }
    }

    fn finish(self) {
        let bytes = self.count.div_ceil(8) as usize;
        self.out.extend(self.held.to_le_bytes().into_iter().take(bytes));
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|bytes| u32::from_le_bytes(*bytes))
}

/// Appends the zlib stream of `plain`, which has at most [`BYTES_MAX`] bytes.
pub(super) fn pack(plain: &[u8], out: &mut Vec<u8>) {
    debug_assert!(plain.len() <= BYTES_MAX);
    out.extend_from_slice(&[0x78, 0x01]);
    // Hash table: the last position of each four-byte sequence plus one, or 0 if unseen.
    let mut seen = [0_u16; 1 << HASH_BITS];
    // Header of a single, final block with fixed Huffman codes.
    let mut bits = Bits { out, held: 0b011, count: 3 };
    let mut at = 0;
    while let Some(byte) = plain.get(at) {
        let length = word(plain, at).and_then(|here| {
            let hash = here.wrapping_mul(0x9E37_79B1) >> (u32::BITS - HASH_BITS);
            let before = std::mem::replace(&mut seen[hash as usize], at as u16 + 1);
            let before = usize::from(before).checked_sub(1)?;
            (word(plain, before) == Some(here)).then(|| (before, matching(plain, before, at)))
        });
        match length {
            Some((before, length)) => {
                bits.put(LENGTHS[length]);
                bits.put(distance(at - before));
                at += length;
            }
            None => {
                bits.put(LITERALS[usize::from(*byte)]);
                at += 1;
            }
        }
    }
    bits.put(symbol(END));
    bits.finish();
    out.extend_from_slice(&adler32(plain).to_be_bytes());
}

/// Returns the length of the match between `before` and `at`, whose first four bytes are known to
/// match.
fn matching(plain: &[u8], before: usize, at: usize) -> usize {
    let pairs = plain[at + MATCH_MIN..].iter().zip(&plain[before + MATCH_MIN..]);
    let more = pairs.take(MATCH_MAX - MATCH_MIN).take_while(|(a, b)| a == b);
    MATCH_MIN + more.count()
}

/// Decoding table: maps the next nine input bits to the symbol that they begin with and its code
/// length.
const SYMBOLS: [(u16, u32); 512] = {
    let mut all = [(0, 0); 512];
    let mut number = 0;
    while number < 288 {
        let (code, bits) = symbol(number);
        let mut place = code as usize;
        while place < all.len() {
            all[place] = (number as u16, bits);
            place += 1 << bits;
        }
        number += 1;
    }
    all
};

/// Reads a stream bit by bit, least significant bit first.
struct Input<'a> {
    rest: &'a [u8],
    held: u64,
    count: u32,
}

impl Input<'_> {
    /// Refills the bit buffer to between 56 and 63 bits, or fewer at the end of the input.
    fn fill(&mut self) {
        if let Some(next) = self.rest.first_chunk() {
            self.held |= u64::from_le_bytes(*next) << self.count;
            // Consume only the input bytes that fit completely into the bit buffer; the next refill
            // loads the partial byte again.
            let bytes = (u64::BITS - 1 - self.count) / 8;
            self.rest = &self.rest[bytes as usize..];
            self.count += bytes * 8;
            return;
        }
        while self.count < 56
            && let Some((byte, rest)) = self.rest.split_first()
        {
            self.held |= u64::from(*byte) << self.count;
            self.count += 8;
            self.rest = rest;
        }
    }

    fn take(&mut self, bits: u32) -> Option<usize> {
        self.count = self.count.checked_sub(bits)?;
        let value = self.held & ((1 << bits) - 1);
        self.held >>= bits;
        Some(value as usize)
    }

    /// Decodes up to seven consecutive literals at once, and returns them with their count. This
    /// works for literals below 144: their codes are the eight bits 0x30 to 0xbf, most significant
    /// bit first, and no other code begins that way.
    fn literals(&mut self) -> ([u8; 8], usize) {
        const HIGHEST: u64 = 0x8080_8080_8080_8080;
        // Reverse the bits within each byte.
        let codes = self.held.reverse_bits().swap_bytes();
        let (b7, b6, b5, b4) = (codes, codes << 1, codes << 2, codes << 3);
        let others = (b7 & b6 | !(b7 | b6 | b5 & b4)) & HIGHEST;
        let count = (others.trailing_zeros() / 8).min(self.count / 8);
        self.held >>= count * 8;
        self.count -= count * 8;
        (codes.wrapping_sub(0x3030_3030_3030_3030).to_le_bytes(), count as usize)
    }

    fn symbol(&mut self) -> Option<usize> {
        let (symbol, bits) = SYMBOLS[(self.held & 0x1ff) as usize];
        self.take(bits).map(|_| usize::from(symbol))
    }
}

/// Inflates a stream produced by [`pack`], appending at most `most` bytes to `out`. Returns `None`
/// for any other or damaged stream, which the caller passes to the zlib library; the appended bytes
/// are then invalid.
pub(super) fn unpack(packed: &[u8], most: usize, out: &mut Vec<u8>) -> Option<()> {
    let (body, sum) = packed.strip_prefix(&[0x78, 0x01])?.split_last_chunk()?;
    let mut input = Input { rest: body, held: 0, count: 0 };
    input.fill();
    if most > BYTES_MAX || input.take(3)? != 0b011 {
        return None;
    }
    let begin = out.len();
    out.reserve(most);
    loop {
        // Refill below 32 bits, the most that one length and distance pair needs.
        if input.count < u32::BITS {
            input.fill();
        }
        let (bytes, count) = input.literals();
        if count > 0 {
            out.extend_from_slice(&bytes);
            out.truncate(out.len() - bytes.len() + count);
            if out.len() - begin > most {
                return None;
            }
            continue;
        }
        let symbol = input.symbol()?;
        if let Ok(byte) = u8::try_from(symbol) {
            out.push(byte);
        } else if symbol == END as usize {
            break;
        } else {
            let length = length_of(symbol - 257, &mut input)?;
            let distance = distance_of(&mut input)?;
            let from = out.len().checked_sub(distance).filter(|from| *from >= begin)?;
            if length <= distance {
                out.extend_from_within(from..from + length);
            } else {
                (from..from + length).for_each(|place| out.push(out[place]));
            }
        }
        if out.len() - begin > most {
            return None;
        }
    }
    let is_whole = input.rest.is_empty() && input.count < 8;
    (is_whole && adler32(&out[begin..]) == u32::from_be_bytes(*sum)).then_some(())
}

fn length_of(code: usize, input: &mut Input<'_>) -> Option<usize> {
    match code {
        0..8 => Some(code + 3),
        8..28 => {
            let extra = (code / 4 - 1) as u32;
            Some(((4 + code % 4) << extra) + 3 + input.take(extra)?)
        }
        28 => Some(MATCH_MAX),
        _ => None,
    }
}

fn distance_of(input: &mut Input<'_>) -> Option<usize> {
    let code = (input.take(5)? as u32).reverse_bits() >> 27;
    match code {
        0..4 => Some(code as usize + 1),
        4..30 => {
            let extra = code / 2 - 1;
            Some(((2 + code as usize % 2) << extra) + 1 + input.take(extra)?)
        }
        _ => None,
    }
}

/// Computes the Adler-32 checksum. Inputs are so short that the sums fit 32 bits without
/// intermediate reduction.
fn adler32(bytes: &[u8]) -> u32 {
    let (mut a, mut b) = (1_u32, 0_u32);
    for byte in bytes {
        a += u32::from(*byte);
        b += a;
    }
    ((b % 65_521) << 16) | (a % 65_521)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Decompress, FlushDecompress, Status};
    use proptest::prelude::*;

    fn unpacked(packed: &[u8]) -> Vec<u8> {
        let mut plain = Vec::with_capacity(BYTES_MAX + 1);
        let status =
            Decompress::new(true).decompress_vec(packed, &mut plain, FlushDecompress::Finish);
        assert_eq!(status.unwrap(), Status::StreamEnd);
        plain
    }

    fn assert_round_trip(plain: &[u8]) {
        let mut packed = Vec::new();
        pack(plain, &mut packed);
        assert_eq!(unpacked(&packed), plain);
        let mut again = vec![131];
        assert_eq!(unpack(&packed, plain.len(), &mut again), Some(()));
        assert_eq!(again[1..], *plain);
        if !plain.is_empty() {
            assert_eq!(unpack(&packed, plain.len() - 1, &mut Vec::new()), None);
        }
    }

    #[test]
    fn match_lengths_and_distances_are_encoded_correctly() {
        for length in 0..=MATCH_MAX + 5 {
            assert_round_trip(&vec![7; length]);
        }
        let noise: Vec<u8> =
            (0..1_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        for distance in (1..960).step_by(7) {
            let mut plain = noise[..distance].to_vec();
            plain.extend_from_slice(&noise[..distance.min(60)]);
            assert_round_trip(&plain);
        }
        assert_round_trip(&[255; BYTES_MAX]);
    }

    proptest! {
        /// A corrupted stream is either rejected, or decoded exactly as the zlib library decodes
        /// it.
        #[test]
        fn corrupted_stream_is_rejected_or_decoded_like_zlib(
            plain in proptest::collection::vec(0_u8..9, 1..200),
            place in any::<proptest::sample::Index>(),
            bit in 0_u32..8,
            cut in any::<proptest::sample::Index>(),
        ) {
            let mut packed = Vec::new();
            pack(&plain, &mut packed);
            let place = place.index(packed.len());
            packed[place] ^= 1 << bit;
            prop_assert!(unpack(&packed[..cut.index(packed.len())], 1_000, &mut vec![]).is_none());
            let mut out = Vec::new();
            if unpack(&packed, 1_000, &mut out).is_some() {
                prop_assert_eq!(out, unpacked(&packed));
            }
        }

        #[test]
        fn arbitrary_input_round_trips_through_pack_and_unpack(
            plain in proptest::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..BYTES_MAX),
        ) {
            assert_round_trip(&plain);
        }
    }
}
