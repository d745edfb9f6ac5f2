//! Gzip compression for the web UI's files. API responses are not compressed, because they mix
//! secrets with attacker-controlled text, which compression could leak.

use std::collections::BTreeMap;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

/// Minimum size of a file to compress. Smaller files fit into one packet anyway.
pub(crate) const FROM_BYTES: usize = 1_400;
/// Maximum number of cached files; the cache is cleared when it is full. That only happens when a
/// development folder keeps changing.
const CACHE_MAX: usize = 32;

static CACHE: Mutex<BTreeMap<String, Bytes>> = Mutex::new(BTreeMap::new());

/// Whether an `Accept-Encoding` header lists gzip with a non-zero weight.
pub(crate) fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|offer| {
        let (name, weight) = offer.split_once(';').unwrap_or((offer, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|q| q.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

/// Compresses `data`, and caches the result under `etag`.
pub(crate) fn gzip(etag: &str, data: &[u8]) -> Bytes {
    let mut cache = CACHE.lock();
    if cache.len() >= CACHE_MAX {
        cache.clear();
    }
    let compress = || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let written = encoder.write_all(data).and_then(|()| encoder.finish());
        written.expect("writing to memory cannot fail").into()
    };
    cache.entry(etag.to_owned()).or_insert_with(compress).clone()
}
