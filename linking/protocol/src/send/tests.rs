//! Runs each rule of the send engine against each protocol.

mod crowds;
mod world;

use std::time::Duration;

use proptest::prelude::*;

use super::Protocol;
use world::{Message, PROTOCOLS, Says, World};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Runs `check` for each protocol, on a backlog of `each` messages from each of `publishers`.
fn with_backlog(
    (publishers, each): (u64, u64),
    remote: fn(Message) -> Says,
    check: impl Fn(&mut World),
) {
    for protocol in PROTOCOLS {
        let mut world = World::new(protocol, remote);
        (0..publishers * each).for_each(|number| world.publish(number % publishers, 0));
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&mut world)));
        assert!(checked.is_ok(), "with {protocol:?} and {publishers} publishers");
    }
}

#[test]
fn remote_that_accepts_nothing_for_hours_costs_no_message_and_few_requests() {
    type Remote = fn(Message) -> Says;
    let remotes: [(Remote, u32, usize); 3] =
        [(|_| Says::Never, 24, 700), (|_| Says::Later, 1, 9_000), (|_| Says::Busy, 1, 9_000)];
    for (remote, hours, requests_max) in remotes {
        for backlog in [(1, 1_000), (1_000, 1)] {
            with_backlog(backlog, remote, |world| {
                world.run(hours * HOUR);
                assert!(world.requests.len() < requests_max, "{}", world.requests.len());
                assert!(world.engine.trouble().is_some() && world.queued() == 1_000);
                world.remote = Box::new(|_| Says::Yes);
                world.engine.retry_now(world.now);
                world.wake();
                world.run(20 * SECOND);
                assert!(world.arrived.len() == 1_000 && world.is_in_order());
                assert_eq!((world.engine.trouble(), world.engine.stuck().count()), (None, 0));
            });
        }
    }
}

#[test]
fn outage_is_noticed_by_a_link_that_sends_only_a_stuck_message() {
    with_backlog(
        (1, 1),
        |it| if it.seq == 0 { Says::Later } else { Says::Yes },
        |world| {
            world.run(20 * SECOND);
            world.publish(1, 0);
            world.run(20 * SECOND);
            assert_eq!((world.arrived.len(), world.engine.trouble()), (1, None));
            world.remote = Box::new(|_| Says::Never);
            world.run(6 * SECOND);
            assert!(world.engine.trouble().is_some());
        },
    );
}

#[test]
fn repair_after_a_short_refusal_is_noticed_within_seconds() {
    with_backlog(
        (20, 20),
        |_| Says::Never,
        |world| {
            world.run(20 * SECOND);
            world.remote = Box::new(|_| Says::Yes);
            world.run(10 * SECOND);
            assert!(world.arrived.len() == 400 && world.is_in_order());
        },
    );
}

#[test]
fn outage_between_refusals_and_the_repair_keeps_the_order() {
    for outage in [Says::Later, Says::Busy] {
        with_backlog(
            (4, 100),
            |_| Says::Never,
            |world| {
                world.run(8 * SECOND);
                world.remote = Box::new(move |_| outage);
                world.run(60 * SECOND);
                world.remote = Box::new(|_| Says::Yes);
                world.run(120 * SECOND);
                assert!(world.arrived.len() == 400 && world.is_in_order());
            },
        );
    }
}

#[test]
fn expiry_of_the_oldest_refused_message_keeps_the_order() {
    with_backlog(
        (1, 100),
        |_| Says::Never,
        |world| {
            world.run(20 * SECOND);
            world.settle();
            (world.expired_below, world.remote) = (3, Box::new(|_| Says::Yes));
            world.run(20 * SECOND);
            assert!(world.arrived.len() == 97 && world.is_in_order());
        },
    );
}

#[test]
fn refused_message_is_given_up_only_after_another_has_succeeded() {
    with_backlog(
        (1, 1),
        |it| if it.seq == 0 { Says::Never } else { Says::Yes },
        |world| {
            world.run(HOUR);
            assert_eq!((world.queued(), world.engine.stuck().count()), (1, 1));
            world.publish(0, 0);
            world.run(SECOND);
            assert_eq!(
                (&world.given_up[..], world.arrived.len(), world.queued()),
                (&[0][..], 1, 0)
            );
        },
    );
}

#[test]
fn long_run_of_refused_messages_does_not_block_its_publisher() {
    with_backlog(
        (1, 310),
        |it| if it.seq < 300 { Says::Never } else { Says::Yes },
        |world| {
            for _ in 0..60 {
                world.run(SECOND);
                world.publish(0, 0);
            }
            world.run(SECOND);
            assert_eq!((world.given_up.len(), world.arrived.len()), (300, 70));
        },
    );
}

#[test]
fn good_messages_between_long_runs_of_refused_ones_arrive_promptly() {
    // The good ones have a topic of their own, or else the first is the newest when it is published.
    for (good_topic, run, pause) in [(1, 50, 0), (1, 500, 0), (0, 50, 10), (0, 500, 10)] {
        let is_good = move |seq| seq % (run + 1) == run;
        for protocol in PROTOCOLS {
            let says = move |it: Message| if is_good(it.seq) { Says::Yes } else { Says::Never };
            let mut world = World::new(protocol, says);
            for seq in 0..10 * (run + 1) {
                world.publish(0, if is_good(seq) { good_topic } else { 0 });
                world.run(if seq == run { pause * SECOND } else { SECOND / 20 });
            }
            world.run(30 * SECOND);
            assert!(
                world.arrived.len() == 10 && world.is_in_order(),
                "{protocol:?} {run}: {:?}",
                world.arrived
            );
        }
    }
}

#[test]
fn good_message_inside_a_refused_backlog_of_one_topic_is_found_after_a_recent_success() {
    let remote = |it: Message| if it.seq.is_multiple_of(101) { Says::Yes } else { Says::Never };
    with_backlog((1, 530), remote, |world| {
        world.run(30 * SECOND);
        assert!(world.arrived.len() == 6 && world.is_in_order(), "{:?}", world.arrived);
    });
}

#[test]
fn new_topic_is_tried_at_once_after_an_hour_of_refusals() {
    let remote = |it: Message| if it.topic == 1 { Says::Yes } else { Says::Never };
    with_backlog((1, 100), remote, |world| {
        world.run(HOUR);
        world.publish(0, 1);
        world.publish(0, 0);
        world.run(SECOND);
        assert_eq!(world.arrived.len(), 1);
    });
}

// Kafka refuses records that are too old. New ones must not grow too old behind them.
#[test]
fn refused_backlog_is_given_up_faster_than_new_messages_arrive() {
    with_backlog(
        (1, 1_000),
        |it| if it.seq < 1_000 { Says::Never } else { Says::Yes },
        |world| {
            world.run(30 * SECOND);
            for _ in 0..600 {
                world.run(SECOND / 20);
                world.publish(0, 0);
            }
            world.run(2 * SECOND);
            assert_eq!((world.given_up.len(), world.arrived.len()), (1_000, 600));
        },
    );
}

#[test]
fn failing_publishers_hold_back_only_their_own_messages() {
    for says in [Says::Later, Says::Never] {
        for protocol in PROTOCOLS {
            let mut world =
                World::new(protocol, move |it| if it.publisher < 12 { says } else { Says::Yes });
            (0..400).for_each(|number| world.publish(number % 80, 0));
            world.run(60 * SECOND);
            assert!(world.arrived.len() == 340 && world.is_in_order(), "{protocol:?} {says:?}");
            world.publish(79, 0);
            world.run(SECOND / 10);
            assert_eq!(world.arrived.len(), 341, "{protocol:?} {says:?}");
            assert!(says == Says::Never || world.given_up.is_empty());
        }
    }
}

#[test]
fn failing_topic_does_not_hold_back_its_publishers_other_topics() {
    for protocol in PROTOCOLS.into_iter().filter(|it| *it != Protocol::Http { batch_max: 50 }) {
        let mut world =
            World::new(protocol, |it| if it.topic == 0 { Says::Later } else { Says::Yes });
        (0..300).for_each(|number| world.publish(0, number % 3));
        world.run(15 * SECOND);
        assert_eq!((world.arrived.len(), world.queued()), (200, 100), "{protocol:?}");
        world.remote = Box::new(|_| Says::Yes);
        world.run(10 * SECOND);
        assert!(world.arrived.len() == 300 && world.is_in_order(), "{protocol:?}");
    }
}

#[test]
fn short_outage_keeps_an_mqtt_publishers_order_across_topics() {
    let mut world = World::new(Protocol::Mqtt, |_| Says::Later);
    (0..300).for_each(|number| world.publish(0, number % 7));
    world.run(3 * SECOND);
    world.remote = Box::new(|_| Says::Yes);
    world.run(10 * SECOND);
    assert!(world.arrived.len() == 300 && world.arrived.is_sorted());
}

#[test]
fn busy_receiver_gets_full_batches() {
    for protocol in [Protocol::Http { batch_max: 50 }, Protocol::Kafka { batch_max: 50 }] {
        let mut world = World::new(protocol, |_| Says::Busy);
        (0..1_000).for_each(|number| world.publish(number % 10, 0));
        world.run(600 * SECOND);
        world.remote = Box::new(|_| Says::Yes);
        world.run(10 * SECOND);
        assert!(world.queued() == 0 && world.requests.iter().all(|it| *it == 50), "{protocol:?}");
    }
}

#[test]
fn operator_discards_stuck_messages_up_to_a_count_or_a_position() {
    with_backlog(
        (1, 5),
        |it| if it.seq < 9 { Says::Later } else { Says::Yes },
        |world| {
            let steps = [(u64::MAX, 1, vec![0]), (2, 9, vec![1, 2]), (u64::MAX, 9, vec![3, 4])];
            for (through, limit, discarded) in steps {
                world.run(20 * SECOND + SECOND / 3);
                let stuck: Vec<_> = world.engine.stuck().collect();
                assert_eq!((stuck.len(), stuck[0].first, stuck[0].last), (1, discarded[0], 4));
                let which = crate::send::Discard { through, limit };
                assert_eq!(world.engine.discard(world.now, stuck[0].id, which), discarded);
                discarded.iter().for_each(|seq| _ = world.queue.remove(*seq));
                world
                    .engine
                    .forget(world.now, world.queued(), |seq| world.queue.get(seq).is_some());
                world.wake();
            }
            assert_eq!((world.engine.stuck().count(), world.engine.trouble()), (0, None));
        },
    );
}

#[test]
fn wait_ends_when_overflow_has_taken_its_messages() {
    with_backlog(
        (1, 5),
        |it| if it.seq < 5 { Says::Later } else { Says::Yes },
        |world| {
            world.run(20 * SECOND + SECOND / 3);
            (0..5).for_each(|seq| _ = world.queue.remove(seq));
            world.publish(0, 0);
            world.engine.forget(world.now, world.queued(), |seq| world.queue.get(seq).is_some());
            world.run(6 * SECOND);
            assert_eq!((world.arrived.len(), world.engine.stuck().count()), (1, 0));
        },
    );
}

/// A remote's mood: what it says to the publishers whose bits are set. Message 13 is always refused.
fn mood() -> impl Strategy<Value = (Says, u8)> {
    let says = prop::sample::select(vec![Says::Yes, Says::Later, Says::Busy, Says::Nothing]);
    (says, prop_oneof![Just(u8::MAX), any::<u8>()])
}

proptest! {
    // Publishers and topics that have no wait yet are held, and block the line for the probes of others.
    #[test]
    fn repair_while_nothing_is_in_flight_keeps_the_order(
        protocol in prop::sample::select(PROTOCOLS.to_vec()),
        messages in prop::collection::vec((0..6u64, 0..3u64, 0..60u64), 1..400),
        expired_below in prop_oneof![Just(0), 0..40u64],
    ) {
        let mut world = World::new(protocol, |_| Says::Never);
        for (publisher, topic, ms) in &messages {
            world.publish(*publisher, *topic);
            world.run(Duration::from_millis(*ms));
        }
        world.settle();
        (world.expired_below, world.remote) = (expired_below, Box::new(|_| Says::Yes));
        world.run(60 * SECOND);
        prop_assert_eq!(world.arrived.len(), messages.len().saturating_sub(expired_below as usize));
        prop_assert!(world.is_in_order());
    }

    #[test]
    fn any_mix_of_failures_loses_only_the_refused_message_and_repeats_none(
        protocol in prop::sample::select(PROTOCOLS.to_vec()),
        steps in prop::collection::vec((mood(), prop::collection::vec((0..8u64, 0..3u64), 0..40), 0..8_000u64), 1..12),
    ) {
        let (mut world, mut published) = (World::new(protocol, |_| Says::Yes), 0);
        let healed = ((Says::Yes, 0), vec![(0, 0); 20], 60_000);
        for ((says, publishers), messages, ms) in steps.into_iter().chain([healed]) {
            world.remote = Box::new(move |it| match it.seq {
                _ if publishers >> it.publisher & 1 == 1 && says != Says::Yes => says,
                13 => Says::Never,
                _ => Says::Yes,
            });
            published += messages.len();
            messages.into_iter().for_each(|(publisher, topic)| world.publish(publisher, topic));
            world.run(Duration::from_millis(ms));
        }
        world.publish(1, 0);
        world.run(SECOND);
        prop_assert_eq!((&world.given_up[..], world.queued(), world.arrived.len()), (&[13][..], 0, published));
        // A message in flight behind a failed one can overtake it, which only MQTT allows.
        prop_assert!(protocol == Protocol::Mqtt || world.is_in_order());
    }
}
