use super::*;

const ALL: [NodeId; 3] = [1, 2, 3];

fn copy(node: NodeId) -> Replica {
    Replica { node, run: 1 }
}

fn nodes(home: &Home) -> Vec<NodeId> {
    home.in_sync.iter().map(|copy| copy.node).collect()
}

/// Returns a primary on node 1 with ten records, all replicated to the nodes in `in_sync`.
fn serving(now: Instant, in_sync: &[NodeId]) -> Primary {
    let copies = in_sync.iter().copied().map(copy).collect();
    let home = Home {
        id: 1,
        name: "n1".into(),
        number: 0,
        version: 1,
        epoch: 1,
        server: 1,
        in_sync: copies,
    };
    let mut primary = Primary::new(now, home, 10);
    in_sync[1..].iter().for_each(|node| primary.connected(now, copy(*node), 10));
    primary
}

#[test]
fn no_record_is_confirmed_until_a_dead_mirror_is_removed_from_the_register() {
    let now = Instant::now();
    let mut primary = serving(now, &ALL);
    primary.appended(12);
    primary.acked(2, 12);
    primary.lost(3);
    let next = primary.plan(now, &ALL, 3).unwrap();
    assert_eq!((nodes(&next), primary.confirmed()), (vec![1, 2], 10));
    primary.registered(&next);
    assert_eq!(primary.confirmed(), 12);
}

#[test]
fn last_mirror_stays_in_the_in_sync_set_unless_replaced_or_copies_is_1() {
    let now = Instant::now();
    let mut primary = serving(now, &[1, 2]);
    primary.lost(2);
    assert_eq!(primary.plan(now + PROBATION, &[1], 3), None);
    primary.connected(now, copy(3), 10);
    assert_eq!(nodes(&primary.plan(now + PROBATION, &[1], 3).unwrap()), [1, 3]);
    assert_eq!(nodes(&serving(now, &ALL).plan(now, &[1], 1).unwrap()), [1]);
}

#[test]
fn avoided_mirror_replaces_the_last_other_one_when_that_is_lost() {
    let now = Instant::now();
    let mut primary = serving(now, &ALL);
    primary.avoid(vec![3]);
    let without = primary.plan(now, &ALL, 3).unwrap();
    primary.registered(&without);
    primary.appended(12);
    primary.acked(3, 12);
    primary.lost(2);
    let with = primary.plan(now, &ALL, 3).unwrap();
    primary.registered(&with);
    assert_eq!([nodes(&without), nodes(&with)], [[1, 2], [1, 3]]);
    assert_eq!(primary.confirmed(), 12);
}

#[test]
fn slightly_lagging_mirror_joins_the_in_sync_set() {
    let now = Instant::now();
    let mut primary = serving(now, &[1, 2]);
    primary.connected(now, copy(3), 0);
    let joined = (11..20).find_map(|end| {
        primary.appended(end);
        primary.acked(2, end);
        primary.acked(3, end - 1);
        primary.plan(now, &ALL, 3)
    });
    assert_eq!(nodes(&joined.unwrap()), ALL);
}

#[test]
fn slow_mirror_leaves_the_in_sync_set_and_rejoins_only_after_a_waiting_period() {
    let now = Instant::now();
    let mut primary = serving(now, &ALL);
    primary.appended(11);
    assert_eq!(primary.plan(now, &ALL, 3), None);
    primary.acked(2, 11);
    let without = primary.plan(now + LAG_MAX, &ALL, 3).unwrap();
    primary.registered(&without);
    assert_eq!(primary.confirmed(), 11);
    primary.acked(3, 11);
    assert_eq!(primary.plan(now + LAG_MAX * 2, &ALL, 3), None);
    assert_eq!(nodes(&primary.plan(now + LAG_MAX + PROBATION, &ALL, 3).unwrap()), ALL);
}

#[test]
fn old_copy_is_kept_until_its_replacement_is_in_sync() {
    let now = Instant::now();
    let mut primary = serving(now, &ALL);
    primary.connected(now, copy(4), 0);
    assert_eq!(primary.plan(now, &[1, 2, 4], 3), None);
    primary.acked(4, 10);
    assert_eq!(nodes(&primary.plan(now, &[1, 2, 4], 3).unwrap()), [1, 2, 4]);
}
