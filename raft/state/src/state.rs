//! The whole replicated state: one table per kind of command, changed in log order.

use crate::access::Access;
use crate::alarms::Alarms;
use crate::changes::{Changes, Event};
use crate::cluster::Cluster;
use crate::cluster::home::Home;
use crate::command::{
    Batch, ClusterCommand, ClusterReply, Command, Numbered, RegionCommand, Reply, RouteCommand,
    RouteReply, SessionCommand, SessionReply,
};
use crate::digest::Digest;
use crate::link_files::{LinkFiles, LinkWriter};
use crate::links::{LinkContext, LinkEffects, Links};
use crate::precondition::Subject;
use crate::proposals::Proposals;
use crate::remote::{RemoteContext, Remotes};
use crate::retained::Retained;
use crate::routes::Routes;
use crate::sessions::Sessions;
use crate::types::{Incarnation, Millis, NodeId, Revision};

/// The complete state that Raft replicates.
///
/// A clone shares all large tables and takes microseconds; a later write to either copy clones only
/// the affected shards. The `raft` crate keeps the state behind a lock, and only the apply thread
/// writes to it. Control-plane reads either hold the lock for one page or read from a clone. The
/// publish path uses the routing view instead.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    pub(crate) applied: u64,
    pub(crate) cluster: Cluster,
    pub(crate) routes: Routes,
    pub(crate) sessions: Sessions,
    pub(crate) links: Links,
    pub(crate) remotes: Remotes,
    pub(crate) retained: Retained,
    pub(crate) access: Access,
    pub(crate) alarms: Alarms,
    pub(crate) proposals: Proposals,
    /// Cached digests of `cluster`, `links` and `alarms`, which are small, rarely change and are
    /// hashed as a whole.
    small: [u64; 3],
}

impl Default for State {
    fn default() -> Self {
        let mut state = Self {
            applied: 0,
            cluster: Cluster::default(),
            routes: Routes::default(),
            sessions: Sessions::default(),
            links: Links::default(),
            remotes: Remotes::default(),
            retained: Retained::default(),
            access: Access::default(),
            alarms: Alarms::default(),
            proposals: Proposals::default(),
            small: [0; 3],
        };
        state.refresh_small([true; 3]);
        state
    }
}

impl State {
    /// Applies one log entry and returns a reply for each command. The side effects are appended to
    /// `changes`; pass its `view` to the [`ViewWriter`](crate::view::ViewWriter).
    ///
    /// This never fails, whatever the commands. A batch of an unknown version changes nothing, so
    /// the caller must check [`Batch::is_supported`] first and stop the node if it is false.
    pub fn apply(&mut self, index: u64, batch: &Batch, changes: &mut Changes) -> Vec<Reply> {
        self.applied = self.applied.max(index);
        if !batch.is_supported() {
            let reply = Reply::UnsupportedVersion { version: batch.version };
            return vec![reply; batch.commands.len()];
        }
        let mut replies = Vec::with_capacity(batch.commands.len());
        for part in batch.parts() {
            replies.extend(match part.split_first() {
                Some((Command::Numbered(of), commands)) => {
                    self.apply_once(index, of, commands, changes)
                }
                _ => self.apply_all(index, None, part, changes),
            });
        }
        replies
    }

    /// Applies a batch that carries its proposer's sequence number. If the batch was applied
    /// before, returns the replies stored then instead.
    fn apply_once(
        &mut self,
        index: u64,
        of: &Numbered,
        commands: &[Command],
        changes: &mut Changes,
    ) -> Vec<Reply> {
        if let Some(answer) = self.proposals.answer(of, commands.len()) {
            return answer;
        }
        let replies = self.apply_all(index, Some(of.node), commands, changes);
        let answer = self.proposals.note(of, index, replies);
        if self.cluster.member(of.node).is_none() {
            self.proposals.forget(of.node);
        }
        answer
    }

    fn apply_all(
        &mut self,
        index: u64,
        proposer: Option<NodeId>,
        commands: &[Command],
        changes: &mut Changes,
    ) -> Vec<Reply> {
        let mut touched = [false; 3];
        let (mut replies, mut rest) = (Vec::with_capacity(commands.len()), commands.iter());
        while let Some(command) = rest.next() {
            let reply = self
                .guard_homes(proposer, command)
                .unwrap_or_else(|| self.apply_one(index, command, changes, &mut touched));
            if let (Command::Require(failed), Reply::Outdated { .. }) = (command, &reply) {
                replies.extend(rest.by_ref().take(failed.commands).map(|_| reply.clone()));
            }
            replies.push(reply);
        }
        self.refresh_small(touched);
        replies
    }

    /// Intercepts commands that would break a home: a claim from a node that is not the primary, a
    /// claim that would take a session out of its home, and the removal of a home with persistent
    /// sessions or of its routes. Returns the reply to give instead of applying the command.
    fn guard_homes(&self, proposer: Option<NodeId>, command: &Command) -> Option<Reply> {
        let old_rules = self.cluster.old_rules();
        match (command, command.of_session()) {
            _ if self.cluster.homes.is_empty() => None,
            (Command::Cluster(ClusterCommand::RemoveHome { id }), _) => {
                (!old_rules.hands_over_sessions && self.sessions.persistent_in(*id) > 0)
                    .then_some(Reply::Cluster(ClusterReply::Conflict))
            }
            (_, Some(SessionCommand::Claim { client_id, node, clean_start, .. })) => {
                let session = self.sessions.get(client_id);
                let is_deposed = proposer.is_some_and(|by| by != self.cluster.primary_of(*node));
                let resumed = session.filter(|session| session.persistent && !clean_start);
                let leaves = resumed.map(|it| it.owner.node).is_some_and(|home| {
                    let is_fixed = |it: &Home| it.has_mirrors() || it.server != it.id;
                    home != *node
                        && (!old_rules.hands_over_sessions
                            || self.cluster.home(home).is_some_and(is_fixed))
                });
                let current = session.map_or(0, |session| session.owner.epoch);
                (is_deposed || leaves).then_some(Reply::Session(SessionReply::Stale { current }))
            }
            (_, Some(SessionCommand::Restore { node, .. })) => proposer
                .is_some_and(|by| by != self.cluster.primary_of(*node))
                .then_some(Reply::Session(SessionReply::Unknown)),
            // Ignore `NodeGone` if the member's home has persistent sessions: they continue on
            // another node, so their routes must stay.
            (Command::Route(RouteCommand::NodeGone { node, .. }), _) => {
                let stays =
                    self.cluster.home(*node).is_some() && self.sessions.persistent_in(*node) > 0;
                stays.then_some(Reply::Route(RouteReply::Done {
                    changed: 0,
                    removed: 0,
                    invalid: 0,
                }))
            }
            _ => None,
        }
    }

    /// Advances the applied index for an entry without a batch (blank or membership).
    pub fn advance(&mut self, index: u64) {
        self.applied = self.applied.max(index);
    }

    /// The raft index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// A digest for comparing replicas: equal states have equal digests, and different states
    /// practically never do (P9). It excludes the applied index. It takes one or two microseconds,
    /// whatever the size of the state.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let [cluster, links, alarms] = self.small;
        Digest::of([
            cluster ^ self.proposals.digest(),
            self.routes.digest(),
            self.sessions.digest(),
            links,
            self.remotes.digest(),
            self.retained.digest(),
            self.access.digest(),
            alarms,
        ])
    }

    /// The incarnation and sequence number of the last applied batch from `node`, among those that
    /// carry a number for duplicate detection.
    #[must_use]
    pub fn last_proposed(&self, node: NodeId) -> Option<(Incarnation, u64)> {
        self.proposals.last(node)
    }

    /// If the sequence number of `batch` marks it as a duplicate, the replies that it would get
    /// instead of being applied. `None` if it would be applied.
    #[must_use]
    pub fn replies_to(&self, batch: &Batch) -> Option<Vec<Reply>> {
        let (Command::Numbered(of), commands) = batch.commands.split_first()? else { return None };
        self.proposals.answer(of, commands.len())
    }

    /// The cluster's identity, members, settings and limits.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The route table (topic filter → nodes).
    #[must_use]
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// The session directory (client ID → owner).
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Link configurations.
    #[must_use]
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// What the members have recorded about the links in their configuration files.
    #[must_use]
    pub fn link_files(&self) -> LinkFiles<'_> {
        LinkFiles(&self.access)
    }

    /// The actors and routes learnt from remote clusters.
    #[must_use]
    pub fn remotes(&self) -> &Remotes {
        &self.remotes
    }

    /// Retained messages.
    #[must_use]
    pub fn retained(&self) -> &Retained {
        &self.retained
    }

    /// The newest date of this cluster's clock in the state, or 0. Scans all retained messages and
    /// sessions.
    #[must_use]
    pub fn newest_date_ms(&self) -> Millis {
        let ends = self.sessions.will_ends().map(|(.., ended_ms)| ended_ms);
        ends.chain(self.retained.newest_date_ms()).max().unwrap_or(0)
    }

    /// Users, API keys, ACL overrides.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// The revision of `subject`; 0 if it does not exist.
    #[must_use]
    pub fn revision_of(&self, subject: &Subject) -> Revision {
        let found = match subject {
            Subject::Record(kind, name) => self.access.get(*kind, name).map(|it| it.revision),
            Subject::Setting(key) => self.cluster.setting(key).map(|it| it.revision),
            Subject::Link(name) => self.links.get(name).map(|it| it.revision),
        };
        found.unwrap_or(0)
    }

    /// The active alarms and their history.
    #[must_use]
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    pub(crate) fn refresh_small(&mut self, touched: [bool; 3]) {
        if touched[0] {
            self.small[0] = self.cluster.digest();
        }
        if touched[1] {
            self.small[1] = self.links.digest();
        }
        if touched[2] {
            self.small[2] = self.alarms.digest();
        }
    }

    fn apply_one(
        &mut self,
        index: u64,
        command: &Command,
        changes: &mut Changes,
        touched: &mut [bool; 3],
    ) -> Reply {
        match command {
            Command::Cluster(command) => {
                touched[0] = true;
                changes.events.push(Event::Cluster);
                let reply = self.apply_cluster(index, command);
                if let ClusterCommand::RemoveMember { id } = command {
                    self.proposals.forget(*id);
                    touched[1] = true;
                    self.write_links(index, changes, |links| links.forget_member(*id));
                }
                Reply::Cluster(reply)
            }
            Command::Route(command) => Reply::Route(self.routes.apply(command, changes)),
            Command::Session(claim @ SessionCommand::Claim { .. }) => {
                let may_remount = !self.cluster.old_rules().refuses_remount;
                Reply::Session(self.sessions.claim(claim, may_remount, changes))
            }
            Command::Session(command) => Reply::Session(self.sessions.apply(command, changes)),
            Command::Region(command) => self.apply_region(index, command, changes),
            Command::Link(command) => {
                touched[1] = true;
                Reply::Link(self.write_links(index, changes, |links| links.apply(command)))
            }
            Command::LinkFile(command) => {
                touched[1] = true;
                Reply::Link(self.write_links(index, changes, |links| links.apply_file(command)))
            }
            Command::Remote(command) => {
                let limits = self.cluster.limits();
                let context = RemoteContext {
                    links: &self.links,
                    routes_max: limits.remote_routes_max,
                    actors_max: limits.remote_actors_max,
                    deletes_at_limit: !self.cluster.old_rules().keeps_routes_at_limit,
                };
                Reply::Remote(self.remotes.apply(&context, command, changes))
            }
            Command::Retained(command) => {
                let rules = (self.cluster.limits(), self.cluster.old_rules());
                let reply = self.retained.apply(index, rules, command, changes);
                changes.payloads.extend(self.retained.written_by(index, command));
                Reply::Retained(reply)
            }
            Command::Access(command) => {
                changes.events.extend(self.access.events_of(command));
                Reply::Access(self.access.apply(index, command))
            }
            Command::Numbered(_) => Reply::Numbered { index },
            Command::Require(condition) => match self.revision_of(&condition.subject) {
                revision if revision == condition.revision => Reply::Satisfied,
                revision => Reply::Outdated { revision },
            },
            Command::Alarm(command) => {
                touched[2] = true;
                let history_max = self.cluster.limits().alarm_history_max;
                Reply::Alarm(self.alarms.apply(command, history_max))
            }
        }
    }

    fn apply_region(
        &mut self,
        index: u64,
        command: &RegionCommand,
        changes: &mut Changes,
    ) -> Reply {
        match command {
            RegionCommand::Connect { claim, stamp, arrival } => {
                Reply::Session(self.sessions.connect(claim, (*stamp, *arrival), changes))
            }
            RegionCommand::Claims { region, claims } => {
                let own = self.cluster.identity().map_or("", |identity| &identity.name);
                Reply::Region(self.sessions.apply_claims((region, own), claims, changes))
            }
            RegionCommand::Copy { source, changes: logins } => {
                let old_rules = self.cluster.old_rules();
                Reply::Region(self.access.copy((index, old_rules), source, logins, changes))
            }
        }
    }

    fn apply_cluster(&mut self, index: u64, command: &ClusterCommand) -> ClusterReply {
        let ClusterCommand::AdoptHome(home) = command else {
            return self.cluster.apply(index, command);
        };
        let former = self.cluster.primary_of(home.id);
        let reply = self.cluster.apply(index, command);
        if reply != ClusterReply::Conflict {
            self.sessions.leave_queues(home.id, former);
        }
        reply
    }

    /// Changes the links. A remote's learnt routes are deleted with its link, and are matched
    /// only while the link is enabled.
    fn write_links<T>(
        &mut self,
        index: u64,
        changes: &mut Changes,
        write: impl FnOnce(&mut LinkWriter<'_>) -> T,
    ) -> T {
        let own_name = self.cluster.identity().map(|identity| &*identity.name);
        let links_max = self.cluster.limits().links_max;
        let context = LinkContext { index, own_name, links_max };
        let (cluster, links, access) = (&self.cluster, &mut self.links, &mut self.access);
        let effects = LinkEffects::default();
        let mut writer = LinkWriter { context, cluster, links, access, effects };
        let reply = write(&mut writer);
        let LinkEffects { deleted, changed } = writer.effects;
        for name in &deleted {
            self.remotes.forget(name, changes);
        }
        for name in &changed {
            self.remotes.link_changed(&self.links, name, changes);
        }
        reply
    }
}
