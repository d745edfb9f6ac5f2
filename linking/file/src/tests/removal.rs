use super::*;

#[test]
fn link_is_paused_by_the_first_removal_and_disabled_by_the_last() {
    let mut cluster = Cluster::new(3, &sending("a"));
    let steps = [(1, vec![]), (2, sending("a")), (2, vec![]), (3, vec![])];
    let states = steps.map(|(node, links)| {
        cluster.load(node, &links);
        (cluster.status(), cluster.0.link_files().dropped_by(1).count())
    });
    assert_eq!(states, [("paused", 1), ("paused", 1), ("paused", 1), ("disabled", 0)]);
}

#[test]
fn link_that_returns_resumes_with_its_new_settings() {
    for removed_from in [1, 2] {
        let mut cluster = Cluster::new(2, &sending("a"));
        (1..=removed_from).for_each(|node| drop(cluster.load(node, &[])));
        cluster.load(1, &sending("b"));
        assert_eq!((cluster.status(), &cluster.link()["send"]), ("running", &json!(["b"])));
    }
}

#[test]
fn link_that_returns_to_another_file_takes_its_settings() {
    let mut cluster = Cluster::new(2, &[]);
    cluster.load(1, &sending("a"));
    cluster.load(1, &[]);
    assert_eq!(cluster.status(), "disabled");
    cluster.load(2, &sending("b"));
    assert_eq!((cluster.status(), &cluster.link()["send"]), ("running", &json!(["b"])));
}

#[test]
fn link_stays_paused_until_it_is_back_in_every_file_that_dropped_it() {
    let mut cluster = Cluster::new(3, &sending("a"));
    cluster.load(1, &[]);
    cluster.load(2, &[]);
    cluster.load(1, &sending("a"));
    assert_eq!(cluster.status(), "paused");
    cluster.load(2, &sending("a"));
    assert_eq!(cluster.status(), "running");
}

#[test]
fn link_that_an_operator_has_paused_or_disabled_stays_so_when_it_returns() {
    let disable = |cluster: &mut Cluster| cluster.rest_edit(json!({ "enable": false }));
    let actions: [(fn(&mut Cluster), _); 2] =
        [(|cluster| cluster.rest_pause(true), "paused"), (disable, "disabled")];
    for (act, expected) in actions {
        for (removals, removals_before) in [(1, 0), (1, 1), (2, 0), (2, 1), (2, 2)] {
            let mut cluster = Cluster::new(2, &sending("a"));
            (1..=removals_before).for_each(|node| drop(cluster.load(node, &[])));
            act(&mut cluster);
            (1..=removals).for_each(|node| drop(cluster.load(node, &[])));
            (1..=2).for_each(|node| drop(cluster.load(node, &sending("a"))));
            assert_eq!(cluster.status(), expected, "after {removals_before} of {removals}");
        }
    }
}

#[test]
fn operator_can_run_a_removed_link() {
    let mut cluster = Cluster::new(2, &sending("a"));
    cluster.load(1, &[]);
    cluster.rest_pause(false);
    cluster.load(1, &[]);
    assert_eq!(cluster.status(), "running");
    cluster.load(2, &[]);
    cluster.rest_edit(json!({ "enable": true }));
    cluster.join(3);
    (1..=3).for_each(|node| drop(cluster.load(node, &[])));
    assert_eq!(cluster.status(), "running");
}

#[test]
fn member_without_a_record_may_have_the_link() {
    let ends: [fn(&mut Cluster); 2] = [|it| drop(it.load(2, &[])), |it| it.remove(2)];
    for end in ends {
        let mut cluster = Cluster::new(1, &sending("a"));
        cluster.join(2);
        cluster.load(1, &[]);
        assert_eq!(cluster.status(), "paused");
        end(&mut cluster);
        assert_eq!(cluster.status(), "disabled");
    }
}

#[test]
fn file_of_a_removed_member_no_longer_counts() {
    for (removed, expected) in [(1, "running"), (2, "disabled")] {
        let mut cluster = Cluster::new(2, &sending("a"));
        cluster.load(1, &[]);
        cluster.remove(removed);
        assert_eq!(cluster.status(), expected);
        assert!(!cluster.0.link_files().is_recorded(removed));
    }
}

#[test]
fn link_keeps_running_when_the_only_member_that_had_it_is_removed() {
    let mut cluster = Cluster::new(2, &[]);
    cluster.load(1, &sending("a"));
    cluster.remove(1);
    assert_eq!(cluster.status(), "running");
}

#[test]
fn new_member_with_an_old_file_does_not_enable_a_removed_link() {
    let mut cluster = Cluster::new(1, &sending("a"));
    cluster.load(1, &[]);
    cluster.join(2);
    cluster.load(2, &sending("a"));
    assert_eq!(cluster.status(), "disabled");
}
