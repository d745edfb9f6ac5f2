//! Resumable sessions of a server that verifies client certificates.

use std::sync::Arc;

use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;

/// As many as rustls keeps by default.
const SESSIONS_MAX: usize = 256;

/// A session cache that withholds a session once a certificate of its client has expired, because a
/// resumed handshake checks none. The client then makes a full handshake, and can show a renewed one.
#[must_use]
pub fn sessions_until_expiry() -> Arc<dyn StoresServerSessions> {
    Arc::new(UntilExpiry(ServerSessionMemoryCache::new(SESSIONS_MAX)))
}

#[derive(Debug)]
struct UntilExpiry(Arc<dyn StoresServerSessions>);

impl StoresServerSessions for UntilExpiry {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.0.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.get(key).filter(|session| is_valid_at(session, UnixTime::now()))
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.take(key).filter(|session| is_valid_at(session, UnixTime::now()))
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// Whether all certificates in an encoded session are valid. rustls has no accessor for them, but
/// stores each as DER, which begins with a long SEQUENCE.
fn is_valid_at(mut session: &[u8], now: UnixTime) -> bool {
    while let Some(at) = session.windows(2).position(|it| matches!(it, [0x30, 0x81 | 0x82])) {
        let der = CertificateDer::from(&session[at..]);
        if Certificate::read(&der).is_some_and(|it| !it.is_valid_at(now)) {
            return false;
        }
        session = &session[at + Certificate::length(&der).max(1)..];
    }
    true
}
