//! Gzip for the files of the web UI. Answers of the API are left alone: they mix secrets with text that
//! others choose.

use std::collections::BTreeMap;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

/// Smaller files fit into one packet anyway.
pub(crate) const FROM_BYTES: usize = 1_400;
/// Only a folder under development has more versions of files; then all are forgotten.
const KEPT_MAX: usize = 32;

static KEPT: Mutex<BTreeMap<String, Bytes>> = Mutex::new(BTreeMap::new());

/// Whether an `Accept-Encoding` header names gzip without ruling it out.
pub(crate) fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|offer| {
        let (name, weight) = offer.split_once(';').unwrap_or((offer, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|q| q.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

/// Compresses each content once; `etag` names it.
pub(crate) fn gzip(etag: &str, data: &[u8]) -> Bytes {
    let mut kept = KEPT.lock();
    if kept.len() >= KEPT_MAX {
        kept.clear();
    }
    let compress = || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let written = encoder.write_all(data).and_then(|()| encoder.finish());
        written.expect("writing to memory cannot fail").into()
    };
    kept.entry(etag.to_owned()).or_insert_with(compress).clone()
}
