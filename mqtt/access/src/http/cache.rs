//! Caches HTTP responses by request for a fixed time. When the cache is full, the oldest entry is
//! evicted.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::{Request, Response};

/// Approximate memory of an entry without its response.
const ENTRY_BYTES: usize = 192;

/// A salted digest of the whole request, so that no password is kept.
type Key = [u8; 32];

#[derive(Debug, Clone, Copy)]
pub struct CacheLimits {
    pub ttl: Duration,
    pub entries_max: usize,
    pub bytes_max: usize,
}

/// A cache of HTTP responses. Callers pass the time as a duration since any fixed instant.
pub struct ResponseCache {
    limits: CacheLimits,
    salt: [u8; 32],
    responses: HashMap<Key, Response>,
    oldest_first: VecDeque<(Duration, Key)>,
    bytes: usize,
    cleared_at: Option<Duration>,
}

impl ResponseCache {
    /// Creates an empty cache. `salt` is used to hash the requests, and must be random.
    pub fn new(limits: CacheLimits, salt: [u8; 32]) -> Self {
        let (responses, oldest_first) = (HashMap::new(), VecDeque::new());
        Self { limits, salt, responses, oldest_first, bytes: 0, cleared_at: None }
    }

    pub fn clear(&mut self, now: Duration) {
        *self = Self { cleared_at: Some(now), ..Self::new(self.limits, self.salt) };
    }

    /// Whether the response to a request that was sent at this time may be outdated already.
    pub fn was_cleared_since(&self, sent: Duration) -> bool {
        self.cleared_at.is_some_and(|at| at >= sent)
    }

    pub fn get(&mut self, now: Duration, request: &Request) -> Option<Response> {
        while self
            .oldest_first
            .front()
            .is_some_and(|(at, _)| now.saturating_sub(*at) >= self.limits.ttl)
        {
            self.remove_oldest();
        }
        self.responses.get(&self.key(request)).cloned()
    }

    /// Caches a response. Returns the number of entries evicted to make space.
    pub fn insert(&mut self, now: Duration, request: &Request, response: Response) -> u64 {
        let key = self.key(request);
        if self.responses.contains_key(&key) {
            return 0;
        }
        self.bytes += size(&response);
        self.responses.insert(key, response);
        self.oldest_first.push_back((now, key));
        let mut evicted = 0;
        while self.responses.len() > self.limits.entries_max || self.bytes > self.limits.bytes_max {
            self.remove_oldest();
            evicted += 1;
        }
        evicted
    }

    fn remove_oldest(&mut self) {
        let removed =
            self.oldest_first.pop_front().and_then(|(_, key)| self.responses.remove(&key));
        self.bytes -= removed.as_ref().map_or(0, size);
    }

    fn key(&self, request: &Request) -> Key {
        let headers = request.headers.iter().flat_map(|(name, value)| [name, value]);
        let mut digest = Sha256::new_with_prefix(self.salt);
        for part in headers.chain([&request.target]).map(String::as_bytes).chain([&*request.body]) {
            digest.update(part.len().to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

fn size(response: &Response) -> usize {
    ENTRY_BYTES + response.content_type.len() + response.body.len()
}
