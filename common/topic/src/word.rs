//! One level of a topic, as stored in the tries.

const SHORT_BYTES_MAX: usize = 22;

/// One topic level. Short ones are stored inline, without an allocation.
#[derive(Clone)]
pub(crate) enum Word {
    Short { len: u8, bytes: [u8; SHORT_BYTES_MAX] },
    Long(Box<[u8]>),
}

impl Word {
    pub(crate) fn new(text: &str) -> Self {
        let mut bytes = [0; SHORT_BYTES_MAX];
        match (bytes.get_mut(..text.len()), u8::try_from(text.len())) {
            (Some(target), Ok(len)) => {
                target.copy_from_slice(text.as_bytes());
                Self::Short { len, bytes }
            }
            _ => Self::Long(text.as_bytes().into()),
        }
    }

    #[inline]
    pub(crate) fn is(&self, level: impl AsRef<[u8]>) -> bool {
        crate::scan::is_same(self.bytes(), level.as_ref())
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

/// Folds a 64-bit hash into the 32 bits that are stored with a word.
#[inline]
pub(crate) fn fold(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

/// Expands a stored 32-bit hash to 64 bits, because hashbrown takes its tag from the top bits.
#[inline]
pub(crate) fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
