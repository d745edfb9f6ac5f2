//! Caches verified passwords, so that their next check takes microseconds on every member.
//!
//! An entry holds a *proof*: a digest of user ID, stored hash and password. It stops matching when
//! the stored hash changes, and a guess cannot be tested against it without that hash. In memory it
//! is also masked with a key that never leaves the process.
//!
//! Members read each other's entries in pages. A reader first gets all entries, and from then on
//! only those that this member has verified itself, so that no entry circulates.

use std::collections::{HashMap, VecDeque};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::secret::same_bytes;
use crate::users::PasswordHash;

/// Maximum number of entries, at about 70 bytes each. A further one replaces the oldest.
const ENTRIES_MAX: usize = 400_000;
/// Maximum number of entries in a page, which is written and read under the cache's lock.
const PAGE_ENTRIES_MAX: usize = 1_024;

type Digest = [u8; 16];

/// A cache of successfully verified passwords.
pub struct Verified {
    key: [u8; 32],
    run: u64,
    entries_max: usize,
    /// The masked proofs, by the digest of user ID and stored hash.
    proofs: HashMap<Digest, Digest>,
    /// The keys of `proofs`, oldest first.
    order: VecDeque<(Digest, Source)>,
    /// The number of evicted entries, which is the position of the oldest one.
    evicted: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Here,
    Peer,
}

/// How far a member has read the cache of another. The default is the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheCursor {
    /// The process whose cache is read. A cursor of another one starts over.
    run: u64,
    next: u64,
    /// The end of the cache when the reader began.
    backlog_end: u64,
}

impl CacheCursor {
    /// Encodes the request for the next page.
    pub fn to_bytes(self) -> Vec<u8> {
        [self.run, self.next, self.backlog_end].map(u64::to_be_bytes).concat()
    }

    /// Splits `bytes` into a cursor and what follows it. Returns `None` if they are too short.
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (run, rest) = bytes.split_first_chunk()?;
        let (next, rest) = rest.split_first_chunk()?;
        let (backlog_end, rest) = rest.split_first_chunk()?;
        let [run, next, backlog_end] = [*run, *next, *backlog_end].map(u64::from_be_bytes);
        Some((Self { run, next, backlog_end }, rest))
    }

    /// Whether the reader has all entries that existed when it began.
    pub fn has_caught_up(self) -> bool {
        self.next >= self.backlog_end
    }
}

impl Verified {
    /// Creates an empty cache. `key` must be random and kept secret. `run` must be random too, and
    /// tells readers that the process has restarted.
    pub fn new(key: [u8; 32], run: u64) -> Self {
        Self {
            key,
            // Zero is the run of the default cursor.
            run: run.max(1),
            entries_max: ENTRIES_MAX,
            proofs: HashMap::new(),
            order: VecDeque::new(),
            evicted: 0,
        }
    }

    /// The number of cached passwords.
    pub fn count(&self) -> usize {
        self.order.len()
    }

    /// Whether this password was already verified against the user's current hash.
    pub fn knows(&self, user_id: &str, hash: &PasswordHash, password: &[u8]) -> bool {
        let (id, proof) = entry(user_id, hash, password);
        let masked = self.toggle_mask(&id, proof);
        self.proofs.get(&id).is_some_and(|known| same_bytes(known, &masked))
    }

    /// Records that `password` was verified against `hash`.
    pub fn remember(&mut self, user_id: &str, hash: &PasswordHash, password: &[u8]) {
        let (id, proof) = entry(user_id, hash, password);
        self.insert(id, proof, Source::Here);
    }

    /// Whether the reader at `cursor` has passed all entries.
    pub fn is_read(&self, cursor: CacheCursor) -> bool {
        cursor.run == self.run && cursor.next >= self.end()
    }

    /// The page at `cursor`: the next cursor, and then the ID and proof of each entry.
    pub fn page(&self, mut cursor: CacheCursor) -> Vec<u8> {
        if cursor.run != self.run {
            cursor = CacheCursor { run: self.run, next: 0, backlog_end: self.end() };
        }
        let first = cursor.next.clamp(self.evicted, self.end());
        let unread = self.order.range((first - self.evicted) as usize..).take(PAGE_ENTRIES_MAX);
        cursor.next = first + unread.len() as u64;
        let mut page = cursor.to_bytes();
        for (position, (id, source)) in (first..).zip(unread) {
            if (position < cursor.backlog_end || *source == Source::Here)
                && let Some(masked) = self.proofs.get(id)
            {
                page.extend_from_slice(id);
                page.extend_from_slice(&self.toggle_mask(id, *masked));
            }
        }
        page
    }

    /// Adds the new entries in another member's page, and returns the cursor for its next page.
    /// Returns `None`, and adds nothing, if the page is malformed.
    pub fn learn(&mut self, page: &[u8]) -> Option<CacheCursor> {
        let (cursor, entries) = CacheCursor::split(page)?;
        let (digests, rest) = entries.as_chunks::<16>();
        let (entries, odd) = digests.as_chunks::<2>();
        if !rest.is_empty() || !odd.is_empty() || entries.len() > PAGE_ENTRIES_MAX {
            return None;
        }
        for [id, proof] in entries {
            if !self.proofs.contains_key(id) {
                self.insert(*id, *proof, Source::Peer);
            }
        }
        Some(cursor)
    }

    fn end(&self) -> u64 {
        self.evicted + self.order.len() as u64
    }

    fn insert(&mut self, id: Digest, proof: Digest, source: Source) {
        let masked = self.toggle_mask(&id, proof);
        if self.proofs.insert(id, masked).is_some() {
            return;
        }
        if self.order.len() >= self.entries_max
            && let Some((oldest, _)) = self.order.pop_front()
        {
            self.proofs.remove(&oldest);
            self.evicted += 1;
        }
        self.order.push_back((id, source));
    }

    /// Masks a proof, or unmasks a masked one.
    fn toggle_mask(&self, id: &Digest, proof: Digest) -> Digest {
        let mask = digest(&self.key, &[id]);
        (u128::from_ne_bytes(proof) ^ u128::from_ne_bytes(mask)).to_ne_bytes()
    }
}

/// The ID and the proof of an entry. They are the same on all members.
fn entry(user_id: &str, hash: &PasswordHash, password: &[u8]) -> (Digest, Digest) {
    let (user_id, stored) = (user_id.as_bytes(), hash.text());
    (digest(&stored, &[user_id]), digest(&stored, &[user_id, password]))
}

fn digest(key: &[u8], parts: &[&[u8]]) -> Digest {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts keys of any length");
    for part in parts {
        // Prefix each part with its length, so that part boundaries are unambiguous.
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part);
    }
    let mut digest = [0; 16];
    digest.copy_from_slice(&mac.finalize().into_bytes()[..16]);
    digest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::{HashScheme, Scratch};

    const CURSOR_BYTES: usize = 24;

    fn hash(password: &str, salt: u8) -> PasswordHash {
        HashScheme::Plain.hash(&password.into(), [salt; 16], &mut Scratch::default()).unwrap()
    }

    fn member(number: u8) -> Verified {
        Verified::new([number; 32], number.into())
    }

    fn remember(cache: &mut Verified, users: std::ops::Range<usize>) {
        let stored = hash("secret", 1);
        users.for_each(|user| cache.remember(&user.to_string(), &stored, b"secret"));
    }

    fn knows(cache: &Verified, user: usize) -> bool {
        cache.knows(&user.to_string(), &hash("secret", 1), b"secret")
    }

    /// Reads to the end, and returns the number of entries that were sent.
    fn read(reader: &mut Verified, from: &Verified, cursor: &mut CacheCursor) -> usize {
        let mut sent = 0;
        while !from.is_read(*cursor) {
            let page = from.page(CacheCursor::split(&cursor.to_bytes()).unwrap().0);
            sent += (page.len() - CURSOR_BYTES) / 32;
            *cursor = reader.learn(&page).unwrap();
        }
        sent
    }

    #[test]
    fn password_stays_cached_on_each_member_until_its_stored_hash_changes() {
        let (mut first, mut second, stored) = (member(1), member(2), hash("secret", 1));
        assert!(!first.knows("ann", &stored, b"secret"));
        first.remember("ann", &stored, b"secret");
        read(&mut second, &first, &mut CacheCursor::default());
        assert_ne!(first.proofs, second.proofs, "each member has its own mask");
        for verified in [first, second] {
            assert!(verified.knows("ann", &stored, b"secret"));
            for (user, password) in
                [("ann", "Secret"), ("ann", ""), ("bob", "secret"), ("an", "nsecret")]
            {
                assert!(!verified.knows(user, &stored, password.as_bytes()), "{user} {password}");
            }
            assert!(!verified.knows("ann", &hash("secret", 2), b"secret"), "new salt");
            assert!(!verified.knows("ann", &hash("other", 1), b"secret"));
        }
    }

    #[test]
    fn learnt_entries_are_passed_on_only_to_new_readers() {
        let (mut first, mut second, mut third) = (member(1), member(2), member(3));
        let [mut at_first, mut at_second] = [CacheCursor::default(); 2];
        remember(&mut first, 0..2_500);
        assert!(!second.learn(&first.page(at_first)).unwrap().has_caught_up());
        assert_eq!(read(&mut second, &first, &mut at_first), 2_500);
        assert_eq!(read(&mut third, &second, &mut at_second), 2_500);
        assert!(at_second.has_caught_up() && third.count() == 2_500);

        remember(&mut first, 2_500..2_510);
        remember(&mut second, 3_000..3_001);
        assert_eq!(read(&mut second, &first, &mut at_first), 10);
        assert_eq!(read(&mut third, &second, &mut at_second), 1);
        assert!(knows(&third, 0) && knows(&third, 2_499) && knows(&third, 3_000));
    }

    #[test]
    fn reader_starts_over_when_the_other_member_has_restarted() {
        let (mut before, mut after, mut reader) = (member(1), member(2), member(3));
        let mut cursor = CacheCursor::default();
        remember(&mut before, 0..5);
        remember(&mut after, 5..7);
        assert_eq!(read(&mut reader, &before, &mut cursor), 5);
        assert_eq!(read(&mut reader, &after, &mut cursor), 2);
    }

    #[test]
    fn full_cache_evicts_its_oldest_entries_and_readers_skip_them() {
        let [mut first, mut second] = [1, 2].map(|it| Verified { entries_max: 4, ..member(it) });
        let mut cursor = CacheCursor::default();
        remember(&mut first, 0..2);
        read(&mut second, &first, &mut cursor);
        remember(&mut first, 0..10);
        assert_eq!(read(&mut second, &first, &mut cursor), 4);
        for cache in [first, second] {
            assert_eq!((cache.count(), cache.proofs.len()), (4, 4));
            assert_eq!(Vec::from_iter((0..10).filter(|it| knows(&cache, *it))), [6, 7, 8, 9]);
        }
    }

    #[test]
    fn malformed_page_adds_nothing() {
        let mut cache = member(1);
        let too_long = CURSOR_BYTES + 32 * (PAGE_ENTRIES_MAX + 1);
        for bytes in [0, CURSOR_BYTES - 1, CURSOR_BYTES + 33, CURSOR_BYTES + 48, too_long] {
            assert_eq!((cache.learn(&vec![7; bytes]), cache.count()), (None, 0), "{bytes}");
        }
        let beyond = CacheCursor { run: 1, next: u64::MAX, backlog_end: u64::MAX };
        assert_eq!(cache.page(beyond).len(), CURSOR_BYTES);
    }
}
