//! Cluster-wide state: identity, members, run-time settings, limits and feature level.

pub(crate) mod command;
pub(crate) mod home;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::digest::EntryHash;
use crate::old_forms::OldRules;
use crate::types::{NodeId, Revision};
use command::{ClusterCommand, ClusterReply, FEATURES_MIN, Limits, Member};
use home::Home;

/// The setting that remembers that the cluster has had three members.
const KEEPS_COPIES: &str = "homes.copies";

/// The prefixes of each member's marks, in the order of `leniency::Check`, and their value after the
/// upgrade.
pub(crate) const LENIENCY_MARKS: [&str; 3] =
    ["lenient.claims.", "lenient.usernames.", "lenient.certificates."];
pub(crate) const LENIENCY_PENDING: &str = "\"pending\"";
/// The first feature level with the checks of `leniency::Check`.
const STRICT_LOGINS_LEVEL: u32 = 12;

/// A run-time setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The value as JSON text.
    pub value: Arc<str>,
    /// Raft index of the last change.
    pub revision: Revision,
}

/// The cluster's identity, members, settings, limits and homes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Cluster {
    pub(crate) identity: Option<Identity>,
    pub(crate) features: u32,
    pub(crate) limits: Limits,
    pub(crate) members: BTreeMap<NodeId, Arc<Member>>,
    pub(crate) settings: BTreeMap<Arc<str>, Setting>,
    pub(crate) homes: BTreeMap<NodeId, home::Home>,
}

/// The cluster's ID and name, set by `--init`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// A random ID. It changes only when the cluster is recovered (`Refound`).
    pub cluster_id: u128,
    /// `cluster.name`.
    pub name: Arc<str>,
}

impl Cluster {
    /// The cluster's ID and name; `None` before the cluster is created.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The cluster-wide feature level.
    #[must_use]
    pub fn features(&self) -> u32 {
        self.features
    }

    /// The rules of earlier releases that apply at this feature level.
    pub(crate) fn old_rules(&self) -> OldRules {
        OldRules::at(self.features)
    }

    /// The replicated limits.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// All members, by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Arc<Member>> {
        self.members.values()
    }

    /// Looks up a member by ID.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Arc<Member>> {
        self.members.get(&id)
    }

    /// All settings, by key.
    pub fn settings(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Setting)> {
        self.settings.iter()
    }

    /// Looks up a setting by key.
    #[must_use]
    pub fn setting(&self, key: &str) -> Option<&Setting> {
        self.settings.get(key)
    }

    /// The settings whose keys begin with `prefix`.
    pub fn settings_below(&self, prefix: &str) -> impl Iterator<Item = (&Arc<str>, &Setting)> {
        let from = self.settings.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(key, _)| key.starts_with(prefix))
    }

    pub(crate) fn digest(&self) -> u64 {
        let mut hash = EntryHash::new(1)
            .value(&self.identity)
            .u64(u64::from(self.features))
            .value(&self.limits);
        for member in self.members.values() {
            hash = hash.value(&**member);
        }
        for (key, setting) in &self.settings {
            hash = hash.text(key).value(setting);
        }
        self.homes().fold(hash, |hash, home| hash.value(home)).finish()
    }

    pub(crate) fn apply(&mut self, index: u64, command: &ClusterCommand) -> ClusterReply {
        let kept_copies = self.keeps_copies();
        let reply = self.change(index, command);
        if kept_copies && !self.old_rules().hands_over_sessions {
            self.put_setting(index, &KEEPS_COPIES.into(), Some(&"true".into()));
        }
        reply
    }

    fn change(&mut self, index: u64, command: &ClusterCommand) -> ClusterReply {
        match command {
            ClusterCommand::Found { cluster_id, name } => self.found(index, *cluster_id, name),
            ClusterCommand::PutMember(member) => self.put_member(index, member),
            ClusterCommand::RemoveMember { id } => match self.members.remove(id) {
                Some(_) => ClusterReply::Done { revision: index },
                None => ClusterReply::NotFound,
            },
            ClusterCommand::PutSetting { key, value } => {
                self.put_setting(index, key, value.as_ref())
            }
            ClusterCommand::PutLimits(limits) if *limits == self.limits => ClusterReply::Unchanged,
            ClusterCommand::PutLimits(limits) => {
                self.limits = *limits;
                ClusterReply::Done { revision: index }
            }
            ClusterCommand::PutHome(home) => self.put_home(index, home),
            ClusterCommand::AdoptHome(home) => self.adopt_home(index, home),
            ClusterCommand::RemoveHome { id } => self.remove_home(index, *id),
            ClusterCommand::RaiseFeatures { level } => self.raise(index, *level),
            ClusterCommand::Refound { cluster_id } => match &mut self.identity {
                None => ClusterReply::NotFound,
                Some(known) if known.cluster_id == *cluster_id => ClusterReply::Unchanged,
                Some(known) => {
                    known.cluster_id = *cluster_id;
                    ClusterReply::Done { revision: index }
                }
            },
        }
    }

    fn found(&mut self, index: u64, cluster_id: u128, name: &Arc<str>) -> ClusterReply {
        if let Some(identity) = &self.identity {
            return ClusterReply::AlreadyFounded { cluster_id: identity.cluster_id };
        }
        self.identity = Some(Identity { cluster_id, name: name.clone() });
        ClusterReply::Done { revision: index }
    }

    fn put_member(&mut self, index: u64, new: &Member) -> ClusterReply {
        if let Some(old) = self.members.get(&new.id) {
            if old.disk_id != new.disk_id {
                return ClusterReply::IdTaken;
            }
            if old.incarnation > new.incarnation {
                return ClusterReply::StaleIncarnation { stored: old.incarnation };
            }
            if **old == *new {
                return ClusterReply::Unchanged;
            }
        }
        if let Some(other) = self.members.values().find(|m| m.id != new.id && m.name == new.name) {
            return ClusterReply::NameTaken { by: other.id };
        }
        if new.features < self.features {
            return ClusterReply::MemberTooOld { id: new.id, features: new.features };
        }
        self.members.insert(new.id, Arc::new(new.clone()));
        ClusterReply::Done { revision: index }
    }

    fn put_setting(
        &mut self,
        index: u64,
        key: &Arc<str>,
        value: Option<&Arc<str>>,
    ) -> ClusterReply {
        let old = self.settings.get(key).map(|setting| &setting.value);
        match (old, value) {
            (None, None) => return ClusterReply::NotFound,
            (Some(old), Some(new)) if old == new => return ClusterReply::Unchanged,
            (_, None) => drop(self.settings.remove(key)),
            (_, Some(new)) => {
                let setting = Setting { value: new.clone(), revision: index };
                self.settings.insert(key.clone(), setting);
            }
        }
        ClusterReply::Done { revision: index }
    }

    fn raise(&mut self, index: u64, level: u32) -> ClusterReply {
        if level <= self.features {
            return ClusterReply::Unchanged;
        }
        // A member below the lowest level of this protocol cannot connect until it is upgraded.
        let is_too_old = |member: &&Arc<Member>| member.features < level && level != FEATURES_MIN;
        if let Some(old) = self.members.values().find(is_too_old) {
            return ClusterReply::MemberTooOld { id: old.id, features: old.features };
        }
        // A new cluster comes from level 0.
        if (1..STRICT_LOGINS_LEVEL).contains(&self.features) && level >= STRICT_LOGINS_LEVEL {
            let marks_of = |id| LENIENCY_MARKS.map(|prefix| format!("{prefix}{id}"));
            for mark in Vec::from_iter(self.members.keys().flat_map(marks_of)) {
                self.put_setting(index, &mark.into(), Some(&LENIENCY_PENDING.into()));
            }
        }
        self.features = level;
        ClusterReply::Done { revision: index }
    }
}

impl Cluster {
    /// Whether homes may have mirrors: the cluster has three members, or has had them. Two nodes
    /// without mirrors can each go on without the other.
    #[must_use]
    pub fn keeps_copies(&self) -> bool {
        self.members.len() >= 3
            || self.settings.contains_key(KEEPS_COPIES)
            || self.old_rules().hands_over_sessions && self.homes().any(Home::has_mirrors)
    }

    /// The keys of the settings that say that `home` was adopted while `node` had its only copy.
    /// That node removes them once it has set its copy aside.
    #[must_use]
    pub fn left_behind(&self, home: NodeId, node: NodeId) -> Vec<Arc<str>> {
        self.settings_below(&left_behind_prefix(home, node)).map(|(key, _)| key.clone()).collect()
    }

    /// All homes, by ID.
    pub fn homes(&self) -> impl ExactSizeIterator<Item = &Home> {
        self.homes.values()
    }

    /// Looks up a home by ID.
    #[must_use]
    pub fn home(&self, id: NodeId) -> Option<&Home> {
        self.homes.get(&id)
    }

    /// The primary of `home`: resolves an ID in a route or in the session directory to the node
    /// that serves it.
    #[must_use]
    pub fn primary_of(&self, home: NodeId) -> NodeId {
        self.home(home).map_or(home, |home| home.server)
    }

    pub(crate) fn put_home(&mut self, index: u64, new: &Home) -> ClusterReply {
        let version = self.home(new.id).map_or(0, |old| old.version);
        let is_taken = self.homes().any(|other| other.id != new.id && other.number == new.number);
        if new.version.checked_sub(1) != Some(version) || is_taken {
            return ClusterReply::Conflict;
        }
        self.homes.insert(new.id, new.clone());
        ClusterReply::Done { revision: index }
    }

    fn adopt_home(&mut self, index: u64, new: &Home) -> ClusterReply {
        let former = self.primary_of(new.id);
        let reply = self.put_home(index, new);
        if reply != ClusterReply::Conflict {
            let key = format!("{}{}", left_behind_prefix(new.id, former), new.epoch);
            self.put_setting(index, &key.into(), Some(&"true".into()));
        }
        reply
    }

    pub(crate) fn remove_home(&mut self, index: u64, id: NodeId) -> ClusterReply {
        if self.member(id).is_some() {
            return ClusterReply::Conflict;
        }
        match self.homes.remove(&id) {
            Some(_) => ClusterReply::Done { revision: index },
            None => ClusterReply::NotFound,
        }
    }
}

fn left_behind_prefix(home: NodeId, node: NodeId) -> String {
    format!("homes.{home}.left_on.{node}.")
}
