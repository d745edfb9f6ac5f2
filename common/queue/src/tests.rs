use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{Queue, Queued, Tier, Usage, lane_of};

/// A test message of ten bytes, with its lane and its tier (memory or disk).
#[derive(Debug, Clone, Copy, PartialEq)]
struct Message(u64, Tier);

impl Queued for Message {
    fn size(&self) -> usize {
        10
    }
    fn lane(&self) -> u64 {
        self.0
    }
    fn tier(&self) -> Tier {
        self.1
    }
}

fn filled(count: u64) -> Queue<Message> {
    let mut queue = Queue::new(1);
    for sequence in 0..count {
        queue.push(sequence, Message(0, Tier::Memory));
    }
    queue
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// Compares the queue with a `BTreeMap` from sequence number to (message, whether it was sent).
    #[test]
    fn queue_matches_a_btree_model_under_random_operations(
        steps in prop::collection::vec((0_u8..7, 0_u64..5_000), 1..200),
        burst in 1_usize..100,
    ) {
        let (mut queue, mut tree, mut next, mut connections) = (Queue::new(2), BTreeMap::new(), 0, 2);
        for (step, number) in steps {
            match step {
                0..3 => for _ in 0..burst {
                    let message = Message(next / 3, if step == 0 { Tier::Disk } else { Tier::Memory });
                    queue.push(next, message);
                    tree.insert(next, (message, false));
                    next += 1;
                },
                3..5 => for _ in 0..burst {
                    let Some((&held, _)) = tree.range(number % (next + 1)..).next() else { break };
                    prop_assert_eq!(queue.remove(held), tree.remove(&held).map(|it| it.0));
                },
                5 => {
                    let connection = number % connections;
                    let unsent = tree.iter_mut().filter(|(_, it)| !it.1 && it.0.0 % connections == connection);
                    for (sequence, (_, is_sent)) in unsent.take(burst) {
                        prop_assert_eq!(queue.next_unsent(connection as usize), Some(*sequence));
                        queue.mark_sent(connection as usize);
                        *is_sent = true;
                    }
                }
                _ => {
                    connections = number % 4 + 1;
                    queue.rewind(connections as usize);
                    tree.values_mut().for_each(|it| it.1 = false);
                }
            }
            let some = number % (next + 1);
            prop_assert_eq!(queue.get(some).map(|it| (*it, queue.is_sent(some))), tree.get(&some).copied());
            prop_assert_eq!(queue.first(), tree.values().next().map(|it| &it.0));
            prop_assert_eq!(queue.total(), Usage { messages: tree.len(), bytes: 10 * tree.len() });
            for tier in [Tier::Memory, Tier::Disk] {
                let oldest = tree.iter().find(|(_, it)| it.0.1 == tier);
                prop_assert_eq!(queue.oldest(tier).map(|it| it.0), oldest.map(|it| *it.0));
            }
        }
        prop_assert!(queue.iter_from(0).eq(tree.values().map(|it| &it.0)));
    }
}

#[test]
fn removed_entries_release_their_memory() {
    let mut queue = filled(100_000);
    // The oldest entry stays queued, as when its connection still awaits an acknowledgement.
    assert!((1..100_000).all(|sequence| queue.remove(sequence).is_some()));
    assert!(queue.capacity() < 20_000, "{}", queue.capacity());
    assert_eq!(queue.next_unsent(0), Some(0));
}

#[test]
fn full_queue_that_evicts_without_ever_sending_does_not_grow_in_memory() {
    let mut queue = filled(10);
    for sequence in 10..100_000 {
        queue.remove(sequence - 10);
        queue.push(sequence, Message(0, Tier::Memory));
    }
    assert!(queue.capacity() < 100, "{}", queue.capacity());
}

#[test]
fn removed_entries_return_to_their_places_as_unsent() {
    let mut queue = filled(5);
    queue.mark_sent(0);
    let removed = [1, 3].map(|sequence| (sequence, queue.remove(sequence).unwrap()));
    queue.insert(removed);
    assert!(queue.iter().map(|it| it.0).eq(0..5));
    assert_eq!((queue.next_unsent(0), queue.unsent(0), queue.total().messages), (Some(1), 4, 5));
}

// Rule W-31: lanes are stored with their messages, so the hash must never change.
#[test]
fn lane_hash_matches_released_versions() {
    assert_eq!(lane_of("client-1"), 0x1a8e7764e5e898d7);
}
