use super::*;
use crate::placement::tests::home;

const DELAY: Duration = Duration::from_secs(10);

struct Rig {
    now: Instant,
    balancer: Balancer,
    stored: Balancing,
    layout: Layout,
}

impl Rig {
    /// Node 1 serves its first home and three others, with 100 sessions each. The other nodes have
    /// just joined.
    fn new(available: &[bool]) -> Self {
        let status = |(node, &is_available)| NodeStatus {
            node,
            incarnation: 1,
            availability: if is_available { Availability::Ready } else { Availability::Down },
            anchor: Some(node),
        };
        let nodes = (1..).zip(available).map(status).collect();
        let homes = [home(1, &[1]), home(101, &[1]), home(102, &[1, 2]), home(103, &[1])];
        let layout = Layout { nodes, homes: homes.map(|it| (it, 100)).into(), is_automatic: true };
        let now = Instant::now();
        Self { now, balancer: Balancer::new(now, DELAY), stored: Balancing::default(), layout }
    }

    /// Ticks for up to 100 s. Returns the seconds until a move is requested, and the home.
    fn next_move(&mut self) -> Option<(u64, NodeId)> {
        let start = self.now;
        while self.now - start < DELAY * 10 {
            match self.balancer.tick(self.now, &self.stored, &self.layout) {
                BalanceStep::Store(next) => self.stored = next,
                BalanceStep::Request(moves) => match moves[..] {
                    [] => self.now += Duration::from_secs(1),
                    [one] => return Some(((self.now - start).as_secs(), one.home)),
                    _ => panic!("node 1 takes part in several moves: {moves:?}"),
                },
            }
        }
        None
    }

    fn serve(&mut self, id: NodeId, node: NodeId) {
        let (home, _) = self.layout.homes.iter_mut().find(|it| it.0.id == id).unwrap();
        (home.server, home.epoch) = (node, home.epoch + 1);
    }

    fn change_leader(&mut self) {
        self.balancer = Balancer::new(self.now, DELAY);
    }
}

#[test]
fn homes_move_in_turn_after_the_delay_and_preferably_to_their_mirror() {
    let mut rig = Rig::new(&[true, true]);
    assert_eq!(rig.next_move(), Some((10, 102)));
    rig.serve(102, 2);
    assert_eq!(rig.next_move(), Some((0, 103)));
    rig.serve(103, 2);
    assert_eq!(rig.next_move(), None);
    assert_eq!(rig.layout.plan(), [], "a rebalance of an even cluster moves nothing");
}

#[test]
fn balancer_waits_longer_while_a_member_is_unavailable_and_gives_it_nothing() {
    assert_eq!(Rig::new(&[true, true, false]).next_move(), Some((25, 102)));
    assert_eq!(Rig::new(&[true, false]).next_move(), None);
}

#[test]
fn plan_waits_for_failovers_drains_and_adoptions() {
    for (availability, copies) in [
        (Availability::Down, &[3, 1][..]),
        (Availability::Leaving, &[3]),
        (Availability::Down, &[3]),
    ] {
        let mut rig = Rig::new(&[true; 3]);
        rig.layout.nodes[2].availability = availability;
        rig.layout.homes.push((home(3, copies), 100));
        assert_eq!(rig.next_move(), None, "{availability:?}");
        rig.serve(3, 1);
        assert_eq!(rig.next_move(), Some((0, 102)));
    }
}

#[test]
fn home_with_clean_sessions_is_never_moved() {
    let mut rig = Rig::new(&[true, true]);
    rig.layout.nodes[0].anchor = Some(102);
    assert_eq!(rig.next_move(), Some((10, 103)));
}

#[test]
fn restart_starts_balancing_but_new_sessions_and_a_new_leader_do_not() {
    let mut rig = Rig::new(&[true, true]);
    let empty = Layout { homes: Vec::new(), ..rig.layout.clone() };
    let BalanceStep::Store(formed) = rig.balancer.tick(rig.now, &rig.stored, &empty) else {
        panic!("the members are not stored");
    };
    rig.stored = formed;
    assert_eq!(rig.next_move(), None);
    rig.change_leader();
    assert_eq!(rig.next_move(), None);
    rig.layout.nodes[1].incarnation += 1;
    assert_eq!(rig.next_move(), Some((10, 102)));
}

#[test]
fn member_that_lost_its_homes_while_it_still_answered_gets_its_share_again() {
    let mut rig = Rig::new(&[true, true]);
    let ended = Balancing { moves: Vec::new(), ..Balancing::planned(&rig.layout) };
    rig.stored = ended.after_loss(2).unwrap();
    assert_eq!(rig.next_move(), Some((10, 102)));
}

#[test]
fn new_leader_finishes_the_plan_and_does_not_extend_it() {
    let mut rig = Rig::new(&[true, true]);
    rig.next_move();
    rig.serve(102, 2);
    rig.layout.homes[0].1 = 10_000;
    rig.change_leader();
    assert_eq!(rig.next_move(), Some((0, 103)));
    rig.serve(103, 2);
    assert_eq!(rig.next_move(), None);
}

#[test]
fn move_is_dropped_if_it_takes_too_long_or_its_home_ends() {
    let mut rig = Rig::new(&[true, true]);
    rig.next_move();
    rig.now += MOVE_TIMEOUT;
    assert_eq!(rig.next_move(), Some((0, 103)));
    rig.layout.homes.pop();
    assert_eq!(rig.next_move(), None);
}

#[test]
fn plan_of_an_operator_runs_although_automatic_balancing_is_off() {
    let mut rig = Rig::new(&[true, true]);
    rig.layout.is_automatic = false;
    assert_eq!(rig.next_move(), None);
    rig.stored = Balancing::planned(&rig.layout);
    assert_eq!(rig.next_move(), Some((0, 102)));
}
