use std::{collections::BTreeMap, sync::Arc};

use spanmq_topic::{SharedFilter, Subscription};

use super::rig::{QOS0, QOS1, QOS2, Rig, filter, message, topic};
use crate::{MatchedOptions, Message, Redispatch, SharedBalancer, SharedPicker, SharedStrategy};

fn pick(picker: &mut SharedPicker, members: &[u64], message: &Message) -> u64 {
    *picker.pick(members, |member| *member, message).unwrap()
}

#[test]
fn round_robin_picks_members_in_turn() {
    let mut picker = SharedPicker::new(SharedStrategy::RoundRobin, 0);
    let picks = [(); 6].map(|()| pick(&mut picker, &[0, 1, 2], &message(1, QOS0)));
    assert_eq!(picks, [0, 1, 2, 0, 1, 2]);
    assert_eq!(SharedStrategy::default(), SharedStrategy::RoundRobin);
}

#[test]
fn random_strategy_distributes_messages_evenly() {
    let (mut picker, mut counts) = (SharedPicker::new(SharedStrategy::Random, 7), BTreeMap::new());
    for _ in 0..4_000 {
        *counts.entry(pick(&mut picker, &[0, 1, 2, 3], &message(1, QOS0))).or_insert(0) += 1;
    }
    assert!(counts.len() == 4 && counts.values().all(|count| (850..1_150).contains(count)));
}

#[test]
fn sticky_strategy_keeps_its_member_until_it_leaves() {
    let mut picker = SharedPicker::new(SharedStrategy::Sticky, 3);
    let mut members = vec![0, 1, 2, 3];
    let mut pick = |members: &[u64]| pick(&mut picker, members, &message(1, QOS0));
    let first = pick(&members);
    assert_eq!([pick(&members), pick(&members)], [first; 2]);
    members.retain(|member| *member != first);
    let second = pick(&members);
    assert_ne!(second, first);
    members.reverse();
    assert_eq!(pick(&members), second);
}

#[test]
fn hash_strategies_pick_by_client_id_or_topic() {
    let members = Vec::from_iter(0..8);
    let from = |client: &str, name: &str| Message {
        from: client.into(),
        topic: topic(name),
        ..message(1, QOS0)
    };
    let spread = |strategy, message: &dyn Fn(u8) -> Message| {
        let mut picker = SharedPicker::new(strategy, 0);
        let picks = (0..64).map(|i| pick(&mut picker, &members, &message(i)));
        picks.collect::<std::collections::BTreeSet<_>>().len()
    };
    let by_client: &dyn Fn(u8) -> Message = &|i| from(&format!("client-{i}"), "t");
    let by_topic: &dyn Fn(u8) -> Message = &|i| from("c", &format!("t/{i}"));
    assert_eq!(spread(SharedStrategy::HashClientid, by_topic), 1);
    assert_eq!(spread(SharedStrategy::HashTopic, by_client), 1);
    assert!(spread(SharedStrategy::HashClientid, by_client) > 6);
    assert!(spread(SharedStrategy::HashTopic, by_topic) > 6);
}

fn shared(text: &str) -> Arc<SharedFilter> {
    match filter(text) {
        Subscription::Shared(shared) => Arc::new(shared),
        Subscription::Plain(_) => panic!("{text} is not shared"),
    }
}

fn deliver(rig: &mut Rig, number: u8, qos: crate::QoS, group: &Arc<SharedFilter>) {
    let options = MatchedOptions { qos: QOS2, ..Default::default() }.for_shared(group.clone());
    rig.deliver_with(message(number, qos), &options);
}

// [MQTT-4.8.2-4] [MQTT-4.8.2-5]
#[test]
fn unacked_shared_messages_return_to_their_group_except_in_flight_qos_2() {
    let mut rig = Rig::persistent();
    let (group, lonely) = (shared("$share/g/t"), shared("$share/lonely/t"));
    rig.deliver(1, QOS1);
    deliver(&mut rig, 2, QOS1, &group);
    deliver(&mut rig, 3, QOS2, &group);
    deliver(&mut rig, 4, QOS1, &lonely);
    rig.pump();
    deliver(&mut rig, 5, QOS2, &group);
    rig.disconnect();
    deliver(&mut rig, 6, QOS1, &lonely);

    let mut back = Vec::new();
    rig.session.reclaim_shared(|filter, _, _| *filter == *group, &mut back);
    rig.ops.extend(back.iter().filter_map(|back| back.op.clone()));
    let short = |back: &Redispatch| (back.message.payload[0], back.qos, back.filter.clone());
    let back: Vec<_> = back.iter().map(short).collect();
    assert_eq!(back, [(2, QOS1, group.clone()), (5, QOS2, group)]);
    rig.reconnect();
    assert_eq!(rig.pumped(), [(1, 1, true), (3, 3, true), (4, 4, true), (6, 5, false)]);
}

const NODES: [(u64, u32); 3] = [(1, 1), (2, 3), (5, 2)];

fn nodes_of(strategy: SharedStrategy, from: impl Fn(u8) -> Message) -> Vec<u64> {
    let mut balancer = SharedBalancer::new(strategy, 0);
    (0..60).map(|i| balancer.node(&NODES, &from(i)).unwrap()).collect()
}

fn count(picked: &[u64], node: u64) -> usize {
    picked.iter().filter(|picked| **picked == node).count()
}

#[test]
fn round_robin_across_nodes_picks_each_member_once_per_round() {
    let mut balancer = SharedBalancer::new(SharedStrategy::RoundRobin, 0);
    let round: Vec<_> = (0..7).map(|_| balancer.node(&NODES, &message(1, QOS0)).unwrap()).collect();
    assert_eq!(round, [1, 2, 2, 2, 5, 5, 1]);
    let workers = [(); 3].map(|()| balancer.worker(&[(0, 1), (3, 2)], &message(1, QOS0)));
    assert_eq!(workers, [Some(0), Some(3), Some(3)]);
    assert_eq!(balancer.node(&[], &message(1, QOS0)), None);
    assert_eq!(balancer.node(&[(1, 0)], &message(1, QOS0)), None);
}

#[test]
fn local_strategy_spreads_over_the_members_that_it_is_given() {
    let picked = nodes_of(SharedStrategy::Local, |_| message(1, QOS0));
    assert!(NODES.iter().all(|(node, _)| count(&picked, *node) > 0), "{picked:?}");
}

#[test]
fn random_and_hash_strategies_pick_nodes_in_proportion_to_their_members() {
    let by_topic = |i: u8| Message { topic: topic(&format!("t/{i}")), ..message(1, QOS0) };
    for strategy in [SharedStrategy::Random, SharedStrategy::HashTopic] {
        let picked = nodes_of(strategy, by_topic);
        // Of 60 picks, the three nodes should get about 10, 30 and 20: they have 1, 3 and 2
        // members.
        assert!((3..20).contains(&count(&picked, 1)), "{strategy:?} {picked:?}");
        assert!((20..42).contains(&count(&picked, 2)), "{strategy:?} {picked:?}");
    }
    let hashed = |seed| {
        let mut balancer = SharedBalancer::new(SharedStrategy::HashTopic, seed);
        Vec::from_iter((0..60).map(|i| balancer.node(&NODES, &by_topic(i))))
    };
    assert_eq!(hashed(1), hashed(5));
    let by_client = |i: u8| Message { from: format!("c{i}").into(), ..message(1, QOS0) };
    assert_eq!(
        nodes_of(SharedStrategy::HashTopic, by_client).iter().min(),
        nodes_of(SharedStrategy::HashTopic, by_client).iter().max()
    );
}

#[test]
fn sticky_strategy_picks_the_same_node_while_that_node_has_group_members() {
    let mut balancer = SharedBalancer::new(SharedStrategy::Sticky, 3);
    let mut pick = |nodes: &[(u64, u32)]| balancer.node(nodes, &message(1, QOS0)).unwrap();
    let first = pick(&NODES);
    assert_eq!([pick(&NODES), pick(&NODES)], [first; 2]);
    let others: Vec<_> = NODES.iter().copied().filter(|(node, _)| *node != first).collect();
    let second = pick(&others);
    assert_ne!(second, first);
    assert_eq!(pick(&NODES), second, "the choice does not return to the first node");
}
