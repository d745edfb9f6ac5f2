//! The encoded form of a retained message, in memory or in a node's payload store.
//!
//! Every payload starts in memory. The `raft` crate may later move a large one to disk, and all
//! clones of its handle then read from there. The copy on disk lives as long as any handle, so a
//! reader can still read a value that has been replaced since. A payload's location does not affect
//! the replicated state.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use crate::types::Opaque;

/// Minimum size of a payload that may be moved to disk. A smaller one would free too little memory.
const MOVABLE_BYTES_MIN: usize = 256;

/// Holds copies of payloads on disk. One value serves many payloads, each under its own key, so
/// that a payload on disk needs no allocation of its own.
pub trait StoredPayload: Send + Sync {
    /// Reads a copy, blocking on the disk.
    fn read(&self, key: u64) -> Bytes;

    /// Called once for a copy of `len` bytes, when the last handle of its payload is dropped.
    fn release(&self, _key: u64, _len: usize) {}
}

impl<F: Fn() -> Bytes + Send + Sync> StoredPayload for F {
    fn read(&self, _key: u64) -> Bytes {
        self()
    }
}

/// A handle to the encoded form of a retained message. It is cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("{} bytes", self.len())]
pub struct Payload(Repr);

#[derive(Clone)]
enum Repr {
    InMemory(Bytes),
    Movable(Arc<Movable>),
}

struct Movable {
    len: usize,
    location: Mutex<Location>,
}

#[derive(Clone)]
enum Location {
    Memory(Bytes),
    Disk(Arc<dyn StoredPayload>, u64),
}

impl Movable {
    fn location(&self) -> MutexGuard<'_, Location> {
        self.location.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Movable {
    fn drop(&mut self) {
        if let Location::Disk(stored, key) = &*self.location() {
            stored.release(*key, self.len);
        }
    }
}

impl Payload {
    /// Creates a payload for a retained message in the replicated state. The node's payload store
    /// may later move it to disk, if it is large enough.
    pub(crate) fn movable(Opaque(bytes): Opaque) -> Self {
        match bytes.len() {
            ..MOVABLE_BYTES_MIN => Self(Repr::InMemory(bytes)),
            len => Self::at(len, Location::Memory(bytes)),
        }
    }

    pub(crate) fn is_movable(message: &Opaque) -> bool {
        message.len() >= MOVABLE_BYTES_MIN
    }

    fn at(len: usize, location: Location) -> Self {
        Self(Repr::Movable(Arc::new(Movable { len, location: Mutex::new(location) })))
    }

    /// Size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::InMemory(bytes) => bytes.len(),
            Repr::Movable(movable) => movable.len,
        }
    }

    /// Whether the size is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether [`Self::read`] would have to go to the disk.
    #[must_use]
    pub fn is_on_disk(&self) -> bool {
        matches!(&self.0, Repr::Movable(it) if matches!(*it.location(), Location::Disk(..)))
    }

    /// Whether both handles are clones of the same payload. Always false for a payload that always
    /// stays in memory, because such payloads have no tracked identity.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        matches!((&self.0, &other.0), (Repr::Movable(a), Repr::Movable(b)) if Arc::ptr_eq(a, b))
    }

    /// The bytes. Blocks if they are on disk.
    #[must_use]
    pub fn read(&self) -> Bytes {
        match self.location() {
            Location::Memory(bytes) => bytes,
            Location::Disk(stored, key) => stored.read(key),
        }
    }

    /// Transforms the bytes with `convert`. For a payload on disk, the conversion is deferred until
    /// it is read, and [`Self::len`] still returns the original size.
    #[must_use]
    pub fn map(self, convert: impl Fn(Bytes) -> Bytes + Send + Sync + 'static) -> Self {
        match self.location() {
            Location::Memory(bytes) => convert(bytes).into(),
            // The closure keeps this handle, and with it the copy on disk.
            Location::Disk(..) => {
                Self::at(self.len(), Location::Disk(Arc::new(move || convert(self.read())), 0))
            }
        }
    }

    fn location(&self) -> Location {
        match &self.0 {
            Repr::InMemory(bytes) => Location::Memory(bytes.clone()),
            Repr::Movable(movable) => movable.location().clone(),
        }
    }

    /// The handle by which a store can move this payload, unless it always stays in memory.
    pub(crate) fn downgrade(&self) -> Option<MovablePayload> {
        let Repr::Movable(movable) = &self.0 else { return None };
        Some(MovablePayload { len: movable.len, payload: Arc::downgrade(movable) })
    }
}

/// A payload that stays in memory.
impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self(Repr::InMemory(bytes))
    }
}

/// Compares the bytes, and so blocks if they are on disk.
impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.read() == other.read()
    }
}

impl Eq for Payload {}

/// A weak handle with which the payload store moves a payload to disk. It does not keep a replaced
/// or deleted payload alive.
#[derive(Clone, derive_more::Debug)]
#[debug("{len} bytes")]
pub struct MovablePayload {
    len: usize,
    payload: Weak<Movable>,
}

impl MovablePayload {
    /// Size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.len
    }

    /// The bytes, if the payload still exists and is in memory.
    #[must_use]
    pub fn in_memory(&self) -> Option<Bytes> {
        match &*self.payload.upgrade()?.location() {
            Location::Memory(bytes) => Some(bytes.clone()),
            Location::Disk(..) => None,
        }
    }

    /// Like [`Self::move_to_key`], for a `stored` that holds only this payload.
    pub fn move_to(&self, stored: Arc<dyn StoredPayload>) {
        self.move_to_key(stored, 0);
    }

    /// Frees the payload's memory. From now on, its handles read `key` from `stored`. If the
    /// payload has been dropped meanwhile, the copy is released at once.
    pub fn move_to_key(&self, stored: Arc<dyn StoredPayload>, key: u64) {
        match self.payload.upgrade() {
            Some(movable) => *movable.location() = Location::Disk(stored, key),
            None => stored.release(key, self.len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large() -> Payload {
        Payload::movable(Opaque::new(vec![1; MOVABLE_BYTES_MIN]))
    }

    #[test]
    fn clone_of_a_payload_moved_to_disk_stays_readable_until_dropped() {
        let payload = large();
        let (reader, movable) = (payload.clone(), payload.downgrade().unwrap());
        let stored: Arc<dyn StoredPayload> = Arc::new(|| Bytes::from_static(b"from disk"));
        movable.move_to(stored.clone());
        drop(payload);
        assert!(reader.is_on_disk() && movable.in_memory().is_none());
        assert_eq!(reader.read(), "from disk");
        drop(reader);
        assert_eq!(Arc::strong_count(&stored), 1);
    }

    #[test]
    fn copy_on_disk_is_released_once_after_its_last_reader() {
        #[derive(Default)]
        struct Store(Mutex<Vec<u64>>);
        impl StoredPayload for Store {
            fn read(&self, key: u64) -> Bytes {
                key.to_string().into()
            }
            fn release(&self, key: u64, _len: usize) {
                self.0.lock().unwrap().push(key);
            }
        }
        let store = Arc::new(Store::default());
        let replaced = large().downgrade().unwrap();
        replaced.move_to_key(store.clone(), 6);
        let payload = large();
        payload.downgrade().unwrap().move_to_key(store.clone(), 7);
        let mapped = payload.map(|bytes| bytes);
        assert_eq!(mapped.read(), "7");
        assert_eq!(*store.0.lock().unwrap(), [6]);
        drop(mapped);
        assert_eq!(*store.0.lock().unwrap(), [6, 7]);
    }

    #[test]
    fn small_or_dropped_payloads_are_not_moved_to_disk() {
        let small = Payload::movable(Opaque::new(vec![1; MOVABLE_BYTES_MIN - 1]));
        assert!(small.downgrade().is_none());
        let replaced = large().downgrade().unwrap();
        assert_eq!(replaced.in_memory(), None);
    }

    #[test]
    fn converting_a_payload_on_disk_does_not_read_it_until_needed() {
        let payload = large();
        payload.downgrade().unwrap().move_to(Arc::new(|| Bytes::from_static(b"from disk")));
        let mapped = payload.map(|bytes| bytes.slice(5..));
        assert!(mapped.is_on_disk());
        assert_eq!(mapped.read(), "disk");
    }
}
