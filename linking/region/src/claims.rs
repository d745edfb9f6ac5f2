//! The claims that one node sends to one region, and the wills that wait for their answers.
//!
//! The link's runner sends the claim of each new connection. Any node sends that of a will before it
//! publishes it, because the answer names the client's later connection if there is one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::config::Region;
use spanmq_state::region::RegionClaim;
use spanmq_state::{AHEAD_MAX_MS, Millis, Sessions};

use crate::unsent::Unsent;

/// Removes the claims of a wrong clock. Their stamps would raise all later ones for good.
pub fn drop_implausible(claims: &mut Vec<RegionClaim>, now_ms: Millis) {
    claims.retain(|it| it.stamp.max(it.clean_stamp) <= now_ms.saturating_add(AHEAD_MAX_MS));
}

/// `W` stands for a will that waits. Dropping it releases the will without a confirmation.
#[derive(Debug)]
pub struct Claims<W> {
    pub unsent: Unsent<RegionClaim>,
    /// Each will has the number of notes that had been sent when it began to wait.
    wills: HashMap<Arc<str>, Vec<(u64, W)>>,
    notes: u64,
    is_runner: bool,
    /// Whether the remote did not support regions when it was last reached.
    is_unsupported: bool,
    /// The prefixes that the other half of the link has named last.
    their_clients: Vec<String>,
}

impl<W> Default for Claims<W> {
    fn default() -> Self {
        let (unsent, wills, their_clients) = Default::default();
        Self { unsent, wills, notes: 0, is_runner: false, is_unsupported: false, their_clients }
    }
}

impl<W> Claims<W> {
    /// A new runner sends all claims, because it does not know how far the last one has got.
    pub fn set_runner(&mut self, is_runner: bool) {
        if !std::mem::replace(&mut self.is_runner, is_runner) && is_runner {
            self.missed();
        }
    }

    /// Notes that events of the directory were lost.
    pub fn missed(&mut self) {
        if self.is_runner && !self.is_unsupported {
            self.unsent.request_scan();
        }
    }

    /// Notes the other half's settings. The claims that it did not select were left out, so new
    /// prefixes need a scan.
    pub fn set_partner(&mut self, theirs: &Region) {
        self.is_unsupported = false;
        if self.their_clients != theirs.clients {
            self.their_clients.clone_from(&theirs.clients);
            self.missed();
        }
    }

    /// Queues no claims until the remote answers, which then leads to a scan.
    pub fn set_unsupported(&mut self) {
        self.is_unsupported = true;
        self.their_clients.clear();
        self.unsent.clear();
        self.release_wills();
    }

    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        self.is_unsupported
    }

    /// A client has connected to this cluster. Its CONNECT waits for its wills, so they are released.
    pub fn connected(&mut self, now: Instant, claim: &RegionClaim) {
        self.wills.remove(&claim.client_id);
        if self.is_runner && !self.is_unsupported {
            self.push(now, claim);
        }
    }

    pub fn hold_will(&mut self, now: Instant, claim: &RegionClaim, will: W) {
        self.push(now, claim);
        self.wills.entry(claim.client_id.clone()).or_default().push((self.notes, will));
    }

    /// Releases all wills, because the other region cannot be asked.
    pub fn release_wills(&mut self) {
        self.wills = HashMap::new();
    }

    pub fn next_note(&mut self) -> Vec<RegionClaim> {
        self.notes += 1;
        self.unsent.next_note(|it| it.client_id.len() + it.principal.len() + 20)
    }

    /// Call this once the later claims in the answer to `note` are applied. Returns the wills that it
    /// has confirmed, unless the directory has dropped them.
    pub fn answered(&mut self, now: Instant, note: &[RegionClaim]) -> Vec<W> {
        self.unsent.confirm(now);
        let mut confirmed = Vec::new();
        for claim in note {
            let Some(wills) = self.wills.get_mut(&claim.client_id) else { continue };
            confirmed.extend(wills.extract_if(.., |(notes, _)| *notes < self.notes).map(|it| it.1));
            if wills.is_empty() {
                self.wills.remove(&claim.client_id);
            }
        }
        confirmed
    }

    /// The claims of all selected clients that have not left, the latest last. It scans the directory.
    #[must_use]
    pub fn scan(sessions: &Sessions, region: &Region) -> Vec<RegionClaim> {
        let present = sessions.stamps().filter(|it| it.departure.is_none()).map(|it| &it.claim);
        let present = present.filter(|it| region.selects(&it.client_id));
        let mut all = Vec::from_iter(present.filter_map(|it| sessions.region_claim(&it.client_id)));
        // A connection from before its client was selected displaces only another of that kind.
        let listed = sessions.page(None, sessions.count() as usize).into_iter();
        let unstamped = listed.filter(|(id, it)| {
            it.detached_at_ms.is_none() && region.selects(id) && sessions.stamp(id).is_none()
        });
        let unstamped = unstamped.filter_map(|(id, _)| sessions.region_claim(id));
        all.extend(unstamped.map(|claim| RegionClaim { stamp: 1, ..claim }));
        all.sort_unstable_by(|a, b| (a.stamp, &a.client_id).cmp(&(b.stamp, &b.client_id)));
        all
    }

    /// Only a client's latest claim matters, and its latest clean start.
    fn push(&mut self, now: Instant, claim: &RegionClaim) {
        self.unsent.push(now, &claim.client_id, |former| {
            let Some(former) = former.filter(|it| it.principal == claim.principal) else {
                return claim.clone();
            };
            RegionClaim {
                stamp: former.stamp.max(claim.stamp),
                clean_stamp: former.clean_stamp.max(claim.clean_stamp),
                has_ended: former.has_ended && claim.has_ended,
                ..former
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(client_id: &str, stamp: u64, clean_stamp: u64) -> RegionClaim {
        RegionClaim {
            client_id: client_id.into(),
            principal: "u".into(),
            stamp,
            clean_stamp,
            has_ended: false,
        }
    }

    #[test]
    fn runner_sends_only_the_latest_claim_of_a_client_with_its_latest_clean_start() {
        let (now, mut claims) = (Instant::now(), Claims::<()>::default());
        claims.connected(now, &claim("before", 1, 0));
        claims.set_runner(true);
        claims.connected(now, &claim("a", 5, 5));
        claims.connected(now, &claim("a", 9, 0));
        assert_eq!(claims.next_note(), [claim("a", 9, 5)]);
    }

    #[test]
    fn claims_that_are_more_than_a_day_ahead_are_dropped() {
        let plausible = claim("a", 5 + AHEAD_MAX_MS, 0);
        let mut all = vec![plausible.clone(), claim("b", u64::MAX, 0), claim("c", 1, u64::MAX)];
        drop_implausible(&mut all, 5);
        assert_eq!(all, [plausible]);
    }

    #[test]
    fn scan_follows_a_change_of_runner_or_lost_events() {
        let mut claims = Claims::<()>::default();
        claims.missed();
        assert!(!claims.unsent.take_scan());
        for expected in [true, false] {
            claims.set_runner(true);
            assert_eq!(claims.unsent.take_scan(), expected);
        }
        claims.missed();
        assert!(claims.unsent.take_scan());
    }

    #[test]
    fn scan_follows_a_change_of_the_other_halfs_prefixes() {
        let mut claims = Claims::<()>::default();
        claims.set_runner(true);
        for (prefix, expected) in [("truck-", true), ("truck-", false), ("", true)] {
            claims.set_partner(&Region { clients: vec![prefix.into()], logins_from: None });
            assert_eq!(claims.unsent.take_scan(), expected);
        }
    }

    #[test]
    fn nothing_waits_for_a_remote_without_regions_and_a_scan_follows_its_upgrade() {
        let (now, mut claims) = (Instant::now(), Claims::<()>::default());
        let theirs = Region { clients: vec![String::new()], logins_from: None };
        claims.set_runner(true);
        claims.set_partner(&theirs);
        claims.connected(now, &claim("before", 1, 0));
        claims.set_unsupported();
        claims.connected(now, &claim("after", 2, 0));
        claims.missed();
        assert!(claims.unsent.is_settled());
        claims.set_partner(&theirs);
        assert!(claims.unsent.take_scan());
    }

    #[test]
    fn will_is_confirmed_only_by_a_note_that_was_sent_after_it_began_to_wait() {
        let (now, mut claims) = (Instant::now(), Claims::default());
        claims.hold_will(now, &claim("a", 1, 0), "first");
        let note = claims.next_note();
        claims.hold_will(now, &claim("a", 2, 0), "second");
        assert_eq!(claims.answered(now, &note), ["first"]);
        let note = claims.next_note();
        assert_eq!(claims.answered(now, &note), ["second"]);
    }

    #[test]
    fn reconnect_to_this_cluster_releases_the_will_at_once() {
        let (now, will, mut claims) = (Instant::now(), Arc::new(()), Claims::default());
        claims.hold_will(now, &claim("a", 1, 0), will.clone());
        claims.connected(now, &claim("b", 2, 0));
        assert_eq!(Arc::strong_count(&will), 2);
        claims.connected(now, &claim("a", 2, 0));
        assert_eq!(Arc::strong_count(&will), 1);
    }
}
