use super::*;

pub(crate) fn running(now: Instant) -> Model {
    let mut model = Model::new(now);
    let layout = Layout {
        mqtt: [[1, 2, 3], [4, 5, 6]],
        api: [[7, 8, 9], [10, 11, 12]],
        password: "p".into(),
    };
    assert_eq!(model.handle(now, Event::News(News::Formed(layout))), None);
    assert_eq!(model.handle(now, Event::News(News::Ready)), None);
    model
}

const N1: NodeIndex = NodeIndex { cluster: 1, node: 0 };
const N2: NodeIndex = NodeIndex { cluster: 1, node: 1 };

fn numbers(published: u64, crossed: u64) -> Numbers {
    Numbers { published, acknowledged: published, crossed, ..Numbers::default() }
}

#[test]
fn demo_ignores_a_repeated_key_press_to_kill_or_restart_a_node() {
    let t0 = Instant::now();
    let mut model = running(t0);
    assert_eq!(model.handle(t0, Event::Key(Key::Restart)), None);
    model.handle(t0, Event::Key(Key::Down));
    let kill = Some(Command::Order(Order::Kill(N2)));
    assert_eq!(model.handle(t0, Event::Key(Key::Kill)), kill);
    model.handle(t0, Event::News(News::Killed(N2)));
    assert_eq!(model.handle(t0, Event::Key(Key::Kill)), None);
    // Select another node, to check that the restart key still restarts the killed one.
    model.handle(t0, Event::Key(Key::Up));
    let restart = Some(Command::Order(Order::Restart(N2)));
    assert_eq!(model.handle(t0, Event::Key(Key::Restart)), restart);
    assert_eq!(model.handle(t0, Event::Key(Key::Restart)), None);
    model.handle(t0, Event::News(News::RestartFailed(N2, "its port is taken".into())));
    assert!(model.lines.back().unwrap().1.contains("its port is taken"));
    assert_eq!(model.handle(t0, Event::Key(Key::Restart)), restart);
}

#[test]
fn arrow_keys_cannot_move_the_selection_past_the_first_or_last_node() {
    let t0 = Instant::now();
    let mut model = running(t0);
    for key in [Key::Up, Key::Down, Key::Down, Key::Down, Key::OtherCluster] {
        model.handle(t0, Event::Key(key));
    }
    assert_eq!(model.selected, NodeIndex { cluster: 0, node: 2 });
}

#[test]
fn demo_ignores_the_cut_key_on_a_cut_link_and_the_heal_key_on_a_healthy_one() {
    let t0 = Instant::now();
    let mut model = running(t0);
    assert_eq!(model.handle(t0, Event::Key(Key::Heal)), None);
    let cut = Some(Command::Order(Order::Cut(true)));
    assert_eq!(model.handle(t0, Event::Key(Key::Cut)), cut);
    model.handle(t0, Event::News(News::Cut(true)));
    assert_eq!(model.handle(t0, Event::Key(Key::Cut)), None);
    let heal = Some(Command::Order(Order::Cut(false)));
    assert_eq!(model.handle(t0, Event::Key(Key::Heal)), heal);
}

#[test]
fn first_quit_request_ends_the_demo_gracefully_and_second_exits_immediately() {
    let t0 = Instant::now();
    let mut model = running(t0);
    let finish = Some(Command::Order(Order::Finish { thorough: false }));
    assert_eq!(model.handle(t0, Event::Key(Key::Quit)), finish);
    assert_eq!(model.handle(t0, Event::Signal), Some(Command::End));
    let mut early = Model::new(t0);
    assert_eq!(early.handle(t0, Event::Signal), Some(Command::End));
}

#[test]
fn overdue_messages_count_as_lost_only_after_all_faults_are_repaired() {
    let t0 = Instant::now();
    let mut model = running(t0);
    let overdue = Numbers { waiting: 5, overdue: 5, ..numbers(10, 5) };
    model.handle(t0, Event::News(News::Killed(N1)));
    let later = t0 + SETTLED * 3;
    model.handle(later, Event::Counted(overdue, Vec::new()));
    assert_eq!(model.lost(later), 0);
    model.handle(later, Event::News(News::Restarted(N1)));
    assert_eq!(model.lost(later + SETTLED / 2), 0);
    assert_eq!(model.lost(later + SETTLED * 2), 5);
}

#[test]
fn displayed_rates_and_latencies_follow_the_recent_samples() {
    let t0 = Instant::now();
    let mut model = running(t0);
    let ms = Duration::from_millis;
    let slow = vec![ms(500)];
    model.handle(t0, Event::Counted(numbers(0, 0), slow));
    model.handle(t0 + ms(500), Event::Counted(numbers(90, 80), (1..=100).map(ms).collect()));
    assert!(model.rates.is_empty());
    assert_eq!(model.percentiles(), Some([ms(51), ms(100)]));
    model.handle(t0 + ms(2_000), Event::Counted(numbers(400, 300), Vec::new()));
    assert_eq!(model.rates, [(200, 150)]);
    model.handle(t0 + LATENCY_WINDOW * 3, Event::Counted(numbers(400, 300), Vec::new()));
    assert_eq!(model.percentiles(), None);
}

#[test]
fn missing_messages_fail_the_run_only_if_the_demo_waited_for_them() {
    let t0 = Instant::now();
    for thorough in [false, true] {
        let mut model = running(t0);
        model.leave(thorough);
        model.handle(t0, Event::Counted(Numbers { waiting: 3, ..numbers(9, 6) }, Vec::new()));
        let (good, text) = model.verdict();
        assert_eq!((good, text.contains("NOT")), (!thorough, thorough), "{text}");
        model.handle(t0, Event::Counted(numbers(9, 9), Vec::new()));
        assert!(model.verdict().0 && model.verdict().1.contains("nothing"));
    }
}

#[test]
fn dashboard_key_opens_the_web_ui_of_a_running_node() {
    let t0 = Instant::now();
    let mut model = running(t0);
    model.handle(t0, Event::News(News::Killed(N1)));
    let browse = model.handle(t0, Event::Key(Key::Dashboard));
    assert_eq!(browse, Some(Command::Browse("http://127.0.0.1:11".into())));
}

#[test]
fn pressing_the_throttle_key_again_or_the_heal_key_removes_the_bandwidth_limit() {
    let t0 = Instant::now();
    let mut model = running(t0);
    let order = |is_thin| Some(Command::Order(Order::Thin(is_thin)));
    assert_eq!(model.handle(t0, Event::Key(Key::Thin)), order(true));
    model.handle(t0, Event::News(News::Thin(true)));
    for key in [Key::Thin, Key::Heal] {
        assert_eq!(model.handle(t0, Event::Key(key)), order(false));
    }
}

#[test]
fn move_key_waits_for_the_login_and_alternates_between_the_clusters() {
    let t0 = Instant::now();
    let mut model = running(t0);
    let prepare = |cluster| Some(Command::Order(Order::PrepareMove(cluster)));
    assert_eq!(model.handle(t0, Event::Key(Key::Move)), prepare(1));
    assert_eq!(model.handle(t0, Event::Key(Key::Move)), None);
    assert_eq!(model.handle(t0, Event::News(News::MoveFailed("no login".into()))), None);
    assert_eq!(model.handle(t0, Event::Key(Key::Move)), prepare(1));
    let moved = model.handle(t0, Event::News(News::MayMove(1)));
    assert_eq!(moved, Some(Command::Order(Order::Move(1))));
    assert_eq!(model.handle(t0, Event::Key(Key::Move)), prepare(0));
}
