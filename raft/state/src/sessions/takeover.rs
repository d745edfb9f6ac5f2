//! A connection takes a client ID: the claim, and the change of the owner.

use std::sync::Arc;

use crate::changes::{Changes, Event};
use crate::old_forms::Installed;
use crate::sessions::command::{SessionCommand, SessionReply, SubscriptionChange, WillAction};
use crate::sessions::session::{PendingClaim, PendingWill, Session};
use crate::sessions::{Ending, Sessions};
use crate::types::{Epoch, Holder};

impl Sessions {
    /// Issues a new epoch to the claiming node. With `may_remount`, a user
    /// whose session has another mountpoint gets a new session instead of a refusal.
    pub(crate) fn claim(
        &mut self,
        command: &SessionCommand,
        may_remount: bool,
        changes: &mut Changes,
    ) -> SessionReply {
        let SessionCommand::Claim {
            client_id,
            node,
            clean_start,
            principal,
            expiry_s,
            persistent,
            will,
            at_ms,
        } = command
        else {
            return SessionReply::Unknown;
        };
        let before = self.get(client_id);
        let other = before.map(|session| &session.principal).filter(|owner| *owner != principal);
        if other.is_some_and(|owner| !(may_remount && is_same_user(owner, principal))) {
            return SessionReply::PrincipalDiffers;
        }
        // The subscriptions and messages below another mountpoint must not be inherited.
        let clean_start = *clean_start || other.is_some();
        let previous = before.map(|session| session.owner);
        // A non-persistent session ends with its connection, which this claim closes (MQTT 5.0
        // §4.1). So it is never resumed, even without Clean Start.
        let session_present = !clean_start && before.is_some_and(|session| session.persistent);
        let epoch = self.shards.of_mut(client_id).next_epoch();
        // The stamp belongs to the previous connection.
        self.shards.of_mut(client_id).remove_stamp(client_id);
        let holder = Holder { node: *node, epoch };
        let claim = PendingClaim {
            holder,
            persistent: *persistent,
            expiry_s: *expiry_s,
            will: will.clone(),
            at_ms: *at_ms,
        };
        let mut subscriptions = Vec::new();
        // Make the claimant the owner at once, without a separate `Installed` command, if there is
        // no session state to move or that state is already on the claiming node.
        let installed = !session_present || previous.is_some_and(|owner| owner.node == *node);
        if session_present {
            subscriptions = self.get(client_id).map_or_else(Vec::new, |s| s.subscriptions.clone());
            self.shards.of_mut(client_id).update(client_id, |s| s.claim = Some(Box::new(claim)));
            if installed {
                self.install(client_id);
            }
        } else {
            if previous.is_some() {
                self.end(client_id, WillAction::Publish, *at_ms, changes);
            }
            self.insert_new(client_id, fresh(principal, &claim));
        }
        changes.events.push(Event::SessionClaimed {
            client_id: client_id.clone(),
            claim: holder,
            previous,
            installed,
        });
        SessionReply::Claimed { epoch, previous, session_present, installed, subscriptions }
    }

    /// Adds an offline session from a backup, unless its client ID has a session.
    pub(super) fn restore(
        &mut self,
        command: &SessionCommand,
        changes: &mut Changes,
    ) -> SessionReply {
        let SessionCommand::Restore { client_id, node, principal, expiry_s, at_ms, subscriptions } =
            command
        else {
            return SessionReply::Unknown;
        };
        if let Some(session) = self.get(client_id) {
            return SessionReply::Stale { current: session.newest_epoch() };
        }
        let holder = Holder { node: *node, epoch: self.shards.of_mut(client_id).next_epoch() };
        let (expiry_s, at_ms) = (*expiry_s, *at_ms);
        let claim = PendingClaim { holder, persistent: true, expiry_s, will: None, at_ms };
        self.insert_new(
            client_id,
            Session { detached_at_ms: Some(at_ms), ..fresh(principal, &claim) },
        );
        changes.events.push(Event::SessionClaimed {
            client_id: client_id.clone(),
            claim: holder,
            previous: None,
            installed: true,
        });
        let added = Vec::from_iter(subscriptions.iter().cloned().map(SubscriptionChange::Put));
        self.subscriptions(client_id, holder.epoch, &added, changes)
    }

    /// Replays the end of a hand-over: makes the claimant the owner.
    pub(super) fn installed(&mut self, command: &Installed) -> SessionReply {
        let &Installed { ref client_id, epoch, is_without_owner } = command;
        let Some(session) = self.get(client_id) else { return SessionReply::Unknown };
        let previous = session.owner;
        match &session.claim {
            Some(claim) if claim.holder.epoch == epoch => {}
            // Either this command is a duplicate, or the claim itself has changed the owner.
            None if previous.epoch == epoch => return SessionReply::Done,
            _ => return SessionReply::Stale { current: session.newest_epoch() },
        }
        self.install(client_id);
        if is_without_owner {
            self.shards.of_mut(client_id).update(client_id, |session| session.add_orphan(previous));
        }
        SessionReply::Done
    }

    /// Cancels a pending claim.
    pub(super) fn abandon(&mut self, client_id: &Arc<str>, epoch: Epoch) -> SessionReply {
        let Some(session) = self.get(client_id) else { return SessionReply::Unknown };
        let current = session.newest_epoch();
        if session.claim.is_none() || current != epoch {
            return SessionReply::Stale { current };
        }
        self.shards.of_mut(client_id).update(client_id, |session| session.claim = None);
        SessionReply::Done
    }

    /// Makes the claimant the owner. The old connection's will becomes due immediately if it has no
    /// delay. A delayed will is cancelled because the session continues (MQTT 5.0 §3.1.2.5), as are
    /// the delayed wills of earlier connections.
    fn install(&mut self, client_id: &Arc<str>) {
        let Some(session) = self.get(client_id) else { return };
        let Some(claim) = session.claim.clone() else { return };
        let delayed = session.will.as_ref().is_some_and(|will| will.delay_s > 0);
        let will = if delayed { WillAction::Discard } else { WillAction::Publish };
        self.retire_will(client_id, &Ending { at_ms: claim.at_ms, expiry_s: 0, will });
        let shard = self.shards.of_mut(client_id);
        for epoch in shard.epochs_of_wills(client_id) {
            // Cancel only wills that have a delay. A will's due time and the claim's time come from
            // different nodes' clocks, and skew must not cancel a will without a delay.
            let waits = |w: &PendingWill| w.will.delay_s > 0 && w.due_at_ms > claim.at_ms;
            if shard.wills.get(&(client_id.clone(), epoch)).is_some_and(waits) {
                shard.take_will(client_id, epoch);
            }
        }
        shard.update(client_id, |session| {
            session.owner = claim.holder;
            session.persistent = claim.persistent;
            session.expiry_s = claim.expiry_s;
            session.detached_at_ms = None;
            session.will = claim.will.map(Box::new);
            session.claim = None;
        });
    }
}

/// Whether two principals have the same login, which is the part before the mountpoint (decision
/// 31). Anonymous clients have no login, and only their mountpoints keep them apart.
fn is_same_user(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|it| it.split_once('\0').map_or(it, |(login, _)| login));
    one == other && one != "anonymous"
}

fn fresh(principal: &Arc<str>, claim: &PendingClaim) -> Session {
    Session {
        principal: principal.clone(),
        owner: claim.holder,
        persistent: claim.persistent,
        expiry_s: claim.expiry_s,
        detached_at_ms: None,
        will: claim.will.clone().map(Box::new),
        claim: None,
        orphans: Vec::new(),
        subscriptions: Vec::new(),
    }
}
