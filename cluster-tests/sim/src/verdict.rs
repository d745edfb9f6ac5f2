//! Applies the guarantees to the history of a run, and to the state of its nodes.

mod trucks;

use std::collections::BTreeSet;
use std::ops::Range;

use spanmq::SimulatedNode;
use spanmq_test_checks::order::{self, Arrivals};
use spanmq_test_checks::state::{Truth, Value, View};
use spanmq_test_checks::{Exemption, Promise, Symptom, Violation, honesty};

use crate::clients::{BUSY, LIVE_FIRST, PUBLISHERS, ROUTE_FILTER};
use crate::history::{Dropped, History, Id, Payload, Receiver, Role, Sent};
use crate::machines::name;
use crate::plan::{Buffer, Cluster, Fault, LinkKind, Machine, Plan};
use crate::world::World;

/// A message that arrives this long before a fault, or after its end, may be in flight when a connection
/// breaks because of it.
const IN_FLIGHT_US: u64 = 2_000_000;
const AFTERMATH_US: u64 = 30_000_000;
/// How long after a fault a subscriber can still get what that has queued for it.
const QUEUED_US: u64 = 10_000_000;
/// A node notices the state of its disk within this time.
const DISK_LAG_US: u64 = 1_500_000;
/// It writes the wills that have met a full disk every 3 s, which a busy machine can delay.
const WILL_STORED_US: u64 = 3_500_000;

/// How long the newest value may take to follow an older one: at a subscriber, and over a link.
const CORRECTION_US: u64 = 500_000;
const REPEAT_US: u64 = 2_000_000;

struct Judge<'a> {
    history: &'a History,
    plan: &'a Plan,
    dropped: Dropped,
}

impl World {
    fn judge<T>(&self, find: impl FnOnce(Judge<'_>) -> T) -> T {
        let mut dropped = self.nodes.iter().fold(Dropped::default(), |sum, it| sum + it.dropped());
        // The QoS 0 messages that a paged buffer drops must not excuse another loss. It drops wills
        // too, but only while a disk fault limits it.
        let has_disk_fault =
            self.plan.has(|it| matches!(it, Fault::LowDisk(_) | Fault::FullDisk(_)));
        if is_paged(&self.plan) && !has_disk_fault {
            dropped.by_links = 0;
        }
        find(Judge { history: &self.clients.history.borrow(), plan: &self.plan, dropped })
    }

    /// Whether each receiver has got a message of every publisher that reaches it.
    pub(crate) fn is_linked(&self) -> bool {
        let History { receivers, sent, .. } = &*self.clients.history.borrow();
        let publishers = BTreeSet::from_iter(sent.keys().map(|id| id.0));
        let has_all = publishers.len() == PUBLISHERS.len() - usize::from(self.plan.link.is_none());
        has_all
            && receivers.iter().all(|receiver| {
                let mut expected =
                    publishers.iter().filter(|it| reaches(&self.plan, **it, receiver));
                expected.all(|it| receiver.order.iter().any(|id| id.0 == *it))
            })
    }

    /// Describes something that must still arrive or become true after the faults.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let stores = self.stores();
        let found = self.judge(|judge| {
            let receivers = judge.history.receivers.iter();
            let lost = receivers.flat_map(|it| [judge.lost(it), judge.lost_wills(it)]).flatten();
            first(lost.chain(judge.wrong_state(stores)))
        });
        let found = found.or_else(|| self.backlog()).or_else(|| self.wrong_routes());
        let found = found.or_else(|| self.clients.settings.borrow().wrong());
        found.or_else(|| self.wrong_trucks()).or_else(|| self.wrong_logins())
    }

    /// Describes a guarantee that was broken during the run.
    pub(crate) fn broken(&self) -> Option<String> {
        self.judge(|judge| {
            let of = |it| {
                [judge.looped(it), judge.duplicate(it), judge.repeated_value(it)]
                    .into_iter()
                    .flatten()
                    .chain(judge.reordered(it))
            };
            let found = judge.history.receivers.iter().flat_map(of).chain(judge.false_running());
            judge.history.problems.first().cloned().or_else(|| first(found).or(self.false_will()))
        })
    }

    fn stores(&self) -> Vec<View> {
        let remote_retains = self.plan.link.is_some_and(|link| link.remote_retains());
        let nodes = self
            .plan
            .nodes(Cluster::A)
            .chain(self.plan.nodes(Cluster::B).filter(|_| remote_retains));
        nodes.map(|machine| self.store(machine)).collect()
    }

    fn store(&self, machine: Machine) -> View {
        let stored = self.nodes[machine].peek(SimulatedNode::retained).unwrap_or_default();
        let values = stored.into_iter().map(|(topic, it)| (topic, Payload::decode(&it).value()));
        let is_local = self.plan.cluster_of(machine) == Cluster::A;
        View { name: name(machine), is_local, is_store: true, values: values.collect() }
    }

    /// Describes a link buffer that is not empty, or a record of one in the replicated state.
    fn backlog(&self) -> Option<String> {
        let of = |node: &SimulatedNode| {
            let waiting = node.links(true).into_iter().find_map(|link| {
                let metrics: serde_json::Value = serde_json::from_str(&link.metrics?).ok()?;
                let messages = &metrics["buffer"]["messages"];
                (*messages != 0).then(|| format!("{messages} messages for {}", link.link))
            });
            let state = node.raft.state();
            let mut records = ["links.backlog/", "links.recovered/"]
                .into_iter()
                .flat_map(|it| state.cluster().settings_below(it));
            waiting.or_else(|| records.next().map(|(key, _)| format!("the setting {key}")))
        };
        let mut nodes = self.nodes.iter().enumerate();
        nodes.find_map(|(machine, node)| Some(format!("n{machine} still has {}", node.peek(of)??)))
    }

    /// Compares the route tables of `a`, and of the remote of a cluster link, with the subscriptions.
    fn wrong_routes(&self) -> Option<String> {
        let local = |node: &SimulatedNode| {
            Vec::from_iter(node.raft.state().routes().iter().map(|(filter, _)| filter.to_string()))
        };
        let learnt = |node: &SimulatedNode| {
            let state = node.raft.state();
            let peer = state.remotes().peer(Cluster::A.name());
            Vec::from_iter(peer.into_iter().flat_map(|it| it.filters()).map(ToString::to_string))
        };
        let remote = self.plan.nodes(Cluster::B).filter(|_| self.plan.is(LinkKind::Cluster));
        let emqx = self.emqx.iter().map(|it| {
            let routes = it.server.borrow().seen.routes.clone();
            ("EMQX".to_owned(), Some(routes.into_iter().map(|(filter, _)| filter).collect()))
        });
        let tables = self.plan.nodes(Cluster::A).map(|it| (name(it), self.nodes[it].peek(local)));
        let mut tables =
            tables.chain(remote.map(|it| (name(it), self.nodes[it].peek(learnt)))).chain(emqx);
        let wanted = self.clients.routes.borrow();
        tables.find_map(|(name, filters)| {
            let found = BTreeSet::from_iter(
                filters
                    .into_iter()
                    .flatten()
                    .filter(|it| it.starts_with("r/") && it != ROUTE_FILTER),
            );
            (found != *wanted)
                .then(|| format!("{name} has the routes {found:?} instead of {wanted:?}"))
        })
    }
}

/// The text of the first violation that the guarantees do not allow.
fn first(mut all: impl Iterator<Item = Violation>) -> Option<String> {
    let Violation { text, at_us, .. } = all.find(|it| it.exemption.is_none())?;
    Some(format!("{text} (at {:.3} s)", at_us as f64 / 1e6))
}

fn is_paged(plan: &Plan) -> bool {
    plan.link.is_some_and(|link| link.buffer == Buffer::Paged)
}

fn origin(publisher: u8) -> Cluster {
    PUBLISHERS[usize::from(publisher)].0
}

/// Whether a publisher's messages are meant for `receiver`. They cross one link, or two if they enter `b`
/// as those of an ordinary client.
fn reaches(plan: &Plan, publisher: u8, receiver: &Receiver) -> bool {
    match (receiver.role, origin(publisher)) {
        (Role::Watcher, _) => false,
        (Role::Emqx, origin) => origin == Cluster::A,
        (_, Cluster::A) if receiver.cluster == Cluster::C => {
            plan.is(LinkKind::Mqtt) || plan.is(LinkKind::OnDemand)
        }
        _ => true,
    }
}

impl Judge<'_> {
    /// How many messages for `receiver` the nodes may have dropped, by their own count.
    fn counted(&self, is_local: bool) -> u64 {
        self.dropped.by_queues + if is_local { 0 } else { self.dropped.by_links }
    }

    fn lost(&self, receiver: &Receiver) -> Option<Violation> {
        // A disabled half takes no new messages, but it keeps those that it has acknowledged.
        let disabled = self.history.faults.iter().find(|it| it.0 == Fault::DisableHalf);
        let disabled_us = disabled.filter(|_| self.plan.is(LinkKind::Cluster)).map(|it| it.1.start);
        let is_local = |id: &Id| origin(id.0) == receiver.cluster;
        let is_owed = |id: &Id, sent: &Sent| {
            let was_disabled = disabled_us.is_some_and(|at_us| at_us <= sent.acknowledged_us);
            let was_dropped =
                was_disabled && origin(id.0) == Cluster::B && receiver.cluster == Cluster::A;
            reaches(self.plan, id.0, receiver)
                && (is_local(id) || sent.at_us >= self.history.linked_us && !was_dropped)
        };
        let sent =
            self.history.sent.iter().filter(|(id, it)| it.is_acknowledged && is_owed(id, it));
        let missing = sent.filter(|(id, _)| !receiver.arrivals.contains_key(id));
        let missing =
            Vec::from_iter(missing.filter(|it| !receiver.has_dropped(Payload::Message(*it.0))));
        [true, false].into_iter().find_map(|only_local| {
            let mut some = missing.iter().filter(|(id, _)| is_local(id) || !only_local);
            let times = Vec::from_iter(some.clone().map(|(_, sent)| sent.at_us));
            // A paged buffer never drops an acknowledged message.
            let counted = self.counted(only_local || is_paged(self.plan));
            let found = honesty::uncounted(&receiver.name, &times, counted)?;
            Some(Violation {
                text: format!("{}; the first is {:?}", found.text, some.next()?.0),
                ..found
            })
        })
    }

    fn lost_wills(&self, receiver: &Receiver) -> Option<Violation> {
        let due = self
            .history
            .due_wills
            .iter()
            .filter(|_| matches!(receiver.role, Role::Watcher | Role::Emqx));
        let (sensors, times): (Vec<u32>, Vec<u64>) = due
            .filter(|it| {
                !receiver.wills.contains(it.0) && !receiver.has_dropped(Payload::Will(*it.0))
            })
            .unzip();
        let is_local = receiver.cluster == Cluster::A;
        let found = honesty::uncounted(&receiver.name, &times, self.counted(is_local))?;
        let found = found.exempt(self.will_in_memory(*times.last()?).filter(|_| !is_local));
        Some(Violation {
            text: format!("{}: the wills of the sensors {sensors:?}", found.text),
            ..found
        })
    }

    /// The exemption for a will that was due at `due_us`, if a node has ended since with a full disk.
    fn will_in_memory(&self, due_us: u64) -> Option<Exemption> {
        let mut faults = self.history.faults.iter();
        let all = faults.clone();
        let has_ended = |(fault, full): &(Fault, Range<u64>)| {
            let Fault::FullDisk(node) = *fault else { return false };
            let time_us = due_us.max(full.start)..full.end.saturating_add(WILL_STORED_US);
            all.clone().any(|(it, time)| {
                it.ends(node) && time.start < time_us.end && time_us.start < time.end
            })
        };
        faults.any(has_ended).then_some(Exemption::WillOnFullDisk)
    }

    fn wrong_state(&self, mut views: Vec<View>) -> Vec<Violation> {
        let watchers = self
            .history
            .receivers
            .iter()
            .filter(|it| matches!(it.role, Role::Watcher | Role::Emqx));
        views.extend(watchers.map(|Receiver { name, cluster, values, .. }| {
            let (name, is_local) = (name.clone(), *cluster == Cluster::A);
            View { name, is_local, is_store: false, values: values.clone() }
        }));
        views.sort_by_key(|view| !view.is_local);
        let mut found = Vec::new();
        for (topic, (truth, since_us)) in &self.history.truths {
            for view in &views {
                let may_lack_it =
                    !(view.is_local && view.is_store) && self.counted(view.is_local) > 0;
                let exemption = may_lack_it.then_some(Exemption::FullQueue);
                let is_remote_will = !view.is_local && matches!(truth, Truth::Offline);
                let exemption =
                    exemption.or(self.will_in_memory(*since_us).filter(|_| is_remote_will));
                let wrong = view.check(topic, *truth, *since_us);
                found.extend(
                    wrong.map(|it| it.exempt(exemption.or(self.uncorrected(view, topic, *truth)))),
                );
            }
        }
        found
    }

    /// The exemption for a subscriber that has got an older value late, just before a node ended, or
    /// has dropped a value unnoticed.
    fn uncorrected(&self, view: &View, topic: &str, truth: Truth) -> Option<Exemption> {
        let receiver = self.history.receivers.iter().find(|it| it.name == view.name)?;
        if receiver.unnoticed.iter().any(|(it, _)| it == topic) {
            return Some(Exemption::EnabledBeforeCheck);
        }
        let is_late = match (view.values.get(topic), truth) {
            (Some(Value::Will(_)), Truth::AtLeast(number)) => receiver.has_had(topic, number),
            (value, _) => !matches!(value, Some(Value::Will(_))),
        };
        let queued_us = receiver.late_values.get(topic).filter(|_| is_late)?;
        let (exemption, within_us) = match view.is_local {
            true => (Exemption::StopBeforeCorrection, CORRECTION_US),
            false => (Exemption::StopBeforeRepeat, REPEAT_US),
        };
        let mut ends = self.history.faults.iter().filter(|(fault, _)| fault.ends_process());
        // A repeat waits for the earlier messages of other nodes, whose connections can hang, and until its
        // own node has caught up with the cluster.
        let delay_us = |(fault, time): &(Fault, Range<u64>)| match fault {
            Fault::Isolate(..) => Some(time.end.saturating_add(REPEAT_US)),
            _ => fault.may_hang().then_some(time.end.saturating_add(AFTERMATH_US)),
        };
        let earlier = self.history.faults.iter().filter(|(_, time)| time.start < queued_us.end);
        let hangs_us = earlier.filter_map(delay_us).max();
        let until_us = hangs_us.filter(|_| !view.is_local).unwrap_or(0).max(queued_us.end);
        let is_too_soon = |(fault, time): &(Fault, Range<u64>)| {
            let ended = self.plan.nodes(Cluster::A).filter(|it| !view.is_local && fault.ends(*it));
            let until_us =
                ended.map(|it| self.lease_back_us(it, until_us)).fold(until_us, u64::max);
            (queued_us.start..until_us.saturating_add(within_us)).contains(&time.start)
        };
        ends.any(is_too_soon).then_some(exemption)
    }

    /// The first time from `from_us` on at which `node` keeps its lease long enough for a repeat. A cluster
    /// link sends without a lease, but repeats only with one.
    fn lease_back_us(&self, node: Machine, from_us: u64) -> u64 {
        let lapses = self.history.without_lease.iter().filter(|(_, it)| *it == node);
        lapses.fold(from_us, |back_us, (at_us, _)| {
            if at_us.saturating_sub(back_us) < REPEAT_US { back_us.max(*at_us) } else { back_us }
        })
    }

    fn looped(&self, receiver: &Receiver) -> Option<Violation> {
        let (id, (at_us, _)) =
            receiver.arrivals.iter().find(|(id, _)| !reaches(self.plan, id.0, receiver))?;
        Some(Violation::new(
            Promise::P8,
            *at_us,
            format!("{id:?} has crossed two links to {}", receiver.name),
        ))
    }

    /// Whether a fault can have broken a connection, or stopped a node, with a message that arrived then.
    fn is_disturbed(&self, at_us: u64) -> bool {
        let mut faults = self.history.faults.iter().filter(|(fault, _)| *fault != Fault::Busy);
        faults.any(|(_, time)| {
            time.start <= at_us + IN_FLIGHT_US && at_us <= time.end.saturating_add(AFTERMATH_US)
        })
    }

    /// Whether a node has lost data by then, which may include how far it had sent its link buffers.
    fn has_lost_data(&self, at_us: u64) -> bool {
        self.history.faults.iter().any(|(fault, time)| fault.loses_data() && time.start <= at_us)
    }

    fn duplicate(&self, receiver: &Receiver) -> Option<Violation> {
        let mut forbidden = receiver.repeats.iter().filter(|(id, at_us)| {
            let (origin, qos, _) = PUBLISHERS[usize::from(id.0)];
            match receiver.role {
                // A link delivers at least once, and so do homes without copies.
                Role::Subscriber(granted) => {
                    origin == receiver.cluster
                        && self.plan.copies_in(origin) > 1
                        && qos.min(granted) != 1
                }
                Role::Emqx => {
                    let Sent { connections: (first, last), at_us: sent_us, .. } =
                        self.history.sent[id];
                    let (first_us, _) = receiver.arrivals[id];
                    first == last
                        && !self.is_disturbed(sent_us)
                        && !self.is_disturbed(first_us)
                        && !self.has_lost_data(*at_us)
                }
                Role::Group | Role::Watcher => false,
            }
        });
        let (id, at_us) = forbidden.next()?;
        let (_, count) = receiver.arrivals[id];
        let text = format!("{} has got {id:?} {count} times", receiver.name);
        Some(Violation::new(Promise::P2, *at_us, text).symptom(Symptom::Duplicate))
    }

    /// A value of two concurrent writes may be repeated only behind the other, or by a fault of the cluster.
    fn repeated_value(&self, receiver: &Receiver) -> Option<Violation> {
        let is_calm = |at_us: u64| {
            let mut faults = self.history.faults.iter().filter(|(it, _)| !it.is_of_link());
            !faults
                .any(|(_, time)| time.start <= at_us && at_us <= time.end.saturating_add(QUEUED_US))
        };
        // A sync can copy the other of two concurrent values back.
        let has_sync = self.plan.link.is_some_and(|link| link.syncs_retained);
        let mut all =
            receiver.repeated_values.iter().filter(|_| receiver.cluster == Cluster::A && !has_sync);
        let (topic, at_us) = all.find(|(_, at_us)| is_calm(*at_us))?;
        let text = format!("{} has got a value of {topic} twice in a row", receiver.name);
        Some(Violation::new(Promise::P2, *at_us, text).symptom(Symptom::Duplicate))
    }

    fn reordered(&self, receiver: &Receiver) -> Vec<Violation> {
        let (mut arrivals, mut found) = (Arrivals::default(), Vec::new());
        let has_classes = self.plan.link.is_some_and(|link| link.has_classes);
        for id @ (publisher, number) in
            receiver.order.iter().filter(|_| receiver.role != Role::Group)
        {
            let ((origin, qos, is_persistent), sent) =
                (PUBLISHERS[usize::from(*publisher)], self.history.sent[id]);
            let is_live_first =
                has_classes && *publisher == LIVE_FIRST && origin != receiver.cluster;
            if is_live_first || qos > 0 && !sent.is_acknowledged {
                continue;
            }
            let (connections, is_acknowledged) = (sent.connections, sent.is_acknowledged);
            let stream = (*publisher, (!is_persistent).then_some(connections.0));
            let (message, at_us) = (
                order::Sent { number: (*number).into(), connections, is_acknowledged },
                receiver.arrivals[id].0,
            );
            if let Some(overtaker) = arrivals.add(stream, message, at_us) {
                let text = format!(
                    "{} has got {id:?} after {:?}",
                    receiver.name,
                    (publisher, overtaker.number)
                );
                let violation =
                    Violation::new(Promise::P3, at_us, text).symptom(Symptom::Reordered);
                found.push(
                    violation.exempt(self.order_exemption(*publisher, receiver, sent, at_us)),
                );
            }
        }
        found
    }

    fn order_exemption(
        &self,
        publisher: u8,
        receiver: &Receiver,
        sent: Sent,
        arrived_us: u64,
    ) -> Option<Exemption> {
        let ((origin, qos, _), plan) = (PUBLISHERS[usize::from(publisher)], self.plan);
        let crosses = origin != receiver.cluster;
        let is_resent = sent.connections.0 != sent.connections.1;
        let is_queued_in_a =
            receiver.cluster == Cluster::A || origin == Cluster::A && plan.is(LinkKind::Site);
        let has_met = |is_it: fn(Fault) -> bool| {
            self.history.faults.iter().any(|(fault, time)| {
                is_it(*fault)
                    && time.start < arrived_us
                    && sent.at_us < time.end.saturating_add(DISK_LAG_US)
            })
        };
        let is_refused = match receiver.cluster {
            Cluster::A => has_met(|it| matches!(it, Fault::LowDisk(_) | Fault::FullDisk(_))),
            _ => publisher == BUSY && has_met(|it| it == Fault::Busy),
        };
        if is_queued_in_a && plan.copies == 1 {
            Some(Exemption::LateQueueAfterAdoption)
        } else if crosses && qos == 0 && plan.machines(receiver.cluster).len() > 1 {
            Some(Exemption::LinkQos0Order)
        } else if (crosses || is_resent) && self.dropped.by_queues > 0 {
            // A queue may have dropped the message, which the link or its publisher has sent twice.
            Some(Exemption::FullQueue)
        } else if crosses && is_refused {
            Some(Exemption::RefusedOvertaken)
        } else if crosses
            && self.dropped.by_links > 0
            && (is_resent || has_met(Fault::ends_process))
        {
            Some(Exemption::DroppedReturns)
        } else {
            (crosses
                && (plan.is_impatient || plan.has(Fault::may_hang))
                && crate::log::has_stalled())
            .then_some(Exemption::StalledBacklog)
        }
    }

    fn false_running(&self) -> Option<Violation> {
        // A node cannot see that its connections have ended once a line has dropped some of their packets.
        let faults = self.history.faults.iter();
        let cut_us = faults.clone().find(|(it, _)| it.cuts_line()).map(|it| it.1.start);
        let outages = faults.filter(|(it, time)| {
            *it == Fault::KillAll(Cluster::B) && cut_us.is_none_or(|at| time.end < at)
        });
        let outages = Vec::from_iter(outages.map(|(_, time)| time.clone()));
        self.history
            .running
            .iter()
            .find_map(|(at_us, link)| honesty::false_running(link, *at_us, &outages))
    }
}
