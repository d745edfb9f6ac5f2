//! The session directory: which node owns each client ID, and the data that another node needs to
//! take over if the owner is dead (docs/guarantees.md). Session content is not stored here; it
//! lives on the owner and is fenced by the epoch.
//!
//! A `Claim` issues a new epoch and makes the claiming connection the owner. A session never leaves
//! its home, except in the [logs of earlier releases](crate::old_forms).

pub(crate) mod command;
mod interest;
pub(crate) mod session;
pub(crate) mod shard;
mod stamps;
mod takeover;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::changes::{Changes, Event};
use crate::digest::EntryHash;
use crate::shards::{Shards, page};
use crate::types::{Epoch, Holder, Millis, NodeId};
use command::{DEFERRED_WILL_S, SessionCommand, SessionReply, SubscriptionChange, WillAction};
pub use interest::DirectoryPart;
use session::{PendingWill, Session};
use shard::SessionShard;

/// All sessions of the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sessions {
    pub(crate) shards: Shards<SessionShard>,
    count: u64,
    /// The highest stamp that another region has reported. New stamps exceed it.
    pub(crate) highest_foreign_stamp: Millis,
}

impl Sessions {
    /// Number of sessions in the directory.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether this directory can have issued `epoch` to the client. If not, it has lost that claim.
    #[must_use]
    pub fn has_issued(&self, client_id: &str, epoch: Epoch) -> bool {
        epoch <= self.shards.of(client_id).last_epoch
    }

    /// How many persistent sessions a home has.
    #[must_use]
    pub fn persistent_in(&self, home: NodeId) -> u64 {
        self.shards.iter().filter_map(|shard| shard.persistent.get(&home)).sum()
    }

    /// Looks up a session by client ID.
    #[must_use]
    pub fn get(&self, client_id: &str) -> Option<&Session> {
        self.shards.of(client_id).sessions.get(client_id)
    }

    /// Up to `limit` sessions that follow the client ID `after`, in shard order. Pass the last
    /// returned client ID as `after` to get the next page.
    #[must_use]
    pub fn page(&self, after: Option<&str>, limit: usize) -> Vec<(&Arc<str>, &Session)> {
        page(&self.shards, |shard| shard.sessions.iter(), after, limit)
    }

    /// Up to `limit` expired sessions, each with the epoch to put into [`SessionCommand::Expire`].
    /// `shift` gives the time by which the clock has jumped since a client left.
    #[must_use]
    pub fn due(
        &self,
        now_ms: Millis,
        limit: usize,
        shift: fn(Millis) -> Millis,
    ) -> Vec<(Arc<str>, Epoch)> {
        let ended = self.shards.iter().flat_map(|shard| {
            shard.ended_by(now_ms).filter_map(|id| Some((id, shard.sessions.get(id)?)))
        });
        let ended = ended.filter(|(_, session)| {
            let left_ms = session.detached_at_ms.unwrap_or(0);
            left_ms + shift(left_ms) + u64::from(session.expiry_s) * 1_000 <= now_ms
        });
        ended.map(|(id, session)| (id.clone(), session.owner.epoch)).take(limit).collect()
    }

    /// Up to `limit` wills that are due. Each is published by the node that had the connection, or
    /// by another node if that one is dead.
    #[must_use]
    pub fn due_wills(&self, now_ms: Millis, limit: usize) -> Vec<(Arc<str>, Epoch, &PendingWill)> {
        let due = self.shards.iter().flat_map(|shard| {
            shard.wills_due_by(now_ms).filter_map(|(id, epoch)| {
                Some((id.clone(), epoch, shard.wills.get(&(id.clone(), epoch))?))
            })
        });
        due.take(limit).collect()
    }

    /// The unpublished wills of a client's earlier connections, oldest first.
    pub fn wills_of(&self, client_id: &str) -> impl Iterator<Item = (Epoch, &PendingWill)> {
        self.shards.of(client_id).wills_of(client_id)
    }

    /// Whether `command` may wait for a later log entry: the directory ends up the same if a claim
    /// overtakes it, or if it is lost and the client is later counted as lost with its node. That holds
    /// for the end of a connection that affects no will and keeps the expiry interval of its CONNECT.
    #[must_use]
    pub fn may_defer(&self, command: &SessionCommand) -> bool {
        let SessionCommand::Detached { client_id, epoch, expiry_s, .. } = command else {
            return false;
        };
        let is_plain = |it: &Session| {
            it.may_have_left() && it.owner.epoch == *epoch && it.expiry_s == *expiry_s
        };
        self.get(client_id).is_some_and(is_plain) && self.wills_of(client_id).next().is_none()
    }

    pub(crate) fn digest(&self) -> u64 {
        let shards = self.shards.iter().fold(EntryHash::new(3), |h, shard| h.u64(shard.digest()));
        // Without regions this adds nothing, so snapshots from before them keep their digests.
        shards.finish() ^ self.highest_foreign_stamp
    }

    pub(crate) fn insert_new(&mut self, client_id: &Arc<str>, session: Session) {
        self.count += 1;
        self.shards.of_mut(client_id).insert(client_id, session);
    }

    pub(crate) fn apply(
        &mut self,
        command: &SessionCommand,
        changes: &mut Changes,
    ) -> SessionReply {
        match command {
            SessionCommand::Claim { .. } => self.claim(command, false, changes),
            SessionCommand::Restore { .. } => self.restore(command, changes),
            SessionCommand::Installed(old) => self.installed(old),
            SessionCommand::Abandon { client_id, epoch } => self.abandon(client_id, *epoch),
            SessionCommand::Subscriptions { client_id, epoch, changes: subscriptions } => {
                self.subscriptions(client_id, *epoch, subscriptions, changes)
            }
            SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will } => {
                let end = Ending { at_ms: *at_ms, expiry_s: *expiry_s, will: *will };
                self.detached(client_id, *epoch, &end, changes)
            }
            SessionCommand::End { client_id, epoch, will, at_ms } => {
                if let Err(reply) = self.check_newest(client_id, *epoch) {
                    return reply;
                }
                self.end(client_id, *will, *at_ms, changes);
                SessionReply::Done
            }
            SessionCommand::Expire { client_id, epoch, at_ms } => {
                self.expire(client_id, *epoch, *at_ms, changes)
            }
            SessionCommand::WillDone { client_id, epoch } => {
                let shard = self.shards.of_mut(client_id);
                let done = shard.take_will(client_id, *epoch).is_some();
                self.retire_stamp(client_id);
                if done { SessionReply::Done } else { SessionReply::Unknown }
            }
            SessionCommand::OrphanDrained { client_id, epoch } => self.drained(client_id, *epoch),
            SessionCommand::DateWill { client_id, epoch, ended_ms } => {
                changes.newest_date_ms = changes.newest_date_ms.max(*ended_ms);
                self.date_will(client_id, *epoch, *ended_ms)
            }
        }
    }

    /// Dates the will of the connection `epoch`, whether or not the directory knows that it has ended.
    pub(crate) fn date_will(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        ended_ms: Millis,
    ) -> SessionReply {
        let shard = self.shards.of_mut(client_id);
        let session = shard.sessions.get_mut(client_id).filter(|it| it.owner.epoch == epoch);
        let pending = shard.wills.get_mut(&(client_id.clone(), epoch)).map(|it| &mut it.will);
        let Some(will) = pending.or(session.and_then(|it| it.will.as_deref_mut())) else {
            return SessionReply::Unknown;
        };
        will.ended_ms.get_or_insert(ended_ms);
        SessionReply::Done
    }

    /// All dated wills, as client ID, epoch and date. Scans the whole directory.
    pub(crate) fn will_ends(&self) -> impl Iterator<Item = (&Arc<str>, Epoch, Millis)> {
        self.shards.iter().flat_map(|shard| {
            let sessions = shard.sessions.iter();
            let of_sessions = sessions
                .filter_map(|(id, it)| Some((id, it.owner.epoch, it.will.as_ref()?.ended_ms?)));
            let pending = shard.wills.iter();
            of_sessions.chain(
                pending.filter_map(|((id, epoch), it)| Some((id, *epoch, it.will.ended_ms?))),
            )
        })
    }

    /// Returns the session if `epoch` is the owner's and no claim is pending.
    fn check_newest(&self, client_id: &str, epoch: Epoch) -> Result<&Session, SessionReply> {
        let session = self.get(client_id).ok_or(SessionReply::Unknown)?;
        let current = session.newest_epoch();
        if epoch == current && session.claim.is_none() {
            Ok(session)
        } else {
            Err(SessionReply::Stale { current })
        }
    }

    fn subscriptions(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        subscriptions: &[SubscriptionChange],
        changes: &mut Changes,
    ) -> SessionReply {
        if let Err(reply) = self.check_newest(client_id, epoch) {
            return reply;
        }
        let stored = self.get(client_id).map_or(&[][..], |it| it.subscriptions());
        let was_suspended = |filter: &Arc<str>| {
            stored
                .binary_search_by(|it| it.filter.cmp(filter))
                .is_ok_and(|at| stored[at].is_suspended())
        };
        let switched = subscriptions.iter().filter_map(|change| match change {
            SubscriptionChange::Put(it) if it.is_suspended() || was_suspended(&it.filter) => {
                Some((it.filter.clone(), !it.is_suspended()))
            }
            _ => None,
        });
        let mut switched = Vec::from_iter(switched);
        let crossed = self.shards.of_mut(client_id).subscribe(client_id, subscriptions);
        switched.retain(|(filter, _)| !crossed.contains(&(filter.clone(), false)));
        changes.events.extend(crossed.into_iter().chain(switched).map(|(filter, present)| {
            Event::PersistentSubscribed { client_id: client_id.clone(), filter, present }
        }));
        SessionReply::Done
    }

    /// Records that the owner's connection has ended. This applies even if a claim is pending, so
    /// only the owner's epoch is checked.
    fn detached(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        end: &Ending,
        changes: &mut Changes,
    ) -> SessionReply {
        let Some(session) = self.get(client_id) else { return SessionReply::Unknown };
        if session.owner.epoch != epoch {
            return SessionReply::Stale { current: session.newest_epoch() };
        }
        if session.claim.is_none() && (!session.persistent || end.expiry_s == 0) {
            self.end(client_id, end.will, end.at_ms, changes);
            return SessionReply::Done;
        }
        let expiry_s = end.expiry_s;
        self.retire_will(client_id, end);
        self.shards.of_mut(client_id).update(client_id, |session| {
            session.detached_at_ms = Some(end.at_ms);
            session.expiry_s = expiry_s;
        });
        SessionReply::Done
    }

    /// Ends an expired session, unless the client has reconnected or a takeover is pending.
    fn expire(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        at_ms: Millis,
        changes: &mut Changes,
    ) -> SessionReply {
        match self.check_newest(client_id, epoch) {
            Err(reply) => reply,
            Ok(session) if session.detached_at_ms.is_none() => {
                SessionReply::Stale { current: epoch }
            }
            Ok(_) => {
                self.end(client_id, WillAction::Publish, at_ms, changes);
                SessionReply::Done
            }
        }
    }

    /// Records for each persistent session of `home` that `node` may still have a queue for it.
    pub(crate) fn leave_queues(&mut self, home: NodeId, node: NodeId) {
        // Sort the sessions, because every member must give them the same epochs.
        let persistent = self.of_home(home).filter(|(_, session)| session.persistent);
        let mut sessions = Vec::from_iter(persistent.map(|(client_id, _)| client_id.clone()));
        sessions.sort_unstable();
        for client_id in sessions {
            let shard = self.shards.of_mut(&client_id);
            let orphan = Holder { node, epoch: shard.next_epoch() };
            shard.update(&client_id, |session| session.add_orphan(orphan));
        }
    }

    fn drained(&mut self, client_id: &Arc<str>, epoch: Epoch) -> SessionReply {
        let known = |s: &Session| s.orphans.iter().any(|orphan| orphan.epoch == epoch);
        if !self.get(client_id).is_some_and(known) {
            return SessionReply::Unknown;
        }
        self.shards.of_mut(client_id).update(client_id, |session| {
            session.orphans.retain(|orphan| orphan.epoch != epoch);
        });
        SessionReply::Done
    }

    /// Removes the session. Its pending wills become due immediately (MQTT 5.0 §3.1.2.5: at the end
    /// of the session or after the delay, whichever is first).
    fn end(
        &mut self,
        client_id: &Arc<str>,
        action: WillAction,
        at_ms: Millis,
        changes: &mut Changes,
    ) {
        let end = Ending { at_ms, expiry_s: 0, will: action };
        self.retire_will(client_id, &end);
        let shard = self.shards.of_mut(client_id);
        for epoch in shard.epochs_of_wills(client_id) {
            if let Some(mut will) = shard.take_will(client_id, epoch) {
                will.due_at_ms = DUE_NOW;
                shard.put_will(client_id, epoch, will);
            }
        }
        let Some(session) = shard.remove(client_id) else { return };
        self.count -= 1;
        self.retire_stamp(client_id);
        for subscription in &session.subscriptions {
            changes.events.push(Event::PersistentSubscribed {
                client_id: client_id.clone(),
                filter: subscription.filter.clone(),
                present: false,
            });
        }
        changes
            .events
            .push(Event::SessionEnded { client_id: client_id.clone(), owner: session.owner });
    }

    /// Removes the connection's will from the session, and either schedules or discards it.
    fn retire_will(&mut self, client_id: &Arc<str>, end: &Ending) {
        let shard = self.shards.of_mut(client_id);
        let mut taken = None;
        shard.update(client_id, |session| {
            taken =
                session.will.take().map(|will| (*will, session.owner, session.principal.clone()));
        });
        let Some((mut will, owner, principal)) = taken else { return };
        match end.will {
            WillAction::Discard => return,
            WillAction::Publish => {}
            WillAction::Defer => will.delay_s = will.delay_s.max(DEFERRED_WILL_S),
        }
        let due_at_ms = match u64::from(will.delay_s.min(end.expiry_s)) {
            0 => DUE_NOW,
            delay_s => end.at_ms.saturating_add(delay_s * 1000),
        };
        let pending = PendingWill { node: owner.node, due_at_ms, will, principal };
        shard.put_will(client_id, owner.epoch, pending);
    }
}

/// A due time that is in the past on every clock.
const DUE_NOW: Millis = 0;

/// How a connection ended.
struct Ending {
    at_ms: Millis,
    expiry_s: u32,
    will: WillAction,
}
