use super::*;

#[test]
fn same_seed_gives_the_same_fault_schedule_which_round_trips_through_json() {
    for seed in 0..200 {
        for mode in [Mode::Short, Mode::Long] {
            let plan = Plan::of_seed(seed, mode);
            assert_eq!(plan, Plan::of_seed(seed, mode));
            let text = serde_json::to_string(&plan).expect("a plan is JSON");
            assert_eq!(serde_json::from_str::<Plan>(&text).expect("reads back"), plan);
            assert!(!plan.steps.is_empty());
            let end = |step: &Step| step.at_ms + step.for_ms;
            assert!(plan.steps.iter().all(|step| end(step) <= plan.faults_ms), "{plan:?}");
        }
    }
}

#[test]
fn seeds_of_the_long_chaos_runs_together_inject_every_kind_of_fault() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 1..=LONG_SEEDS {
        let plan = Plan::of_seed(seed, Mode::Long);
        seen.extend(plan.steps.iter().map(|s| s.fault.to_string()[..3].to_owned()));
    }
    let menu = [
        "N1 ", "N10", "N11", "N12", "N13", "N14", "N15", "N16", "N17", "N2 ", "N3 ", "N4 ", "N5 ",
        "N6 ", "N8 ", "N9 ",
    ];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), menu);
}

#[test]
fn saved_fault_schedule_without_a_link_kind_defaults_to_cluster_links() {
    let plan = Plan::of_seed(1, Mode::Short);
    let mut stored = serde_json::to_value(&plan).expect("a plan is JSON");
    stored.as_object_mut().and_then(|fields| fields.remove("link")).expect("it has the field");
    assert_eq!(serde_json::from_value::<Plan>(stored).expect("reads back"), plan);
}

#[test]
fn chaos_runs_with_different_link_kinds_write_to_different_folders() {
    assert_eq!(Plan::of_seed(7, Mode::Long).folder(), "7");
    assert_eq!(Plan { link: LinkKind::Mqtt, ..Plan::of_seed(7, Mode::Short) }.folder(), "7-mqtt");
    assert_eq!(Plan { link: LinkKind::Site, ..Plan::slow_line(1) }.folder(), "slow-line-site");
}

#[test]
fn long_plans_grow_and_shrink_and_drain_homes_without_copies() {
    for seed in 1..=LONG_SEEDS {
        let mut plan = Plan::of_seed(seed, Mode::Long);
        let resizing: Vec<_> = plan.steps.iter().filter(|step| step.fault.resizes()).collect();
        let [Step { fault: Fault::Grow, .. }, Step { fault: Fault::Shrink { how }, .. }] =
            resizing[..]
        else {
            panic!("{resizing:?}");
        };
        assert!(plan.small_homes && (!plan.without_copies || *how == Departure::Leaves));
        plan.skip_balancing();
        assert!(!plan.small_homes && plan.left_out.len() == 2);
    }
    assert!(!Plan::default().small_homes);
}
