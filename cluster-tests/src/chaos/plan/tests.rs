use super::*;

fn plans() -> impl Iterator<Item = Plan> {
    (0..300).map(|seed| Plan::of_seed(seed, Mode::Short))
}

#[test]
fn same_seed_gives_the_same_valid_plan_which_round_trips_through_json() {
    for plan in plans().chain((0..100).map(|seed| Plan::of_seed(seed, Mode::Long))) {
        assert_eq!(plan, Plan::of_seed(plan.seed, plan.mode));
        let text = serde_json::to_string(&plan).expect("a plan is JSON");
        assert_eq!(serde_json::from_str::<Plan>(&text).expect("reads back"), plan);
        assert!(plan.steps.iter().all(|it| it.at_ms + it.for_ms <= plan.faults_ms), "{plan:?}");
        assert!(plan.faults().all(|fault| plan.allows(fault)), "{plan:?}");
    }
}

#[test]
fn seeds_draw_every_feature_size_and_group_of_faults_except_packet_loss() {
    let features: BTreeSet<_> = plans().flat_map(|plan| plan.features).collect();
    assert_eq!(features.len(), Feature::SlowReaders as usize + 1);
    assert_eq!(BTreeSet::from_iter(plans().map(|plan| plan.nodes)), [1, 2, 3, 5].into());
    assert!(plans().any(|plan| plan.steps.is_empty()));
    let names: Vec<_> = plans().flat_map(|it| it.steps).map(|it| it.fault.to_string()).collect();
    let is_drawn = |group: &u8| names.iter().any(|name| name.starts_with(&format!("N{group} ")));
    assert_eq!(Vec::from_iter((1..=25).filter(|group| !is_drawn(group))), [7]);
}

#[test]
fn plan_with_defaults_changes_no_setting() {
    for plan in plans().filter(|plan| plan.has(Feature::Defaults)) {
        assert!(!plan.small_homes && !plan.without_copies && plan.strategy.is_none());
        assert!(plan.durability == "local" && !plan.has(Feature::SmallMemory));
    }
}

#[test]
fn plan_of_a_released_suite_still_reads_and_its_exemptions_are_ignored() {
    let stored = r#"{
        "version": 1, "seed": 1, "mode": "short", "nodes": 3, "remote_nodes": 1,
        "durability": "local", "workloads": ["seq"], "moves": true, "warm_ms": 4000,
        "faults_ms": 20000, "after_ms": 6000, "steps": [], "ok_per_phase_min": 30, "lease_ms": 3000,
        "not_claimed": [{"promise": "P7", "contains": "", "reason": "any"}]
    }"#;
    let plan = Plan { seed: 1, workloads: vec![Workload::Seq], ..Plan::default() };
    assert_eq!(serde_json::from_str::<Plan>(stored).expect("it reads"), plan);
}

#[test]
fn chosen_kind_of_link_is_in_every_plan_and_in_its_folder_name() {
    for seed in 0..20 {
        let plan = Plan::of_seed_with_link(seed, Mode::Short, Some(LinkKind::Mqtt));
        assert!(plan.labels().contains("mqtt-link"));
        assert_eq!(plan.folder(), format!("{seed}-mqtt"));
        assert_eq!(Plan::of_seed(seed, Mode::Short).folder(), seed.to_string());
    }
    assert_eq!(Plan::slow_line(1, LinkKind::Site).folder(), "slow-line-site");
}

#[test]
fn presets_meet_the_requirements_of_their_faults() {
    let presets = |seed| {
        [Plan::lost_disk(seed), Plan::classes(seed), Plan::sink_outage(seed, 1), Plan::room(seed)]
    };
    for plan in (0..12).flat_map(presets) {
        let mut normal = plan.clone();
        normal.normalize();
        assert_eq!(normal, plan);
    }
}

#[test]
fn shrinking_keeps_only_what_the_failure_needs() {
    let fails = |plan: &Plan| {
        let pauses = plan.steps.iter().any(|step| matches!(step.fault, Fault::Pause { .. }));
        pauses && plan.has(Feature::NewIds)
    };
    assert!(plans().any(|plan| fails(&plan)));
    for plan in plans().filter(fails) {
        let mut runs = 0;
        let counted = |plan: &Plan| {
            runs += 1;
            Ok::<_, ()>(fails(plan))
        };
        let small = plan.shrink(counted).expect("no run has an error");
        let labels = Vec::from_iter(small.labels()).join(" ");
        assert_eq!(labels, "devices durability-local new-ids no-copies nodes-1 pause seq");
        assert!(small.steps.len() == 1 && small.steps[0].at_ms <= 1_500 && runs < 30, "{runs}");
    }
}
