//! Searches and compares short texts several bytes at a time. At these lengths, a call to `memchr`
//! or `memcmp` costs more than the work.

/// Whether `is_wanted` is true for any byte. It must have no branches, so that the compiler turns
/// each block into a few vector instructions.
#[inline]
pub fn any_byte(bytes: &[u8], is_wanted: impl Fn(u8) -> bool) -> bool {
    let in_block = |block: &[u8; 16]| block.iter().fold(false, |any, byte| any | is_wanted(*byte));
    match bytes.last_chunk() {
        // The last block overlaps the one before it, so that no bytes are left over.
        Some(last) => bytes.as_chunks().0.iter().any(in_block) || in_block(last),
        None => bytes.iter().any(|byte| is_wanted(*byte)),
    }
}

/// The position of the first `/`.
#[inline]
pub(crate) fn first_slash(bytes: &[u8]) -> Option<usize> {
    let each = |byte| u64::from_le_bytes([byte; 8]);
    let (words, rest) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word) ^ each(b'/');
        // The lowest set bit of `zeros` is in the first byte of `word` that is zero.
        let zeros = word.wrapping_sub(each(1)) & !word & each(0x80);
        if zeros != 0 {
            return Some(8 * index + zeros.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| *byte == b'/').map(|at| 8 * words.len() + at)
}

/// Whether two texts are equal.
#[inline]
pub(crate) fn is_same(a: &[u8], b: &[u8]) -> bool {
    /// Compares texts of `N` to `2 * N` bytes by their overlapping ends.
    #[inline]
    fn ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    a.len() == b.len()
        && match a.len() {
            0..2 => a.first() == b.first(),
            2..4 => ends::<2>(a, b),
            4..8 => ends::<4>(a, b),
            8..16 => ends::<8>(a, b),
            16..32 => ends::<16>(a, b),
            32..=64 => ends::<32>(a, b),
            _ => a == b,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_is_found_at_every_position_of_every_length() {
        for len in 0..70 {
            let mut bytes = vec![b'a'; len];
            assert!(!any_byte(&bytes, |byte| byte == b'#'));
            for at in 0..len {
                bytes[at] = b'#';
                assert!(any_byte(&bytes, |byte| byte == b'#'), "{at} of {len}");
                bytes[at] = b'a';
            }
        }
    }

    #[test]
    fn first_slash_is_found_among_any_other_bytes() {
        for (len, other) in (0..20).flat_map(|len| (0..=255).map(move |byte| (len, byte))) {
            let mut bytes = vec![other; len];
            for at in (0..len).rev() {
                assert_eq!(first_slash(&bytes), bytes.iter().position(|byte| *byte == b'/'));
                bytes[at] = b'/';
            }
        }
    }

    #[test]
    fn texts_that_differ_in_one_byte_or_in_length_are_not_the_same() {
        for len in 0..70 {
            let (text, mut other) = (vec![b'a'; len], vec![b'a'; len + 1]);
            assert!(is_same(&text, &other[..len]) && !is_same(&text, &other));
            for at in 0..len {
                other[at] = b'b';
                assert!(!is_same(&text, &other[..len]), "{at} of {len}");
                other[at] = b'a';
            }
        }
    }
}
