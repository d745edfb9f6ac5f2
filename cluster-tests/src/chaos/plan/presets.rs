//! Plans that aim at one area of the product. Each has its own option or command.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{
    DiskFault, Fault, Feature, LinkFault, LinkKind, Plan, RemoteFault, Room, SLOW_LINE, Target,
    Workload,
};

impl Plan {
    fn preset(name: String, seed: u64, workload: Workload) -> Self {
        let (workloads, remote_nodes) = (vec![workload], usize::from(workload == Workload::Link));
        Self { name, seed, workloads, remote_nodes, faults_ms: 0, ..Self::default() }
    }

    /// A plan whose only fault is a bandwidth limit on the links, for `for_ms`.
    #[must_use]
    pub fn slow_line(for_ms: u64, link: LinkKind) -> Self {
        let name = format!("slow-line{}", link.suffix());
        let mut plan = Self { link, ..Self::preset(name, 0, Workload::Link) };
        plan.append(for_ms, SLOW_LINE);
        plan
    }

    /// A node is lost with its disk while up to 1,000 messages a second go to 100 sessions, half of
    /// them offline. The seed picks the node and the moment.
    #[must_use]
    pub fn lost_disk(seed: u64) -> Self {
        let mut plan = Self::preset(format!("lost-disk-{seed}"), seed, Workload::Seq);
        (plan.streams, plan.warm_ms) = (50, 1_000 + seed % 1_000 * 379 % 1_000);
        let targets = [Target::Leader, Target::Follower(0), Target::Follower(1)];
        plan.append(5_000, Fault::LostDisk { target: targets[(seed % 3) as usize] });
        plan
    }

    /// Two backlogs of all traffic classes, each with a fault during the outage and another while
    /// it drains. The seed picks the kind of link, the sender and the faults.
    #[must_use]
    pub fn classes(seed: u64) -> Self {
        let mut plan = Self::preset(format!("classes-{seed}"), seed, Workload::Link);
        plan.link = [LinkKind::Cluster, LinkKind::Mqtt, LinkKind::OnDemand][(seed % 3) as usize];
        plan.features.insert(Feature::Classes);
        let sender = Target::Node((seed / 2 % 3) as u8);
        let fault = |number: u64| {
            Some(Box::new(match number % 3 {
                0 => Fault::Kill { target: sender, torn: false },
                1 => Fault::Kill { target: Target::Leader, torn: false },
                _ => Fault::Link { what: LinkFault::Reset },
            }))
        };
        let (during, after) = (fault(seed / 3), fault(seed / 3 + seed % 3));
        plan.append(300, Fault::ClassBacklog { sender, during, after });
        let during = Some(Box::new(Fault::LostDisk { target: sender }));
        plan.append(1_000, Fault::ClassBacklog { sender, during, after: fault(2) });
        plan
    }

    /// Backlogs outgrow the memory and the disk of nodes with default limits. Then a mirror of the
    /// persistent sessions fails, their node stops, and any node after it. With an even seed, a link is cut
    /// while their node is down. The seed picks the sizes, nodes and faults.
    #[must_use]
    pub fn room(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut plan = Self::preset(format!("room-{seed}"), seed, Workload::Seq);
        plan.workloads.extend([Workload::Retained, Workload::Shared]);
        plan.features.insert(Feature::Defaults);
        plan.warm_ms = 2_000;
        let (room, is_linked) = (Room::draw(&mut random, seed % 2 == 1), seed.is_multiple_of(2));
        let mirror = Target::Node((room.sessions_on + random.random_range(1..3)) % 3);
        let stop = |target, kind: u8| match kind {
            0 => Fault::Restart { target },
            1 | 2 => Fault::Kill { target, torn: kind == 1 },
            3 => Fault::Pause { target },
            _ => Fault::Disk { target, what: DiskFault::Slow },
        };
        let of_mirror = stop(mirror, random.random_range(0..5));
        let [mut of_primary, of_any] = [room.sessions_on, random.random_range(0..3)]
            .map(|index| stop(Target::Node(index), random.random_range(0..3)));
        if is_linked {
            plan.remote_nodes = 1;
            plan.workloads.push(Workload::Link);
            of_primary = Fault::Outage { during: Some(of_primary.into()) };
        }
        for fault in [of_mirror, of_primary, of_any] {
            plan.append(random.random_range(500..2_500), fault);
        }
        Self { room: Some(room), ..plan }
    }

    /// HTTP and Kafka are busy and then down for `outage_ms`, and a node is lost meanwhile. The
    /// seed picks the node and the batch size.
    #[must_use]
    pub fn sink_outage(seed: u64, outage_ms: u64) -> Self {
        let mut plan = Self::preset(format!("sinks-{seed}"), seed, Workload::Seq);
        plan.features.extend([Feature::Http, Feature::Kafka]);
        plan.features.extend((seed % 2 == 1).then_some(Feature::HttpBatches));
        plan.append(1_000, Fault::Remote { what: RemoteFault::Busy });
        let lost = Fault::LostDisk { target: Target::Node((seed % 3) as u8) };
        plan.append(outage_ms, Fault::Outage { during: Some(lost.into()) });
        plan
    }
}
