use super::*;
use crate::placement::{Owner, Placement};

const ALL: [u64; 3] = [1, 2, 3];

/// Three nodes with links to one remote. Decisions are recorded, and tests answered, immediately.
struct Rig {
    placement: Placement,
    leader: Paths,
    follower: Paths,
    view: View,
    now: Instant,
    /// What the owners report instead of their path's state.
    contact: Option<Contact>,
    tests: usize,
}

impl Rig {
    fn new(links: usize) -> Self {
        let view = View {
            members: ALL.map(|node| (node, Health::Ready)).into(),
            links: (0..links).map(|number| format!("link{number}")).collect(),
            ..View::default()
        };
        let (now, (leader, follower)) = (Instant::now(), Default::default());
        let placement = Placement::new(true, now);
        let mut rig = Self { placement, leader, follower, view, now, contact: None, tests: 0 };
        rig.run(60, &ALL);
        rig
    }

    /// Plays `seconds` in which only some nodes reach the remote. Returns the second and target of each move.
    fn run(&mut self, seconds: u64, reaching: &[u64]) -> Vec<(u64, u64)> {
        let mut moves = Vec::new();
        for second in 0..seconds {
            for (link, node) in self.step(reaching) {
                let node = node.unwrap();
                self.view.owners.insert(link, Owner { node, revision: second });
                moves.push((second, node));
            }
        }
        moves
    }

    fn step(&mut self, reaching: &[u64]) -> Vec<Assignment> {
        self.now += Duration::from_secs(1);
        let of = |node| if reaching.contains(&node) { Contact::Online } else { Contact::Missing };
        let owned = self.view.owned();
        let contacts = owned.map(|(link, it)| (link.clone(), self.contact.unwrap_or(of(it.node))));
        let contacts = contacts.collect();
        self.leader.observe(self.now, &self.view, &contacts);
        self.follower.observe(self.now, &self.view, &contacts);
        self.view.avoided = self.leader.avoided();
        let Some((link, nodes)) = self.leader.next_test(self.now, &self.view) else {
            return self.placement.decide(self.now, &self.view);
        };
        self.tests += 1;
        let answers = nodes.into_iter().map(|node| (node, reaching.contains(&node))).collect();
        Vec::from_iter(self.leader.tested(self.now, &self.view, &link, &answers))
    }
}

#[test]
fn link_moves_to_a_node_that_has_reached_the_remote_twice() {
    assert_eq!(Rig::new(1).run(3_600, &[3]), [(25, 3)]);
}

#[test]
fn outage_of_the_remote_moves_nothing_and_is_tested_rarely() {
    let mut rig = Rig::new(1);
    assert_eq!(rig.run(3_600, &[]), []);
    assert_eq!(rig.tests, 10);
}

#[test]
fn remote_that_returns_for_the_other_nodes_first_moves_nothing() {
    let mut rig = Rig::new(1);
    for (seconds, reaching) in [(14, &[][..]), (10, &[2, 3]), (3_600, &ALL)] {
        assert_eq!(rig.run(seconds, reaching), []);
    }
    assert_eq!(rig.tests, 1);
}

#[test]
fn owner_that_passes_the_test_keeps_its_failing_link() {
    let mut rig = Rig::new(1);
    rig.contact = Some(Contact::Missing);
    assert_eq!(rig.run(3_600, &ALL), []);
}

#[test]
fn refusal_by_the_remote_is_not_tested() {
    use ReasonWord::{ConnectTimeout, LoginRefused, QuotaExceeded, TlsUntrusted};
    let refusals = [LoginRefused, QuotaExceeded, TlsUntrusted].map(Reason::new);
    for reason in refusals.into_iter().chain([Reason::with_detail(ConnectTimeout, NO_CONNACK)]) {
        let mut rig = Rig::new(1);
        rig.contact = Some(Contact::of_failure(&reason));
        assert_eq!((rig.run(600, &[2, 3]), rig.tests), (vec![], 0), "{reason}");
    }
    assert_eq!(Contact::of_failure(&ConnectTimeout.into()), Contact::Missing);
}

#[test]
fn avoided_node_gets_no_link_until_it_reaches_the_remote_even_under_a_new_leader() {
    let mut rig = Rig::new(6);
    assert_eq!(rig.run(3_600, &[2, 3]), [(25, 2), (26, 3)]);
    std::mem::swap(&mut rig.leader, &mut rig.follower);
    assert_eq!(rig.run(3_600, &[2, 3]), []);
    let targets = rig.run(700, &ALL).into_iter().map(|it| it.1);
    assert_eq!(Vec::from_iter(targets), [1, 1]);
}

#[test]
fn link_of_a_failed_node_goes_to_an_avoided_one_only_as_the_last_resort() {
    let mut rig = Rig::new(1);
    rig.run(60, &[2, 3]);
    for (failed, next) in [(2, 3), (3, 1)] {
        rig.view.members.insert(failed, Health::WithoutLease);
        assert_eq!(rig.run(60, &[2, 3]), [(0, next)]);
    }
}

#[test]
fn node_that_is_drained_during_an_outage_of_the_remote_is_not_avoided() {
    let mut rig = Rig::new(1);
    rig.run(60, &[]);
    rig.view.members.insert(1, Health::Leaving);
    assert_eq!(rig.run(60, &[]), [(0, 2)]);
    assert!(rig.leader.avoided().is_empty());
}
