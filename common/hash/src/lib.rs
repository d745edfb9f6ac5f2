//! The tables of `hashbrown`, which hash faster than those of the standard library.
//!
//! Their default hasher takes its seed from memory addresses, so the order of a table changes with
//! every build. With the feature `testing` it takes a random number instead. A simulation controls
//! those, and its seeds then give the same run after a log line is added.

#[cfg(not(feature = "testing"))]
pub use hashbrown::DefaultHashBuilder;
pub use hashbrown::{HashTable, hash_map, hash_table};

#[cfg(feature = "testing")]
pub use self::seeded::DefaultHashBuilder;

pub type HashMap<K, V> = hashbrown::HashMap<K, V, DefaultHashBuilder>;
pub type HashSet<T> = hashbrown::HashSet<T, DefaultHashBuilder>;

#[cfg(feature = "testing")]
mod seeded {
    use std::hash::{BuildHasher, RandomState};

    use foldhash::fast::{FixedState, FoldHasher};

    #[derive(Debug, Clone)]
    pub struct DefaultHashBuilder(FixedState);

    impl Default for DefaultHashBuilder {
        fn default() -> Self {
            Self(FixedState::with_seed(RandomState::new().hash_one(())))
        }
    }

    impl BuildHasher for DefaultHashBuilder {
        type Hasher = FoldHasher<'static>;

        #[inline]
        fn build_hasher(&self) -> Self::Hasher {
            self.0.build_hasher()
        }
    }
}
