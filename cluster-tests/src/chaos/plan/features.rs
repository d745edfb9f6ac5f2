//! The optional settings and client habits that a plan can turn on, and what each of them and each
//! fault requires.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::menu::label;
use super::{
    DEVICE_FILTER, Departure, Fault, LINKED_FILTER, LinkFault, LinkKind, ONE_WAY_FILTER, Plan,
    RemoteFault, Shape, Workload,
};

/// The size of a node's file system with [`Feature::SmallDisk`].
pub const SMALL_DISK_BYTES: u64 = 50 << 20;
/// `limits.memory_bytes` with [`Feature::SmallMemory`]. An idle debug build takes half of it.
pub const SMALL_MEMORY_BYTES: u64 = 192 << 20;
/// `buffer.disk_max_bytes` with [`Feature::SmallBuffer`].
pub const SMALL_BUFFER_BYTES: u64 = 8 << 20;
/// `cap.rate` with [`Feature::Cap`].
pub const CAP_BYTES_PER_S: u64 = 40 << 10;

/// A setting of the product or a habit of its clients, which is either on or off in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    /// The nodes keep their default settings, and the devices are enough to fill several homes.
    Defaults,
    /// Each node of cluster `a` has its data folder on a small file system.
    SmallDisk,
    SmallMemory,
    /// A session's queue holds 1 MB.
    SmallQueues,
    /// The devices' listener limits connects and publishes per second.
    RateLimits,
    /// The devices' listener has a mountpoint.
    Mountpoint,
    /// The link has a traffic class for each class option.
    Classes,
    /// The devices' topics cross the link in a class with `latest`.
    Latest,
    /// The link has a `cap.rate`.
    Cap,
    RetainedSync,
    /// The cluster link is created from an invitation.
    Invited,
    /// The cluster link has a `region` section that selects all devices and copies the logins of `a`.
    /// Further devices move between the clusters.
    Region,
    /// Traces run all the time, and continue in cluster `b` if the kind of link can do that.
    Traces,
    /// Cluster `a` also has a link to an HTTP receiver.
    Http,
    HttpBatches,
    /// Cluster `a` also has a link to Kafka.
    Kafka,
    /// The links to HTTP and Kafka have small buffers.
    SmallBuffer,
    /// One publisher sends large messages to HTTP, and many while the remotes misbehave.
    LargeMessages,
    /// Devices use a new client ID for each connection.
    NewIds,
    /// Devices connect with Clean Start and a session expiry.
    CleanStart,
    /// Devices keep their client IDs, but have no persistent sessions.
    CleanSessions,
    /// Devices always try the first node first.
    OneNode,
    /// Devices have a short keep-alive, and give up on a CONNACK or PINGRESP early.
    ShortTimeouts,
    /// Devices end each series of retained values with a message that is not retained.
    PlainAfterRetained,
    /// Subscribers pause after each message.
    SlowReaders,
}

impl Plan {
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether sessions in `cluster` are known to have copies on other nodes.
    #[must_use]
    pub fn has_copies(&self, cluster: &str) -> bool {
        let nodes = if cluster == "a" { self.nodes } else { self.remote_nodes };
        nodes >= 3 && !self.without_copies && self.durability != "memory" && !self.is_external()
    }

    /// The names of the links from cluster `a` to HTTP and Kafka.
    pub fn sinks(&self) -> impl Iterator<Item = &'static str> {
        let all = [(Feature::Http, "http"), (Feature::Kafka, "kafka")];
        all.into_iter().filter(|(feature, _)| self.has(*feature)).map(|(_, name)| name)
    }

    /// Every link of the run, as the cluster that configures it and its name.
    pub fn links(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let halves = if self.remote_nodes > 0 { self.link.halves() } else { &[] };
        halves.iter().copied().chain(self.sinks().map(|name| ("a", name)))
    }

    /// The filters of the messages that cross the link from `cluster`, and of those that cross to it.
    #[must_use]
    pub fn filters_of(&self, cluster: &str) -> (Vec<&'static str>, Vec<&'static str>) {
        let (to_b, mut to_a) = (vec![LINKED_FILTER, ONE_WAY_FILTER], vec![LINKED_FILTER]);
        to_a.extend(self.has(Feature::RetainedSync).then_some(DEVICE_FILTER));
        if cluster == "a" { (to_b, to_a) } else { (to_a, to_b) }
    }

    /// Whether devices resume their sessions when they reconnect.
    #[must_use]
    pub fn devices_resume(&self) -> bool {
        let others = [Feature::NewIds, Feature::CleanStart, Feature::CleanSessions];
        !others.into_iter().any(|feature| self.has(feature))
    }

    /// Whether a device's later connection always counts as the later one in both clusters. During a
    /// cut, their clocks decide that. While its link is deleted, a cluster has no `region` settings.
    #[must_use]
    pub fn orders_moves(&self) -> bool {
        !self.sets_clocks() && !self.injects(&Fault::Link { what: LinkFault::Recreated })
    }

    /// Whether cluster `b` stores the retained messages that it gets from `a`.
    #[must_use]
    pub fn remote_retains(&self) -> bool {
        self.has(Feature::RetainedSync) || matches!(self.link, LinkKind::Mqtt | LinkKind::OnDemand)
    }

    /// The names of everything that is on in this plan: size, settings, workloads and faults.
    #[must_use]
    pub fn labels(&self) -> BTreeSet<String> {
        let mut all: BTreeSet<String> = self.features.iter().map(label).collect();
        all.extend(self.workloads.iter().map(label));
        all.extend(self.faults().map(Fault::label));
        all.extend([format!("nodes-{}", self.nodes), format!("durability-{}", self.durability)]);
        all.extend(self.strategy.iter().map(|strategy| format!("strategy-{strategy}")));
        all.extend((self.remote_nodes > 0).then(|| format!("{}-link", label(&self.link))));
        let flags = [
            (!self.has_copies("a"), "no-copies"),
            (self.small_homes, "small-homes"),
            (self.moves, "roaming"),
            (self.streams > 0, "streams"),
            (self.room.is_some(), "room"),
            (self.remote_nodes > 1, "remote-cluster"),
            (self.steps.is_empty(), "no-faults"),
        ];
        all.extend(flags.into_iter().filter(|(is_on, _)| *is_on).map(|(_, name)| name.to_owned()));
        all
    }

    /// Removes the workloads, features and faults whose requirements the rest of the plan does not
    /// meet.
    pub fn normalize(&mut self) {
        if self.remote_nodes == 0 {
            self.workloads.retain(|workload| *workload != Workload::Link);
        }
        if !self.workloads.contains(&Workload::Shared) {
            self.strategy = None;
        }
        for feature in self.features.clone() {
            if !self.can_have(feature) {
                self.features.remove(&feature);
            }
        }
        // Twice, because a shrinkage needs a growth that the first pass may remove.
        for _ in 0..2 {
            let before = self.clone();
            self.retain_faults(|fault| before.allows(fault));
        }
    }

    fn can_have(&self, feature: Feature) -> bool {
        use Feature::*;
        let (is_tuned, has_devices) =
            (!self.has(Defaults), self.workloads.contains(&Workload::Devices));
        // Classes and caps govern what the owner of a link sends, and a hub owns no link.
        let sends = self.remote_nodes > 0 && self.link != LinkKind::Site;
        match feature {
            Defaults | Http | Kafka | SlowReaders | Traces => true,
            Invited => self.remote_nodes > 0 && self.link == LinkKind::Cluster,
            Region => self.remote_nodes > 0 && self.link == LinkKind::Cluster && has_devices,
            SmallDisk | SmallMemory | SmallQueues => is_tuned && self.durability != "memory",
            RateLimits | Mountpoint => is_tuned && has_devices,
            Classes | Cap => is_tuned && sends,
            Latest => is_tuned && sends && has_devices,
            RetainedSync => is_tuned && has_devices && self.remote_nodes > 0,
            HttpBatches => is_tuned && self.has(Http),
            SmallBuffer => is_tuned && self.sinks().next().is_some(),
            // Only a backlog may reach a node's limits, so that the checkers know when that is.
            LargeMessages => {
                is_tuned && self.has(Http) && !self.has(SmallDisk) && !self.has(SmallMemory)
            }
            NewIds | CleanStart | CleanSessions | OneNode | ShortTimeouts | PlainAfterRetained => {
                has_devices
            }
        }
    }

    /// Whether `fault` can take effect in this plan, and the guarantees cover it.
    pub(super) fn allows(&self, fault: &Fault) -> bool {
        use Fault::*;
        if self.durability == "memory" && (fault.stops_nodes() || fault.changes_members()) {
            return false;
        }
        let runs = |workload| self.workloads.contains(&workload);
        let (has_peers, has_sinks) = (self.nodes > 1, self.sinks().next().is_some());
        let is_linked = runs(Workload::Link);
        let links_by = |kind| is_linked && self.link == kind;
        match fault {
            Partition { shape: Shape::Bridge } | KillMajority | Damage { .. } => self.nodes >= 3,
            Partition { .. } | Asymmetric { .. } | Flapping { .. } | Slow { .. } | Transfer => {
                has_peers
            }
            // A node cannot know that a stalled connection belongs to a device that has returned
            // under a new ID, so MQTT makes it publish that will late.
            HalfOpen { .. } | Loss { .. } => !self.has(Feature::NewIds),
            Lag { .. } => self.nodes >= 3 && runs(Workload::Routes),
            Snapshot { .. } => {
                self.nodes >= 3 && runs(Workload::Routes) && !self.has(Feature::Defaults)
            }
            Guest => self.nodes == 3,
            Grow => self.small_homes && self.nodes <= 3 && runs(Workload::Seq),
            Shrink { how } => {
                self.injects(&Grow) && (*how == Departure::Leaves || self.has_copies("a"))
            }
            LostDisk { .. } => self.has_copies("a") && !self.has(Feature::Defaults),
            Bandwidth { .. } => is_linked && !self.has(Feature::Cap),
            Link { what: LinkFault::Silent | LinkFault::Reset } => is_linked,
            Link { what: LinkFault::RemoteDisabled } => {
                links_by(LinkKind::Cluster) && self.durability != "memory"
            }
            Link { .. } => is_linked && self.durability != "memory",
            Remote { what: RemoteFault::RefusesOne } => {
                self.has(Feature::Http) || links_by(LinkKind::Mqtt)
            }
            Remote { what: RemoteFault::RefusesAll } => {
                // Access rules do not apply to the login of an invitation.
                let obeys_rules = links_by(LinkKind::Cluster) && !self.has(Feature::Invited);
                has_sinks || links_by(LinkKind::Mqtt) || obeys_rules
            }
            Remote { .. } | Outage { .. } => is_linked || has_sinks,
            // A remote that syncs fetches retained values ahead of the backlog.
            ClassBacklog { .. } => {
                self.has(Feature::Classes)
                    && !(self.has(Feature::RetainedSync) && self.link == LinkKind::Cluster)
            }
            CpuLimit { target, .. } | SlowSyncs { target, .. } => {
                target.is_none() || self.nodes >= 3
            }
            Undialable { .. } => self.nodes >= 3,
            Dns { .. } => has_peers,
            DeviceCrash => runs(Workload::Devices),
            SiteEdit => links_by(LinkKind::Site) || links_by(LinkKind::OnDemand),
            Rules => !self.has(Feature::Defaults),
            Unanswered { .. } | Reset { .. } | Kill { .. } | KillAll | Restart { .. } => true,
            Pause { .. } | Clock { .. } | Disk { .. } | PowerLoss | Storm { .. } => true,
            Backlog { .. } | Reload { .. } | WrongBoot { .. } => true,
        }
    }
}
