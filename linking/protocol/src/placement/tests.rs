use super::*;

const PERIOD: Duration = Duration::from_millis(500);
const MINUTE: Duration = Duration::from_secs(60);

/// Test fixture: a leader whose decisions are recorded immediately.
struct Rig {
    placement: Placement,
    view: View,
    now: Instant,
    revision: u64,
}

impl Rig {
    /// Starts with the ready nodes `1..=nodes`, and places the links.
    fn new(balance: bool, nodes: u64, links: usize) -> Self {
        let view = View {
            members: (1..=nodes).map(|node| (node, Health::Ready)).collect(),
            links: (0..links).map(|number| format!("link{number}")).collect(),
            ..View::default()
        };
        let now = Instant::now();
        let mut rig = Self { placement: Placement::new(balance, now), view, now, revision: 0 };
        rig.run(PERIOD);
        rig
    }

    /// Advances the time, and returns the links whose record changed.
    fn run(&mut self, time: Duration) -> Vec<String> {
        let (end, mut changed) = (self.now + time, Vec::new());
        while self.now < end {
            self.now += PERIOD;
            self.revision += 1;
            for (link, node) in self.placement.decide(self.now, &self.view) {
                let revision = self.revision;
                match node {
                    Some(node) => self.view.owners.insert(link.clone(), Owner { node, revision }),
                    None => self.view.owners.remove(&link),
                };
                changed.push(link);
            }
        }
        changed.sort();
        changed
    }

    fn set(&mut self, node: u64, health: Health) {
        self.view.members.insert(node, health);
    }

    fn links_of(&self, node: u64) -> Vec<String> {
        self.view.owned().filter(|(_, it)| it.node == node).map(|(link, _)| link.clone()).collect()
    }

    fn counts(&self) -> Vec<usize> {
        self.view.members.keys().map(|node| self.links_of(*node).len()).collect()
    }
}

#[test]
fn new_links_are_spread_evenly_and_then_stay() {
    let mut rig = Rig::new(true, 3, 7);
    assert_eq!(rig.counts(), [3, 2, 2]);
    assert!(rig.run(MINUTE).is_empty());
}

#[test]
fn new_leader_moves_no_link() {
    let mut rig = Rig::new(true, 3, 7);
    rig.placement = Placement::new(true, rig.now);
    assert!(rig.run(MINUTE).is_empty());
}

#[test]
fn links_of_a_leaving_expired_or_removed_node_move_immediately() {
    for health in [Some(Health::Leaving), Some(Health::WithoutLease), None] {
        let mut rig = Rig::new(true, 3, 6);
        let own = rig.links_of(3);
        rig.view.members.remove(&3);
        rig.view.members.extend(health.map(|health| (3, health)));
        assert_eq!(rig.run(PERIOD), own);
        assert_eq!(rig.counts()[..2], [3, 3]);
    }
}

#[test]
fn unreachable_node_loses_its_links_only_after_a_continuous_timeout() {
    let mut rig = Rig::new(true, 3, 6);
    for health in [Health::Unreachable, Health::Ready, Health::Unreachable] {
        rig.set(1, health);
        assert!(rig.run(UNREACHABLE_MAX).is_empty());
    }
    rig.run(PERIOD);
    assert_eq!(rig.counts(), [0, 3, 3]);
}

#[test]
fn leaving_nodes_own_the_links_while_no_node_is_ready() {
    let mut rig = Rig::new(true, 2, 4);
    rig.set(1, Health::Leaving);
    rig.set(2, Health::Leaving);
    assert!(rig.run(MINUTE).is_empty());
    rig.set(1, Health::WithoutLease);
    rig.run(PERIOD);
    assert_eq!(rig.counts(), [0, 4]);
}

#[test]
fn joined_node_takes_links_one_at_a_time_once_the_cluster_is_stable() {
    let mut rig = Rig::new(true, 2, 9);
    rig.set(3, Health::Ready);
    assert!(rig.run(STABLE_AFTER).is_empty());
    assert_eq!(rig.run(MOVE_PAUSE).len(), 1);
    assert_eq!(rig.run(MINUTE).len(), 2);
    assert_eq!(rig.counts(), [3, 3, 3]);
}

#[test]
fn without_balance_only_a_failure_moves_links() {
    let mut rig = Rig::new(false, 1, 4);
    rig.set(2, Health::Ready);
    assert!(rig.run(MINUTE).is_empty());
    rig.set(1, Health::WithoutLease);
    assert_eq!(rig.run(PERIOD).len(), 4);
}

#[test]
fn rolling_restart_moves_only_links_of_the_restarted_node() {
    for (nodes, links) in (2..=5).flat_map(|nodes| (1..=12).map(move |links| (nodes, links))) {
        let mut rig = Rig::new(true, nodes, links);
        for node in 1..=nodes {
            let (own, mut moved) = (rig.links_of(node), Vec::new());
            for health in [Health::Leaving, Health::Unreachable, Health::Ready] {
                rig.set(node, health);
                moved.extend(rig.run(MINUTE));
            }
            assert!(moved.iter().all(|link| own.contains(link)), "{nodes} nodes, {links} links");
            let counts = rig.counts();
            assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
        }
    }
}

#[test]
fn record_of_a_deleted_link_is_removed_after_a_delay() {
    let mut rig = Rig::new(false, 2, 2);
    rig.view.links.remove("link0");
    assert!(rig.run(STABLE_AFTER).is_empty());
    assert_eq!(rig.run(PERIOD), ["link0"]);
    assert_eq!(rig.view.owners.len(), 1);
}

#[test]
fn orphan_prefers_a_node_that_fails_only_for_other_links() {
    let mut rig = Rig::new(true, 3, 3);
    rig.view.avoided = [("link2".into(), [1].into()), ("link0".into(), [2].into())].into();
    rig.view.members.remove(&3);
    assert_eq!(rig.run(PERIOD), ["link2"]);
    assert_eq!(rig.view.owners["link2"].node, 2);
}

#[test]
fn links_that_must_stay_do_not_stop_the_balancing_of_others() {
    let mut rig = Rig::new(true, 2, 9);
    let on_first = rig.view.owners.iter().filter(|(_, it)| it.node == 1);
    rig.view.avoided = on_first.map(|(link, _)| (link.clone(), [4].into())).collect();
    [3, 4].into_iter().for_each(|node| rig.set(node, Health::Ready));
    rig.run(MINUTE * 10);
    let counts = rig.view.counts(Health::Ready);
    assert_eq!(Vec::from_iter(counts.into_values()), [5, 2, 2, 0]);
}
