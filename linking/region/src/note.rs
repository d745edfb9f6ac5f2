//! The notes between regions, and their answers (docs/dev/link-protocol.md#regions).

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::Region;
use spanmq_state::region::logins::{LoginChange, LoginSource};
use spanmq_state::region::{RegionClaim, RegionReply};

/// The CONNACK user property with which a cluster announces that it answers notes.
pub const OFFER: (&str, &str) = ("spanmq-region", "1");
/// A note takes no further claim or login once it has this size.
pub(crate) const NOTE_BYTES: usize = 40 << 10;
/// Maximum size of a note or an answer. The cluster's rules are the largest single record.
pub(crate) const BYTES_MAX: usize = 6 << 20;
/// Bounds the memory that decoding may claim.
const DECODED_BYTES_MAX: usize = 4 * BYTES_MAX;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// The sender's settings. It is the first note on each connection.
    Hello(#[serde(with = "settings")] Region),
    Claims(Vec<RegionClaim>),
    /// Logins that the source has read just before its checkpoint `revision`.
    Logins {
        cluster_id: u128,
        revision: u64,
        changes: Vec<LoginChange>,
        /// Whether this note completes a comparison.
        is_compared: bool,
        /// See [`LoginSource::origins`].
        origins: Vec<u128>,
    },
    /// A digest query about the receiver's copies.
    Query(String),
    /// The sender has copied the receiver's logins up to this checkpoint, or never if it is 0. They must
    /// become copies there, or they would hide the sender's changes and deletions.
    TakeOver {
        cluster_id: u128,
        revision: u64,
    },
    /// The sender's buffer has dropped messages, so the receiver may have outdated retained values.
    Dropped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The receiver's settings. They also answer any note that they do not allow.
    Hello(#[serde(with = "settings")] Region),
    Claims {
        later: Vec<RegionClaim>,
        collision: Option<Arc<str>>,
    },
    /// The number of new records that did not fit.
    Copied(u32),
    /// The receiver has copied from this state of the source, and does not accept the sender's.
    Refused(LoginSource),
    Digests(Vec<u8>),
    /// The receiver has no quorum.
    Busy,
    /// Whether all logins are handed over. If not, the note must be repeated.
    TakenOver(bool),
    /// The receiver will compare its retained messages, if it syncs them.
    Comparing,
}

impl From<RegionReply> for Answer {
    fn from(reply: RegionReply) -> Self {
        match reply {
            RegionReply::Claims { later, collision } => Self::Claims { later, collision },
            RegionReply::Copied { omitted } => Self::Copied(omitted),
            RegionReply::Refused(source) => Self::Refused(source),
        }
    }
}

impl Note {
    /// Whether a cluster with the settings `ours` acts on this note from `sender`, which has announced
    /// the settings `theirs`. Each key works alone, as far as both halves of the link agree on it.
    #[must_use]
    pub fn is_allowed(&self, sender: &str, ours: &Region, theirs: &Region) -> bool {
        match self {
            Self::Hello(_) => false,
            Self::Dropped => true,
            Self::Claims(claims) => {
                claims.iter().all(|it| ours.selects(&it.client_id) && theirs.selects(&it.client_id))
            }
            Self::Logins { .. } | Self::Query(_) | Self::TakeOver { .. } => {
                [ours, theirs].iter().all(|it| it.logins_from.as_deref() == Some(sender))
            }
        }
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("numbers, texts and lists can be encoded")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    bincode::serde::decode_from_slice(bytes, config).ok().map(|(value, _)| value)
}

/// [`Region`] omits its unset keys, which bincode cannot read back.
mod settings {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Region;

    pub(super) fn serialize<S: Serializer>(region: &Region, to: S) -> Result<S::Ok, S::Error> {
        (&region.clients, &region.logins_from).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Region, D::Error> {
        Deserialize::deserialize(from).map(|(clients, logins_from)| Region { clients, logins_from })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(prefix: &str, source: Option<&str>) -> Region {
        Region { clients: vec![prefix.into()], logins_from: source.map(Into::into) }
    }

    fn claims(client_id: &str) -> Note {
        let (client_id, principal) = (client_id.into(), "u".into());
        Note::Claims(vec![RegionClaim {
            client_id,
            principal,
            stamp: 7,
            clean_stamp: 0,
            has_ended: true,
        }])
    }

    #[test]
    fn notes_keep_their_format() {
        let golden: [(Note, &[u8]); 4] = [
            (Note::Dropped, b"\x05"),
            (Note::Hello(region("t", None)), b"\0\x01\x01t\0"),
            (claims("t1"), b"\x01\x01\x02t1\x01u\x07\0\x01"),
            (
                Note::Logins {
                    cluster_id: 5,
                    revision: 9,
                    changes: vec![],
                    is_compared: true,
                    origins: vec![7],
                },
                b"\x02\x05\x09\0\x01\x01\x07",
            ),
        ];
        for (note, bytes) in golden {
            assert_eq!((encode(&note).as_slice(), decode(bytes)), (bytes, Some(note)));
        }
    }

    #[test]
    fn claims_are_allowed_only_for_clients_that_both_halves_select() {
        let (trucks, all) = (region("truck-", None), region("", Some("us")));
        assert!(claims("truck-1").is_allowed("us", &trucks, &region("truck-", Some("us"))));
        for (ours, theirs) in [(&trucks, &all), (&all, &trucks)] {
            assert!(claims("truck-1").is_allowed("us", ours, theirs));
            assert!(!claims("admin").is_allowed("us", ours, theirs));
        }
        for link in ["asia:routesync:2bd61c44", "asia:msg:2bd61c44:1", "spanmq-site:plant"] {
            assert!(!claims(link).is_allowed("us", &all, &all), "{link}");
        }
    }

    #[test]
    fn logins_are_allowed_only_from_the_source_that_both_halves_name() {
        let (query, from_us) = (Note::Query(String::new()), region("a", Some("us")));
        assert!(query.is_allowed("us", &from_us, &region("b", Some("us"))));
        assert!(!query.is_allowed("asia", &from_us, &from_us));
        assert!(!query.is_allowed("us", &region("a", None), &from_us));
        assert!(!query.is_allowed("us", &from_us, &region("a", Some("eu"))));
    }
}
