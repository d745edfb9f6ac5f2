//! Many publishers whose messages fail, beside healthy ones.

use proptest::prelude::*;

use super::world::{PROTOCOLS, Says, World};
use super::{HOUR, SECOND};
use crate::send::Protocol;

/// The publishers from this number on are healthy.
const HEALTHY: u64 = 1_000_000;
const FAILURES: [Says; 3] = [Says::Later, Says::Unknown, Says::Never];

fn world(protocol: Protocol, says: Says) -> World {
    World::new(protocol, move |it| if it.publisher < HEALTHY { says } else { Says::Yes })
}

// A new engine with a backlog is what a restart or an edit of the link leaves.
#[test]
fn healthy_publisher_passes_a_crowd_of_failing_ones_at_any_time() {
    for protocol in PROTOCOLS {
        for says in FAILURES {
            for quiet in [SECOND / 2, HOUR] {
                let mut world = world(protocol, says);
                (0..1_000).for_each(|publisher| world.publish(publisher, 0));
                world.run(quiet);
                world.publish(HEALTHY, 0);
                // A failing batch must first be halved down to one message, with a pause each time.
                let is_halving = protocol == Protocol::Http { batch_max: 50 } && quiet < HOUR;
                world.run(if is_halving { 30 * SECOND } else { 5 * SECOND });
                assert_eq!(world.arrived.len(), 1, "{protocol:?} {says:?} {quiet:?}");
            }
        }
    }
}

#[test]
fn crowd_between_healthy_messages_costs_few_requests_for_each_publisher() {
    for run in [10, 500] {
        let mut world = world(Protocol::Http { batch_max: 1 }, Says::Unknown);
        for publisher in 1..=2_000 {
            world.publish(publisher, 0);
            if publisher % run == 0 {
                world.publish(HEALTHY + publisher, 0);
            }
        }
        for _ in 0..60 {
            world.publish(HEALTHY, 0);
            world.run(SECOND);
        }
        assert_eq!(world.arrived.len() as u64, 60 + 2_000 / run, "{run}");
        assert!(world.requests.len() < 12_000, "{run}: {}", world.requests.len());
    }
}

#[test]
fn remote_that_refuses_a_busy_crowd_gets_few_requests_and_costs_no_message() {
    for protocol in PROTOCOLS {
        for says in [Says::Unknown, Says::Never] {
            let mut world = world(protocol, says);
            for number in 0..4_000 {
                world.publish(number % 500, 0);
                world.run(if number < 2_000 { SECOND / 1_000 } else { 10 * SECOND });
            }
            let requests = world.requests.len();
            let is_lasting = says == Says::Never || matches!(protocol, Protocol::Http { .. });
            assert!(!is_lasting || requests < 1_500, "{protocol:?} {says:?}: {requests}");
            assert_eq!(world.queued(), 4_000);
            world.settle();
            world.remote = Box::new(|_| Says::Yes);
            world.run(HOUR);
            assert!(world.arrived.len() == 4_000 && world.is_in_order(), "{protocol:?} {says:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn crowds_of_failing_publishers_neither_stop_healthy_ones_nor_change_the_order(
        protocol in prop::sample::select(PROTOCOLS.to_vec()),
        says in prop::sample::select(FAILURES.to_vec()),
        bursts in prop::collection::vec((0..150u64, 0..20u64, 0..3u64, 0..3_000u32), 1..5),
    ) {
        let (mut world, mut failing, mut healthy) = (world(protocol, says), 0, 0);
        for (crowd, others, topic, ms) in bursts {
            // Half of each crowd has written before.
            let first = failing / 2;
            (first..first + crowd).for_each(|publisher| world.publish(publisher, topic));
            (0..others).for_each(|publisher| world.publish(HEALTHY + publisher, topic));
            (failing, healthy) = (failing + crowd, healthy + others);
            world.run(ms * SECOND / 1_000);
        }
        for _ in 0..30 {
            world.publish(HEALTHY, 0);
            world.run(SECOND);
        }
        world.run(30 * SECOND);
        prop_assert_eq!(world.arrived.len() as u64, healthy + 30);
        prop_assert!(says == Says::Never || world.given_up.is_empty());
        world.settle();
        world.remote = Box::new(|_| Says::Yes);
        world.run(120 * SECOND);
        prop_assert_eq!((world.queued(), world.engine.stuck().count()), (0, 0));
        prop_assert!(world.is_in_order());
    }
}
