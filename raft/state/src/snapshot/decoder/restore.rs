//! Rebuilds a state from snapshot records. Each record is validated against the earlier ones, so
//! that no input can produce a state that violates the invariants on which `apply` relies.

use std::sync::Arc;

use crate::alarms::Alarm;
use crate::command::SessionReply;
use crate::payload::MovablePayload;
use crate::proposals::{Answered, Proposer};
use crate::remote::peer::{Actor, RemoteCluster};
use crate::retained::RetainedMessage;
use crate::route_entry::{RouteEntry, SharedGroup};
use crate::routes::replace::{NodeRun, Replacing};
use crate::sessions::session::{ORPHANS_MAX, Session};
use crate::shards::SHARDS;
use crate::snapshot::record::{GroupMembers, Record};
use crate::state::State;
use crate::types::NodeId;

#[derive(Default)]
pub(super) struct Restore {
    state: State,
    node: Option<NodeId>,
    session: Option<(Arc<str>, Session)>,
    peer: Option<(Arc<str>, RemoteCluster, Vec<Claimed>)>,
    proposer: Option<NodeId>,
    pub(super) payloads: Vec<MovablePayload>,
}

/// The route counts stated in a remote actor's snapshot record. They are checked against the routes
/// that are actually restored.
struct Claimed {
    name: Arc<str>,
    routes: u64,
    stale_routes: u64,
}

type Checked = Result<(), &'static str>;

impl Restore {
    pub(super) fn applied(&mut self, index: u64) {
        self.state.applied = index;
    }

    pub(super) fn finish(mut self) -> Result<State, &'static str> {
        self.close_session()?;
        self.close_peer()?;
        self.state.refresh_small([true; 3]);
        Ok(self.state)
    }

    /// Closes the session or the remote that is being read, unless `record` belongs to it.
    fn close_before(&mut self, record: &Record) -> Checked {
        if !matches!(record, Record::SessionSubscription(_)) {
            self.close_session()?;
        }
        if !matches!(record, Record::Actor { .. } | Record::Learnt { .. } | Record::Speaker { .. })
        {
            self.close_peer()?;
        }
        Ok(())
    }

    pub(super) fn record(&mut self, record: Record) -> Checked {
        self.close_before(&record)?;
        match record {
            Record::Cluster { identity, features, limits } => {
                let cluster = &mut self.state.cluster;
                (cluster.identity, cluster.features, cluster.limits) = (identity, features, limits);
                Ok(())
            }
            Record::Member(it) => {
                fresh(self.state.cluster.members.insert(it.id, Arc::new(it)), "member twice")
            }
            Record::Home(home) => {
                fresh(self.state.cluster.homes.insert(home.id, home), "home twice")
            }
            Record::Setting { key, setting } => {
                fresh(self.state.cluster.settings.insert(key, setting), "setting twice")
            }
            Record::Node { node, incarnation, live, replacing } => {
                let replacing = replacing.map(|next_part| Arc::new(Replacing::at(next_part)));
                let run = NodeRun { live, replacing, ..NodeRun::new(incarnation) };
                self.node = Some(node);
                fresh(self.state.routes.nodes.insert(node, run), "node twice")
            }
            Record::Seen { group, filter } => self.replacing().map(|it| it.see((group, filter))),
            Record::Route { filter, nodes, groups } => self.route(filter, nodes, groups),
            Record::Epochs { .. }
            | Record::Session { .. }
            | Record::SessionSubscription(_)
            | Record::Will { .. }
            | Record::WillEnd { .. } => self.sessions(record),
            Record::ConnectionStamp(_) | Record::ForeignStamp(_) => self.regions(record),
            Record::LinkList { .. } | Record::LinkCounter { .. } | Record::Link(_) => {
                self.links(record)
            }
            Record::Retained { topic, message, expiry_at_ms, revision } => {
                self.retained(&topic, RetainedMessage::new(&topic, message, expiry_at_ms, revision))
            }
            Record::Access { kind, name, record } => {
                self.state.access.put((kind, name), record);
                Ok(())
            }
            Record::Stamp { topic, stamp } => self.stamp(&topic, stamp),
            Record::WriterStamp { topic, stamp, writer } => self.stamp(&topic, stamp.by(writer)),
            Record::CopiedStamp { topic, mut stamp, writer, copied } => {
                stamp.copied = copied;
                self.stamp(&topic, stamp.by(writer))
            }
            Record::ReportedStamp { topic, mut stamp, writer, copied } => {
                (stamp.copied, stamp.is_reported) = (copied, true);
                self.stamp(&topic, stamp.by(writer))
            }
            Record::Alarm(alarm) => self.alarm(alarm),
            Record::Proposer { .. } | Record::Answered { .. } | Record::Reply(_) => {
                self.proposals(record)
            }
            of_a_remote => self.remotes(of_a_remote),
        }
    }

    /// The running replacement of the routes of the node whose records are being read.
    fn replacing(&mut self) -> Result<&mut Replacing, &'static str> {
        let run = self.node.and_then(|node| self.state.routes.nodes.get_mut(&node));
        let replacing = run.and_then(|run| run.replacing.as_mut());
        replacing.map(Arc::make_mut).ok_or("a replacement without its node")
    }

    fn retained(&mut self, topic: &Arc<str>, message: RetainedMessage) -> Checked {
        spanmq_topic::check_name(topic).map_err(|_| "retained topic")?;
        self.payloads.extend(message.message.downgrade());
        fresh(self.state.retained.put(topic, message), "retained topic twice")
    }

    fn stamp(&mut self, topic: &Arc<str>, stamp: crate::Stamp) -> Checked {
        spanmq_topic::check_name(topic).map_err(|_| "stamped topic")?;
        self.state.retained.put_stamp(topic, stamp);
        Ok(())
    }

    fn alarm(&mut self, alarm: Alarm) -> Checked {
        if alarm.deactivated_ms.is_some() {
            self.state.alarms.history.push_back(alarm);
            return Ok(());
        }
        let key = (alarm.name.clone(), alarm.node);
        fresh(self.state.alarms.standing.insert(key, alarm), "alarm twice")
    }

    fn proposals(&mut self, record: Record) -> Checked {
        let proposers = &mut self.state.proposals.proposers;
        match record {
            Record::Proposer { node, incarnation, last } => {
                if !self.state.cluster.members.contains_key(&node) {
                    return Err("a proposer that is not a member");
                }
                self.proposer = Some(node);
                let proposer = Proposer { incarnation, last, ..Proposer::default() };
                fresh(proposers.insert(node, proposer), "proposer twice")
            }
            Record::Answered { number, index } => {
                let proposer = self.proposer.and_then(|node| proposers.get_mut(&node));
                let proposer = proposer.filter(|proposer| number <= proposer.last);
                let answered = Answered { index, replies: Arc::default() };
                let answers = &mut proposer.ok_or("an answer without proposer")?.answered;
                if answers.last_key_value().is_some_and(|(last, _)| *last >= number) {
                    return Err("answers out of order");
                }
                answers.insert(number, answered);
                Ok(())
            }
            Record::Reply(reply) => {
                let proposer = self.proposer.and_then(|node| proposers.get_mut(&node));
                let last = proposer.and_then(|proposer| proposer.answered.last_entry());
                let mut last = last.ok_or("a reply without its answer")?;
                Arc::make_mut(&mut last.get_mut().replies).push(reply);
                Ok(())
            }
            _ => Err("record"),
        }
    }

    fn route(
        &mut self,
        filter: Arc<str>,
        nodes: Vec<NodeId>,
        groups: Vec<GroupMembers>,
    ) -> Checked {
        spanmq_topic::check_filter(&filter).map_err(|_| "route filter")?;
        let ascending = nodes.is_sorted_by(|a, b| a < b)
            && groups.is_sorted_by(|a, b| a.0 < b.0)
            && groups.iter().all(|(_, members)| {
                let valid = members.iter().all(|(_, count)| *count > 0) && !members.is_empty();
                valid && members.is_sorted_by(|a, b| a.0 < b.0)
            });
        if !ascending || nodes.is_empty() && groups.is_empty() {
            return Err("route entry");
        }
        if self.state.routes.get(&filter).is_some() {
            return Err("route twice");
        }
        let holders = groups.iter().flat_map(|(_, members)| members.iter().map(|(node, _)| node));
        for node in nodes.iter().chain(holders) {
            let run = self.state.routes.nodes.get_mut(node).ok_or("a route of an unknown node")?;
            run.entries += 1;
        }
        let groups = groups.into_iter().map(|(group, members)| {
            let filter = filter.clone();
            Arc::new(SharedGroup { group, filter, members: members.into() })
        });
        let entry = RouteEntry::new(nodes, groups.collect());
        self.state.routes.restore(filter, entry);
        Ok(())
    }

    fn sessions(&mut self, record: Record) -> Checked {
        match record {
            Record::Epochs { shard, last } => {
                let number = usize::try_from(shard).ok().filter(|number| *number < SHARDS);
                let shard = number.and_then(|number| self.state.sessions.shards.at_mut(number));
                shard.ok_or("session shard")?.last_epoch = last;
                Ok(())
            }
            Record::Session {
                client_id,
                principal,
                owner,
                persistent,
                expiry_s,
                detached_at_ms,
                will,
                claim,
                orphans,
            } => {
                let newest = claim.as_ref().map_or(owner.epoch, |claim| claim.holder.epoch);
                let last_epoch = self.state.sessions.shards.of(&client_id).last_epoch;
                if newest > last_epoch || orphans.len() > ORPHANS_MAX {
                    return Err("session epoch");
                }
                if self.state.sessions.get(&client_id).is_some() {
                    return Err("session twice");
                }
                let session = Session {
                    principal,
                    owner,
                    persistent,
                    expiry_s,
                    detached_at_ms,
                    will: will.map(Box::new),
                    claim: claim.map(Box::new),
                    orphans,
                    subscriptions: Vec::new(),
                };
                self.session = Some((client_id, session));
                Ok(())
            }
            Record::WillEnd { client_id, epoch, ended_ms } => {
                self.will_end(&client_id, epoch, ended_ms)
            }
            Record::SessionSubscription(subscription) => {
                let (_, session) = self.session.as_mut().ok_or("a subscription without session")?;
                let last = session.subscriptions.last();
                if last.is_some_and(|last| last.filter >= subscription.filter) {
                    return Err("subscriptions out of order");
                }
                session.subscriptions.push(subscription);
                Ok(())
            }
            Record::Will { client_id, epoch, will } => {
                self.state.sessions.shards.of_mut(&client_id).put_will(&client_id, epoch, will);
                Ok(())
            }
            _ => Err("record"),
        }
    }

    fn regions(&mut self, record: Record) -> Checked {
        let sessions = &mut self.state.sessions;
        match record {
            Record::ConnectionStamp(it) => {
                sessions.shards.of_mut(&it.claim.client_id).put_stamp(it)
            }
            Record::ForeignStamp(stamp) => sessions.highest_foreign_stamp = stamp,
            _ => return Err("record"),
        }
        Ok(())
    }

    fn will_end(&mut self, client_id: &Arc<str>, epoch: u64, ended_ms: u64) -> Checked {
        let reply = self.state.sessions.date_will(client_id, epoch, ended_ms);
        (reply == SessionReply::Done).then_some(()).ok_or("a date without its will")
    }

    fn links(&mut self, record: Record) -> Checked {
        let links = &mut self.state.links;
        match record {
            Record::LinkList { revision } => links.revision = revision,
            Record::LinkCounter { name, counter } => {
                return fresh(links.counters.insert(name, counter), "link counter twice");
            }
            Record::Link(link) => {
                if links.get(&link.name).is_some() {
                    return Err("link twice");
                }
                links.list.push(Arc::new(link));
            }
            _ => return Err("record"),
        }
        Ok(())
    }

    fn remotes(&mut self, record: Record) -> Checked {
        match record {
            Record::RemoteCluster { name, view_slot, held_since_ms } => {
                let peers = &self.state.remotes.peers;
                if peers.contains_key(&name) || peers.values().any(|p| p.view_slot == view_slot) {
                    return Err("remote twice");
                }
                let mut peer = RemoteCluster::new(view_slot);
                peer.held_since_ms = held_since_ms;
                self.peer = Some((name, peer, Vec::new()));
                Ok(())
            }
            Record::Speaker { principal } => {
                let (_, peer, _) = self.peer.as_mut().ok_or("a principal without remote")?;
                match peer.principal.replace(principal) {
                    None => Ok(()),
                    Some(_) => Err("remote principal twice"),
                }
            }
            Record::Actor { name, actor } => {
                let (_, peer, claimed) = self.peer.as_mut().ok_or("an actor without remote")?;
                let (routes, stale_routes) = (actor.routes, actor.stale_routes);
                let slots = [Some(actor.slot), actor.stale_slot];
                let used = |other: &Actor| {
                    slots.contains(&Some(other.slot))
                        || other.stale_slot.is_some_and(|slot| slots.contains(&Some(slot)))
                };
                if peer.actors.values().any(used) || actor.stale_slot == Some(actor.slot) {
                    return Err("actor slot twice");
                }
                let empty = Actor { routes: 0, stale_routes: 0, ..actor };
                claimed.push(Claimed { name: name.clone(), routes, stale_routes });
                fresh(peer.actors.insert(name, empty), "actor twice")
            }
            Record::Learnt { filter, id, slots } => {
                spanmq_topic::check_filter(&filter).map_err(|_| "learnt filter")?;
                let (_, peer, _) = self.peer.as_mut().ok_or("a learnt route without remote")?;
                if slots.is_empty() || !slots.is_sorted_by(|a, b| a < b) {
                    return Err("learnt holders");
                }
                let id = id.unwrap_or_else(|| filter.clone());
                peer.restore(&filter, &id, &slots)
            }
            _ => Err("record"),
        }
    }

    fn close_session(&mut self) -> Checked {
        if let Some((client_id, session)) = self.session.take() {
            self.state.sessions.insert_new(&client_id, session);
        }
        Ok(())
    }

    fn close_peer(&mut self) -> Checked {
        let Some((name, peer, claimed)) = self.peer.take() else { return Ok(()) };
        for claim in claimed {
            let counted = peer.actors.get(&claim.name).map(|a| (a.routes, a.stale_routes));
            if counted != Some((claim.routes, claim.stale_routes)) {
                return Err("actor counts");
            }
        }
        self.state.remotes.peers.insert(name, Arc::new(peer));
        self.state.remotes.refresh_digests();
        Ok(())
    }
}

fn fresh<T>(old: Option<T>, what: &'static str) -> Checked {
    old.map_or(Ok(()), |_| Err(what))
}
