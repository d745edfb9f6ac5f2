use super::*;
use crate::placement::tests::members;

const SECOND: Duration = Duration::from_secs(1);

fn sync(ms: u64) -> Vec<Symptom> {
    vec![Symptom::Sync(Duration::from_millis(ms))]
}

/// The machines of all members, with a perfect exchange of reports. Node 1 leads at first.
struct Cluster {
    now: Instant,
    members: Vec<Member>,
    nodes: Vec<Health>,
    decisions: Vec<Decision>,
    leader: NodeId,
    transfers: usize,
    unreachable: Option<NodeId>,
    /// How long each node's CPU probe takes, and how often it has run.
    cpu_probes: Vec<(Duration, u32)>,
}

impl Cluster {
    fn new(size: usize) -> Self {
        Self {
            now: Instant::now(),
            members: members(&"-".repeat(size)),
            nodes: (1..).map(Health::new).take(size).collect(),
            decisions: Vec::new(),
            leader: 1,
            transfers: 0,
            unreachable: None,
            cpu_probes: vec![(SECOND / 20, 0); size],
        }
    }

    /// Runs for `seconds`. `work` gives the symptoms of a node, which its probes have too.
    fn run(&mut self, seconds: u32, work: impl Fn(&Self, NodeId) -> Vec<Symptom>) {
        for _ in 0..seconds {
            self.now += SECOND;
            let mut cpu = vec![Duration::ZERO; self.nodes.len()];
            for (index, _) in self.decisions.iter().enumerate().filter(|(_, it)| it.probes_cpu) {
                cpu[index] = self.cpu_probes[index].0;
                self.cpu_probes[index].1 += 1;
            }
            let samples =
                Vec::from_iter(self.members.iter().zip(cpu).map(|(it, cpu_probe)| Sample {
                    cpu_probe,
                    work: work(self, it.node),
                    leader: Some(self.leader),
                    leads_in: (it.node == self.leader).then_some(self.transfers as u64),
                    has_silent_member: it.node == self.leader && self.unreachable.is_some(),
                    ..Sample::default()
                }));
            let tick = |(it, sample): (&mut Health, _)| it.tick(self.now, sample, &self.members);
            self.decisions = self.nodes.iter_mut().zip(samples).map(tick).collect();
            self.exchange();
            if let Some(next) = self.decisions.iter().find_map(|it| it.successor) {
                (self.leader, self.transfers) = (next, self.transfers + 1);
            }
            assert!(self.aside().len() * 2 < self.nodes.len(), "{:?}", self.decisions);
        }
    }

    fn exchange(&mut self) {
        let size = self.nodes.len();
        for (from, to) in (0..size * size).map(|it| (it / size, it % size)) {
            let asks = |from: usize, to: usize| {
                self.decisions[from].exchanges_reports && self.unreachable != Some(to as u64 + 1)
            };
            if from != to && (asks(from, to) || asks(to, from)) {
                let misses_receiver = self.unreachable == Some(to as u64 + 1);
                let report = HealthReport { misses_receiver, ..self.nodes[from].report(self.now) };
                self.nodes[to].note_report(self.now, from as u64 + 1, report);
            }
        }
    }

    fn with(&self, holds: impl Fn(&Standing) -> bool) -> Vec<NodeId> {
        (1..).zip(&self.decisions).filter(|(_, it)| holds(&it.standing)).map(|it| it.0).collect()
    }

    fn aside(&self) -> Vec<NodeId> {
        self.with(|it| matches!(it, Standing::Aside(_)))
    }

    fn overloaded(&self) -> Vec<NodeId> {
        self.with(|it| matches!(it, Standing::Overloaded(_)))
    }
}

fn slow_disks(nodes: &[NodeId]) -> impl Fn(&Cluster, NodeId) -> Vec<Symptom> {
    move |_, node| sync(if nodes.contains(&node) { 800 } else { 5 })
}

#[test]
fn idle_cluster_neither_probes_nor_exchanges_reports() {
    let mut cluster = Cluster::new(3);
    cluster.run(30, |_, _| Vec::new());
    assert!(cluster.decisions.iter().all(|it| !it.probes_disk && !it.exchanges_reports));
}

#[test]
fn slow_follower_steps_aside_and_returns_after_its_probes_have_passed() {
    let mut cluster = Cluster::new(3);
    cluster.run(7, slow_disks(&[3]));
    assert_eq!((cluster.aside(), cluster.transfers), (vec![3], 0));
    assert_eq!(Vec::from_iter(cluster.nodes[0].aside()), [3]);
    cluster.run(600, slow_disks(&[3]));
    assert!(cluster.decisions[2].postpones_election && !cluster.decisions[0].probes_disk);
    cluster.run(4, slow_disks(&[]));
    assert_eq!(cluster.aside(), [3]);
    cluster.run(1, slow_disks(&[]));
    assert!(cluster.aside().is_empty());
}

/// A cluster whose node 3 has just stepped aside, and whose CPU probes take these times.
fn with_cpu_probes(ms: [u64; 3]) -> Cluster {
    let cpu_probes = ms.map(|it| (Duration::from_millis(it), 0)).into();
    let mut cluster = Cluster { cpu_probes, ..Cluster::new(3) };
    cluster.run(7, slow_disks(&[3]));
    assert_eq!(cluster.aside(), [3]);
    cluster
}

#[test]
fn node_that_is_short_of_cpu_stays_aside_without_load_and_the_others_rarely_probe() {
    let mut cluster = with_cpu_probes([60, 60, 1_000]);
    cluster.run(170, slow_disks(&[]));
    assert_eq!((cluster.aside(), cluster.cpu_probes[0].1), (vec![3], 3));
    cluster.cpu_probes[2].0 = SECOND / 10;
    cluster.run(5, slow_disks(&[]));
    assert!(cluster.aside().is_empty());
}

#[test]
fn node_returns_if_the_others_have_as_little_cpu() {
    let mut cluster = with_cpu_probes([1_000, 1_000, 1_300]);
    cluster.run(10, slow_disks(&[]));
    assert!(cluster.aside().is_empty());
}

#[test]
fn occasional_slow_cpu_probe_does_not_keep_a_node_aside() {
    let mut cluster = with_cpu_probes([60; 3]);
    for ms in [100, 900, 700, 100, 900] {
        cluster.cpu_probes[2].0 = Duration::from_millis(ms);
        cluster.run(1, slow_disks(&[]));
    }
    assert!(cluster.aside().is_empty());
}

#[test]
fn node_that_is_slow_again_stays_aside_twice_as_long() {
    let mut cluster = Cluster::new(3);
    for needed in [5, 10, 20] {
        cluster.run(20, slow_disks(&[3]));
        cluster.run(needed - 1, slow_disks(&[]));
        assert_eq!(cluster.aside(), [3]);
        cluster.run(1, slow_disks(&[]));
        assert!(cluster.aside().is_empty());
    }
}

#[test]
fn slow_leader_steps_aside_and_its_followers_do_not() {
    let mut cluster = Cluster::new(5);
    cluster.run(30, |it, node| match node {
        1 => sync(800),
        2 if it.leader == 1 => vec![Symptom::Proposal(SECOND * 5)],
        _ => Vec::new(),
    });
    assert_eq!((cluster.aside(), cluster.overloaded(), cluster.transfers), (vec![1], vec![], 1));
}

#[test]
fn slow_leader_does_not_compete_with_its_successor() {
    let mut cluster = Cluster::new(3);
    cluster.run(7, slow_disks(&[1]));
    assert!(cluster.decisions[0].successor.is_some() && cluster.decisions[0].postpones_election);
}

#[test]
fn leader_that_nobody_can_dial_steps_aside() {
    let mut cluster = Cluster { unreachable: Some(1), ..Cluster::new(3) };
    let without_lease = |it: &Cluster, node| match (it.leader == 1) == (node == 1) {
        true => Vec::new(),
        false => vec![Symptom::NoLease],
    };
    cluster.run(9, without_lease);
    assert_eq!(cluster.decisions[0].standing, Standing::Aside(Symptom::Unreachable));
    cluster.run(60, without_lease);
    assert_eq!((cluster.aside(), cluster.overloaded(), cluster.transfers), (vec![1], vec![], 1));
}

#[test]
fn leader_that_is_slow_only_at_leading_passes_on_only_the_leadership() {
    let mut cluster = Cluster::new(3);
    cluster.run(60, |it, _| Vec::from_iter((it.leader == 1).then_some(Symptom::NoLease)));
    assert_eq!((cluster.aside(), cluster.overloaded(), cluster.transfers), (vec![], vec![], 1));
}

#[test]
fn nothing_moves_if_half_of_the_nodes_are_slow() {
    for (size, slow) in [(1, &[1][..]), (2, &[2]), (3, &[1, 2]), (3, &[1, 2, 3]), (4, &[3, 4])] {
        let mut cluster = Cluster::new(size);
        cluster.run(60, slow_disks(slow));
        assert_eq!((cluster.aside(), cluster.transfers), (vec![], 0));
        assert_eq!(cluster.overloaded(), slow);
        cluster.run(4, slow_disks(&[]));
        assert!(cluster.overloaded().is_empty());
    }
}

#[test]
fn neither_a_ratio_nor_a_limit_alone_moves_anything() {
    for (slowest_ms, others_ms) in [(450, 1), (600, 400)] {
        let mut cluster = Cluster::new(3);
        cluster.run(60, |_, node| sync(if node == 3 { slowest_ms } else { others_ms }));
        assert!(cluster.aside().is_empty());
    }
}

#[test]
fn long_journal_writes_of_a_busy_node_cause_only_disk_probes() {
    let mut cluster = Cluster::new(3);
    cluster.run(60, |_, node| Vec::from_iter((node == 3).then_some(Symptom::Journal(SECOND * 2))));
    assert!(cluster.aside().is_empty() && cluster.decisions.iter().all(|it| it.probes_disk));
}

#[test]
fn pauses_and_bursts_move_nothing() {
    let mut cluster = Cluster::new(3);
    for _ in 0..20 {
        cluster.run(5, slow_disks(&[1]));
        cluster.run(5, slow_disks(&[]));
        assert_eq!((cluster.aside(), cluster.overloaded(), cluster.transfers), (vec![], vec![], 0));
    }
}

#[test]
fn time_without_a_quorum_causes_no_probe_and_does_not_count_afterwards() {
    let mut cluster = Cluster::new(3);
    let without_lease = |_: &Cluster, node| Vec::from_iter((node == 3).then_some(Symptom::NoLease));
    cluster.members[..2].iter_mut().for_each(|it| it.is_up = false);
    cluster.run(60, without_lease);
    assert!(cluster.decisions.iter().all(|it| !it.probes_disk));
    cluster.members.iter_mut().for_each(|it| it.is_up = true);
    cluster.run(6, without_lease);
    assert!(cluster.aside().is_empty());
}

#[test]
fn slow_followers_may_replace_a_leader_that_hangs() {
    let mut cluster = Cluster::new(3);
    cluster.run(20, slow_disks(&[2, 3]));
    assert!(cluster.decisions[1].postpones_election);
    cluster.run(4, slow_disks(&[1, 2, 3]));
    assert!(!cluster.decisions[1].postpones_election);
}

#[test]
fn slowness_that_follows_the_moved_work_is_reported_as_overload() {
    for size in [3, 5] {
        let mut cluster = Cluster::new(size);
        let busy =
            |at| move |_: &Cluster, node| vec![Symptom::Worker(SECOND * 3 * u32::from(node == at))];
        cluster.run(7, busy(2));
        assert_eq!(cluster.aside(), [2]);
        for _ in 0..300 {
            cluster.run(1, busy(3));
            assert!(!cluster.aside().contains(&3));
        }
        assert_eq!((cluster.aside(), cluster.overloaded()), (vec![], vec![3]));
    }
}

#[test]
fn slowness_that_follows_the_leadership_moves_it_once() {
    let mut cluster = Cluster::new(3);
    cluster.run(300, |_, _| vec![Symptom::Proposal(SECOND * 4)]);
    assert_eq!((cluster.overloaded(), cluster.transfers), (vec![1, 2, 3], 1));
}

/// `Cluster::run` asserts that a majority stays.
#[test]
fn at_most_a_minority_steps_aside_whichever_nodes_become_slow_when() {
    let mut random = 1_u64;
    for size in [3, 4, 5, 7] {
        let (mut cluster, mut most) = (Cluster::new(size), 0);
        for _ in 0..300 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let slow = Vec::from_iter((1..=7).filter(|node| random >> (30 + 2 * node) & 3 == 0));
            cluster.run((random >> 60) as u32 + 1, slow_disks(&slow));
            most = most.max(cluster.aside().len());
        }
        assert_eq!(most, (size - 1) / 2);
    }
}
