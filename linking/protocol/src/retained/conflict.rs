//! Decides which side wins when the retained values of a topic differ.

use crate::config::LinkConfig;
use crate::crossing::{receives, sends, sends_synced};

/// Orders two writes: by their times, if known, and then by the checksums of their payloads.
pub(super) type Rank = (Option<u64>, u32);

/// The date of an undated value that has not changed since it was copied: before any local write.
pub(super) const UNCHANGED_MS: u64 = 0;

/// Where this cluster's retained message for a topic came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    ThisLink,
    /// The retained message was published by a local client, or arrived over another link whose
    /// `transit` setting allows forwarding it.
    Here,
    /// The retained message arrived over another link, whose messages may not be forwarded to
    /// further links.
    OtherLink,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    /// Store the remote's retained message in this cluster, or delete the local one if the remote
    /// has none.
    Take,
    /// Send this cluster's retained message to the remote.
    Give,
}

/// Chooses the repair for two values that are known to differ.
pub(super) fn resolve(
    link: &LinkConfig,
    remote_retains: bool,
    topic: &str,
    ours: Option<(Rank, Provenance)>,
    theirs: Option<Rank>,
) -> Option<Repair> {
    let is_sent = remote_retains && sends_synced(link, topic);
    if !receives(link, topic) {
        let (ours, _) = ours.filter(|(_, from)| is_sent && *from == Provenance::Here)?;
        return theirs.is_none_or(|theirs| theirs < ours).then_some(Repair::Give);
    }
    let Some((ours, provenance)) = ours.filter(|(_, from)| *from != Provenance::ThisLink) else {
        return Some(Repair::Take);
    };
    // The remote has got our write, but has not stored it.
    let is_stale = theirs.is_some_and(|it| it.0 == Some(UNCHANGED_MS)) && sends(link, topic);
    let is_mirror = link.mqtt.is_some() && !is_sent && !is_stale && provenance == Provenance::Here;
    // If the remote has no retained message, keep the local one, because the remote may have lost
    // its data.
    match theirs {
        Some(theirs) if is_mirror || theirs.0.is_none() || theirs > ours => Some(Repair::Take),
        _ => (is_sent && provenance == Provenance::Here).then_some(Repair::Give),
    }
}
