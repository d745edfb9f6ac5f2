//! Orders the connections of a selected client across regions. The latest one wins, and the others
//! lose their wills.
//!
//! A stamp outlives its client's session and wills, because another region may not have its claim yet.
//! Only a fixed number of those are kept, the latest ones. Of the other regions' stamps only the highest
//! is kept, so clients that never come here leave nothing behind.

use std::sync::Arc;

use super::Sessions;
use super::command::{SessionCommand, SessionReply, Will};
use crate::changes::{Changes, Event};
use crate::region::{Arrival, ConnectionStamp, Departure, RegionClaim, RegionReply};
use crate::types::{Epoch, Millis};

impl Sessions {
    /// The stamp of a client's latest connection, if it was selected then.
    #[must_use]
    pub fn stamp(&self, client_id: &str) -> Option<&ConnectionStamp> {
        self.shards.of(client_id).stamps.get(client_id)
    }

    /// Where a client has gone since its latest connection to this cluster.
    #[must_use]
    pub fn departure(&self, client_id: &str) -> Option<&Departure> {
        self.stamp(client_id)?.departure.as_ref()
    }

    /// All stamps, in no particular order.
    pub fn stamps(&self) -> impl Iterator<Item = &ConnectionStamp> {
        self.shards.iter().flat_map(|shard| shard.stamps.iter().map(|(_, stamp)| stamp))
    }

    /// The claim for a client that has a stamp, a session or an unpublished will here.
    #[must_use]
    pub fn region_claim(&self, client_id: &Arc<str>) -> Option<RegionClaim> {
        let has_ended = self.get(client_id).is_none_or(|it| it.detached_at_ms.is_some());
        if let Some(stamp) = self.stamp(client_id) {
            return Some(RegionClaim { has_ended, ..stamp.claim.clone() });
        }
        let of_will = || Some(&self.wills_of(client_id).last()?.1.principal);
        let principal = self.get(client_id).map(|it| &it.principal).or_else(of_will)?.clone();
        let client_id = client_id.clone();
        Some(RegionClaim { client_id, principal, stamp: 0, clean_stamp: 0, has_ended })
    }

    /// The unpublished will of the connection `epoch`, whether or not that has ended.
    #[must_use]
    pub fn will(&self, client_id: &str, epoch: Epoch) -> Option<&Will> {
        let pending = self.wills_of(client_id).find(|(of, _)| *of == epoch);
        let open = || self.get(client_id).filter(|it| it.owner.epoch == epoch)?.will.as_deref();
        pending.map(|(_, it)| &it.will).or_else(open)
    }

    /// The stamp for a connection that begins at `date_ms`. It exceeds all that other regions have
    /// reported, even if their clocks are ahead. The proposer chooses it, so that a claim that is
    /// committed late does not displace the connection that its client has opened meanwhile.
    #[must_use]
    pub fn next_stamp(&self, date_ms: Millis) -> Millis {
        date_ms.max(self.highest_foreign_stamp.saturating_add(1))
    }

    /// Those of another region's claims that can change this directory or need an answer.
    #[must_use]
    pub fn relevant_claims(&self, mut claims: Vec<RegionClaim>) -> Vec<RegionClaim> {
        let highest = claims.iter().map(|it| it.stamp).max();
        let mut highest = highest.filter(|stamp| *stamp > self.highest_foreign_stamp);
        claims.retain(|it| {
            highest.take_if(|stamp| *stamp == it.stamp).is_some()
                || self.region_claim(&it.client_id).is_some()
        });
        claims
    }

    /// Applies the claim of a selected client, and stamps its connection.
    pub(crate) fn connect(
        &mut self,
        command: &SessionCommand,
        (stamp, arrival): (Millis, Arrival),
        changes: &mut Changes,
    ) -> SessionReply {
        let mut command = command.clone();
        let SessionCommand::Claim { client_id, principal, clean_start, .. } = &mut command else {
            return SessionReply::Unknown;
        };
        let (client_id, principal) = (client_id.clone(), principal.clone());
        if let Some(departure) = self.departure(&client_id) {
            if arrival == Arrival::Again {
                let current = self.get(&client_id).map_or(0, |it| it.owner.epoch);
                return SessionReply::Stale { current };
            }
            // The home may not have ended the session yet.
            *clean_start |= departure.ends_session;
        }
        // Once a session has ended, another identity may use its client ID.
        let former = self.stamp(&client_id).map(|it| &it.claim);
        let former = former.filter(|it| !it.has_ended || it.principal == principal);
        let former = former.map(|it| (it.stamp, it.clean_stamp));
        let reply = self.claim(&command, true, changes);
        if !matches!(reply, SessionReply::Claimed { .. }) {
            return reply;
        }
        let stamp = match former {
            Some((last, _)) if arrival == Arrival::Again => last,
            Some((last, _)) => stamp.max(last.saturating_add(1)),
            None => stamp,
        };
        let clean_stamp = match arrival {
            Arrival::Clean => stamp,
            Arrival::Resuming | Arrival::Again => former.map_or(0, |(_, clean)| clean),
        };
        let claim = RegionClaim {
            client_id: client_id.clone(),
            principal,
            stamp,
            clean_stamp,
            has_ended: false,
        };
        changes.events.push(Event::Stamped(claim.clone()));
        self.shards.of_mut(&client_id).put_stamp(ConnectionStamp { claim, departure: None });
        reply
    }

    /// Applies the claims of `region`. Its name and `own`, that of this cluster, break a tie.
    pub(crate) fn apply_claims(
        &mut self,
        (region, own): (&Arc<str>, &str),
        claims: &[RegionClaim],
        changes: &mut Changes,
    ) -> RegionReply {
        let (mut later, mut collision) = (Vec::new(), None);
        for theirs in claims {
            self.highest_foreign_stamp = self.highest_foreign_stamp.max(theirs.stamp);
            let Some(ours) = self.region_claim(&theirs.client_id) else { continue };
            let is_later = |stamp| stamp > 0 && (stamp, &**region) > (ours.stamp, own);
            if ours.principal != theirs.principal {
                let is_gone = self.stamp(&ours.client_id).is_some_and(|it| it.claim.has_ended);
                if !is_gone && !theirs.has_ended {
                    collision.get_or_insert(ours.client_id);
                }
            } else if is_later(theirs.stamp) {
                // A connection without a stamp may have begun after theirs, unless it had ended by then.
                let ended_ms = self.get(&ours.client_id).and_then(|it| it.detached_at_ms);
                let precedes = |stamp| ours.stamp > 0 || ended_ms.is_some_and(|it| it < stamp);
                // Their stamp may be left from an earlier selection.
                if theirs.has_ended && !precedes(theirs.stamp) {
                    continue;
                }
                let (stamp, ends_session) =
                    (theirs.stamp, precedes(theirs.clean_stamp) && is_later(theirs.clean_stamp));
                let departure = Departure { region: region.clone(), stamp, ends_session };
                self.depart(ours, departure, changes);
            } else if ours.stamp > 0 {
                later.push(ours);
            }
        }
        RegionReply::Claims { later, collision }
    }

    /// Discards a client's wills, and has the primary of its home close its connection.
    fn depart(&mut self, claim: RegionClaim, mut departure: Departure, changes: &mut Changes) {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::departure-ignored", |_| ());
        let client_id = claim.client_id.clone();
        if let Some(known) = self.departure(&client_id) {
            let ends_session = departure.ends_session || known.ends_session;
            let latest = if known.stamp >= departure.stamp { known } else { &departure };
            departure = Departure { ends_session, ..latest.clone() };
            if departure == *known {
                return;
            }
        }
        let shard = self.shards.of_mut(&client_id);
        for epoch in shard.epochs_of_wills(&client_id) {
            shard.take_will(&client_id, epoch);
        }
        shard.update(&client_id, |session| session.will = None);
        let Some(owner) = shard.sessions.get(&client_id).map(|it| it.owner) else {
            return shard.remove_stamp(&client_id);
        };
        let claim = RegionClaim { has_ended: false, ..claim };
        shard.put_stamp(ConnectionStamp { claim, departure: Some(departure.clone()) });
        changes.events.push(Event::Departed { client_id, owner, departure });
    }

    /// Marks the stamp of a client that has neither a session nor an unpublished will. It is removed if
    /// the client has left for another region, which has the later claim.
    pub(crate) fn retire_stamp(&mut self, client_id: &Arc<str>) {
        let Some(stamp) = self.stamp(client_id) else { return };
        if self.get(client_id).is_some() || self.wills_of(client_id).next().is_some() {
            return;
        }
        let (mut stamp, shard) = (stamp.clone(), self.shards.of_mut(client_id));
        stamp.claim.has_ended = true;
        match stamp.departure {
            Some(_) => shard.remove_stamp(client_id),
            None => shard.put_stamp(stamp),
        }
    }
}
