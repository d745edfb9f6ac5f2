//! Decodes a forwarded message in either of its two formats.

use super::{LastTexts, MessageError, MessageRecord, Received, compact};
use crate::term::{DecodeLimits, decode, unwrap_payload};
use bytes::Bytes;

impl MessageRecord {
    /// Decodes the payload of a `msg/` topic, in Erlang term or compact format. Unknown or
    /// malformed headers are ignored.
    ///
    /// # Errors
    /// [`MessageError`]; the message is then dropped and acknowledged (W-40).
    pub fn decode(payload: Bytes, limits: DecodeLimits) -> Result<Received<Self>, MessageError> {
        Self::decode_after(&mut LastTexts::default(), payload, limits)
    }

    /// Like [`MessageRecord::decode`], but reuses equal strings of the previous message from
    /// `last`.
    ///
    /// # Errors
    /// The same as for `decode`.
    pub fn decode_after(
        last: &mut LastTexts,
        payload: Bytes,
        limits: DecodeLimits,
    ) -> Result<Received<Self>, MessageError> {
        if compact::is_compact(&payload) {
            return compact::decode(&payload, last);
        }
        let plain = unwrap_payload(payload, limits)?;
        let decoded = decode(&plain, limits)?;
        let message = MessageRecord::from_term(&decoded.term, &plain)?;
        Ok(Received { message, trailing_bytes: decoded.trailing_bytes })
    }
}
