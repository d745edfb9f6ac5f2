//! Which members' configuration files have a link, and what follows when they drop it (decision 88).
//!
//! A link that a file has dropped is paused. Once no member's file can have it, it is disabled. Both happen
//! in the log entry that causes them, so no node has to be alive to finish a removal. All data is in access
//! records, and `spanmq-link-file` interprets those that describe a link's settings.

use std::sync::Arc;

use crate::access::{Access, AccessRecord};
use crate::cluster::Cluster;
use crate::command::{AccessCommand, LinkCommand, LinkFileCommand, LinkReply, LinkSpec};
use crate::links::{LinkContext, LinkEffects, Links};
use crate::types::{AccessKind, NodeId, Revision, SecretText};

const PREFIX: &str = "link_file/";

/// What is stored about one member and one link, as `link_file/node/NODE/FACT/LINK`.
#[derive(Debug, Clone, Copy)]
enum Fact {
    /// The file has the link. The record describes its settings there.
    Has,
    /// The record of `Has` after the file has dropped the link, in case it returns with other settings.
    Had,
    /// The file has dropped the link, which waits for the other files.
    Dropped,
}

/// What is stored about one link, as `link_file/MARK/LINK`.
#[derive(Debug, Clone, Copy)]
enum Mark {
    /// The link is paused because of the files, and no operator has paused or resumed it since.
    Paused,
    /// The link is disabled because of the files, and no operator has changed it since.
    Disabled,
    /// The link was deleted although a file has it.
    Deleted,
}

fn node_key(node: NodeId) -> String {
    format!("{PREFIX}node/{node}/")
}

impl Fact {
    fn key(self, node: NodeId, link: &str) -> String {
        let word = match self {
            Self::Has => "has",
            Self::Had => "had",
            Self::Dropped => "dropped",
        };
        format!("{}{word}/{link}", node_key(node))
    }
}

impl Mark {
    fn key(self, link: &str) -> String {
        let word = match self {
            Self::Paused => "paused",
            Self::Disabled => "disabled",
            Self::Deleted => "deleted",
        };
        format!("{PREFIX}{word}/{link}")
    }
}

/// Reads what the members have recorded about their files.
#[derive(Debug, Clone, Copy)]
pub struct LinkFiles<'a>(pub(crate) &'a Access);

impl<'a> LinkFiles<'a> {
    fn get(self, key: &str) -> Option<&'a str> {
        Some(self.0.get(AccessKind::User, key)?.record.reveal())
    }

    fn below(self, prefix: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.below(AccessKind::User, prefix, "").map(|(name, _)| name)
    }

    /// Whether `node` has recorded its file.
    #[must_use]
    pub fn is_recorded(self, node: NodeId) -> bool {
        self.get(&node_key(node)).is_some()
    }

    /// Whether no member has recorded anything.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.below(PREFIX).next().is_none()
    }

    /// The names of the links in the recorded file of `node`.
    pub fn links_of(self, node: NodeId) -> impl Iterator<Item = &'a str> {
        self.below(&Fact::Has.key(node, ""))
    }

    /// The links that the file of `node` has dropped, and that another member's file may still have.
    pub fn dropped_by(self, node: NodeId) -> impl Iterator<Item = &'a str> {
        self.below(&Fact::Dropped.key(node, ""))
    }

    /// The record of a link that the file of `node` has.
    #[must_use]
    pub fn record(self, node: NodeId, link: &str) -> Option<&'a str> {
        self.get(&Fact::Has.key(node, link))
    }

    /// The last record of a link that the file of `node` has dropped.
    #[must_use]
    pub fn former_record(self, node: NodeId, link: &str) -> Option<&'a str> {
        self.get(&Fact::Had.key(node, link))
    }

    /// Whether the file of `node` has the link, or is unknown.
    #[must_use]
    pub fn may_have(self, node: NodeId, link: &str) -> bool {
        !self.is_recorded(node) || self.record(node, link).is_some()
    }

    /// Whether the link is disabled only because all files have dropped it.
    #[must_use]
    pub fn have_disabled(self, link: &str) -> bool {
        self.get(&Mark::Disabled.key(link)).is_some()
    }

    /// Whether an operator has deleted the link, and a file has had it ever since.
    #[must_use]
    pub fn is_deleted(self, link: &str) -> bool {
        self.get(&Mark::Deleted.key(link)).is_some()
    }
}

/// Applies one command to the links and to the records of the files.
pub(crate) struct LinkWriter<'a> {
    pub(crate) context: LinkContext<'a>,
    pub(crate) cluster: &'a Cluster,
    pub(crate) links: &'a mut Links,
    pub(crate) access: &'a mut Access,
    pub(crate) effects: LinkEffects,
}

impl LinkWriter<'_> {
    /// Applies a command that does not come from a file. What it sets is no longer undone by a file.
    pub(crate) fn apply(&mut self, command: &LinkCommand) -> LinkReply {
        let reply = self.change(command);
        match command {
            _ if !is_success(&reply) => {}
            LinkCommand::SetPaused { name, .. } => _ = self.take(&Mark::Paused.key(name)),
            LinkCommand::Update { spec: LinkSpec { name, .. }, .. }
            | LinkCommand::SetEnabled { name, .. } => _ = self.take(&Mark::Disabled.key(name)),
            LinkCommand::Create(_)
            | LinkCommand::Delete { .. }
            | LinkCommand::ReplaceAll { .. } => {
                for name in self.effects.changed.clone() {
                    self.take(&Mark::Disabled.key(&name));
                    self.take(&Mark::Deleted.key(&name));
                }
                self.effects.deleted.clone().iter().for_each(|name| self.forget_link(name));
            }
        }
        reply
    }

    pub(crate) fn apply_file(&mut self, command: &LinkFileCommand) -> LinkReply {
        match command {
            LinkFileCommand::Recorded { node } => {
                self.set(&node_key(*node));
                self.settle_all();
            }
            LinkFileCommand::Has { node, name, record, spec, expected } => {
                let revision = self.links.get(name).map(|link| link.revision);
                if revision != *expected {
                    return LinkReply::Conflict { revision: revision.unwrap_or(0) };
                }
                let reply = spec.as_ref().map(|spec| self.store(spec, *expected));
                if let Some(refusal) = reply.filter(|reply| !is_success(reply)) {
                    return refusal;
                }
                self.has(*node, name, record);
            }
            LinkFileCommand::Dropped { node, name } => self.dropped(*node, name),
        }
        LinkReply::Done { revision: self.links.revision(), counter: 0 }
    }

    /// Forgets the file of a removed member.
    pub(crate) fn forget_member(&mut self, node: NodeId) {
        let prefix = node_key(node);
        let keys = Vec::from_iter(self.files().below(&prefix).map(|key| [&prefix, key].concat()));
        keys.iter().for_each(|key| _ = self.take(key));
        self.settle_all();
    }

    fn store(&mut self, spec: &LinkSpec, expected: Option<Revision>) -> LinkReply {
        let spec = spec.clone();
        self.change(&match expected {
            None => LinkCommand::Create(spec),
            expected => LinkCommand::Update { spec, expected },
        })
    }

    fn has(&mut self, node: NodeId, name: &Arc<str>, record: &SecretText) {
        let returns = !self.files().may_have(node, name);
        if returns || self.links.get(name).is_some_and(|link| link.enable) {
            self.take(&Mark::Disabled.key(name));
        }
        self.put(&Fact::Has.key(node, name), record.clone());
        self.take(&Fact::Had.key(node, name));
        self.take(&Fact::Dropped.key(node, name));
        self.settle(name);
    }

    fn dropped(&mut self, node: NodeId, name: &Arc<str>) {
        let record = self.take(&Fact::Has.key(node, name));
        if let Some(record) = record.filter(|_| self.links.get(name).is_some()) {
            self.put(&Fact::Had.key(node, name), record);
            self.set(&Fact::Dropped.key(node, name));
            if self.is_changed_by(&LinkCommand::SetPaused { name: name.clone(), paused: true }) {
                self.set(&Mark::Paused.key(name));
            }
        }
        self.settle(name);
    }

    /// Ends the removal of a link if it is complete, or if it was taken back.
    fn settle(&mut self, name: &Arc<str>) {
        let (files, members) = (self.files(), self.members());
        let is_dropped = |node: &NodeId| files.get(&Fact::Dropped.key(*node, name)).is_some();
        let is_dropped = members.iter().any(is_dropped);
        let is_in_a_file = members.iter().any(|node| files.may_have(*node, name));
        if is_dropped && is_in_a_file {
            return;
        }
        if !is_in_a_file {
            self.take(&Mark::Deleted.key(name));
        }
        if is_dropped {
            members.iter().for_each(|node| _ = self.take(&Fact::Dropped.key(*node, name)));
            if self.is_changed_by(&LinkCommand::SetEnabled { name: name.clone(), enabled: false }) {
                self.set(&Mark::Disabled.key(name));
            }
        }
        if self.take(&Mark::Paused.key(name)).is_some() {
            self.change(&LinkCommand::SetPaused { name: name.clone(), paused: false });
        }
    }

    fn settle_all(&mut self) {
        let files = self.files();
        let dropped = self.members().into_iter().flat_map(|node| files.dropped_by(node));
        let marked = [Mark::Paused, Mark::Deleted].map(|mark| files.below(&mark.key("")));
        let names = Vec::from_iter(dropped.chain(marked.into_iter().flatten()).map(Arc::from));
        names.iter().for_each(|name| self.settle(name));
    }

    fn forget_link(&mut self, name: &str) {
        self.take(&Mark::Paused.key(name));
        self.take(&Mark::Disabled.key(name));
        for node in self.members() {
            self.take(&Fact::Had.key(node, name));
            self.take(&Fact::Dropped.key(node, name));
            if self.files().record(node, name).is_some() {
                self.set(&Mark::Deleted.key(name));
            }
        }
    }

    fn files(&self) -> LinkFiles<'_> {
        LinkFiles(self.access)
    }

    fn members(&self) -> Vec<NodeId> {
        self.cluster.members().map(|member| member.id).collect()
    }

    fn change(&mut self, command: &LinkCommand) -> LinkReply {
        let (reply, LinkEffects { deleted, changed }) = self.links.apply(&self.context, command);
        self.effects.deleted.extend(deleted);
        self.effects.changed.extend(changed);
        reply
    }

    fn is_changed_by(&mut self, command: &LinkCommand) -> bool {
        matches!(self.change(command), LinkReply::Done { .. })
    }

    fn set(&mut self, key: &str) {
        self.put(key, SecretText::new("{}"));
    }

    fn put(&mut self, key: &str, record: SecretText) {
        let record = AccessRecord { record, revision: self.context.index };
        self.access.put((AccessKind::User, key.into()), record);
    }

    fn take(&mut self, key: &str) -> Option<SecretText> {
        let record = self.access.get(AccessKind::User, key)?.record.clone();
        let (kind, name) = (AccessKind::User, key.into());
        self.access
            .apply(self.context.index, &AccessCommand::Delete { kind, name, expected: None });
        Some(record)
    }
}

fn is_success(reply: &LinkReply) -> bool {
    matches!(reply, LinkReply::Done { .. } | LinkReply::Unchanged { .. })
}
