//! Searches short texts for a class of bytes, sixteen bytes at a time.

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
}
