mod recovery;
mod retained;

use serde_json::{Value, json};
use spanmq_link_protocol::config::{ParseContext, parse_create};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::send::Answer;
use spanmq_queue::{Outcome, REJECTED, lane_of};

use super::tests::{answer, fetch, texts};
use super::*;

/// Test fixture: a buffer with one connection. Messages are strings of the form `TOPIC=VALUE`.
struct Rig {
    buffer: LinkBuffer,
    dir: tempfile::TempDir,
    copies: Vec<CopiedBatch>,
    logical_ms: Option<std::num::NonZeroU64>,
}

/// Builds a buffer configuration in which each class matches the topics `NAME/#`.
fn config(mut classes: Value, mut buffer: Value) -> BufferConfig {
    for class in classes.as_array_mut().unwrap() {
        class["topics"] = json!([format!("{}/#", class["name"].as_str().unwrap())]);
    }
    buffer["replay_rate"] = "infinity".into();
    let link =
        json!({ "name": "b", "server": "b", "topics": [], "classes": classes, "buffer": buffer });
    parse_create(&link, ParseContext { local_cluster: "a" }).unwrap().buffer
}

impl Rig {
    fn new(classes: Value) -> Self {
        Self::with(config(classes, json!({})))
    }

    fn with(config: BufferConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let buffer = LinkBuffer::open(&dir.path().join("buffer"), config, 1, false).unwrap();
        Self { buffer, dir, copies: Vec::new(), logical_ms: None }
    }

    fn restart(&mut self) {
        self.buffer.maintain();
        let (dir, config) = (self.buffer.dir.clone(), self.buffer.config.clone());
        self.buffer = LinkBuffer::open(&dir, config, 1, false).unwrap();
    }

    fn add_aged(&mut self, age_ms: u64, messages: &[impl AsRef<str>]) -> Vec<Outcome> {
        let mut appends = Appends::default();
        for text in messages.iter().map(AsRef::as_ref) {
            let topic = text.split('=').next().unwrap();
            let class = self.buffer.config.classes.of(topic).cloned();
            let lane = if class.as_ref().is_some_and(|it| it.latest) { lane_of(topic) } else { 0 };
            let head = Head {
                lane,
                qos: Qos::AtLeastOnce,
                at_ms: expiry_clock_ms() - age_ms,
                ends_ms: None,
                is_retained: false,
                logical_ms: self.logical_ms,
                is_traced: false,
                is_will: false,
                is_repeat: false,
            };
            appends.add(head, class, text.len(), |out| out.extend_from_slice(text.as_bytes()));
        }
        self.buffer.append(appends.finish(), Some(&mut self.copies)).0
    }

    fn add(&mut self, messages: &[impl AsRef<str>]) -> Vec<Outcome> {
        self.add_aged(0, messages)
    }

    /// Fetches up to `count` messages and marks them as delivered.
    fn send(&mut self, count: usize) -> Vec<String> {
        let items = fetch(&mut self.buffer, 0, count);
        answer(&mut self.buffer, &items, Answer::Delivered);
        texts(&items)
    }

    fn folders(&self) -> usize {
        spanmq_segment::folders_in(&self.dir.path().join("classes")).unwrap().len()
    }

    fn bytes_on_disk(&self) -> u64 {
        let logs = spanmq_segment::folders_in(&self.dir.path().join("classes")).unwrap();
        let files = logs.into_iter().flat_map(|log| std::fs::read_dir(log).unwrap());
        files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
    }

    /// Recovers the replicated batches of a lost node's buffer, and returns the records that they cover.
    fn adopt(&mut self, lost: Vec<CopiedBatch>) -> Vec<Records> {
        let recover = |CopiedBatch { log, end, bytes, .. }| {
            let portion = Portion { batches: vec![(end, bytes)], ..Portion::default() };
            self.buffer.recover(&(7, log), portion, &mut self.copies).unwrap().0
        };
        lost.into_iter().flat_map(recover).collect()
    }

    /// Marks a backlog of the default class, here or on another node.
    fn hold(&mut self, after_ms: u64, is_own: bool) {
        self.buffer.holding(vec![Hold { class: "default".into(), after_ms, is_own }]);
    }
}

fn three_priorities() -> Value {
    json!([{ "name": "high", "priority": 9 }, { "name": "low", "priority": 1 }])
}

#[test]
fn messages_from_before_a_restart_may_be_overtaken() {
    let mut rig = Rig::new(json!([]));
    rig.add(&["x=1", "x=2"]);
    rig.restart();
    rig.add(&["x=3"]);
    let items = fetch(&mut rig.buffer, 0, 10);
    assert_eq!(Vec::from_iter(items.iter().map(|it| it.may_be_overtaken)), [true, true, false]);
}

#[test]
fn priority_order_survives_restart_and_failover() {
    let (mut rig, mut other) = (Rig::new(three_priorities()), Rig::new(three_priorities()));
    rig.add(&["low=1", "x=1", "high=1", "low=2", "high=2"]);
    rig.restart();
    other.adopt(std::mem::take(&mut rig.copies));
    for rig in [&mut rig, &mut other] {
        assert_eq!(rig.send(10), ["high=1", "high=2", "x=1", "low=1", "low=2"]);
    }
}

#[test]
fn backlog_of_lower_priority_waits_while_a_class_waits_for_another_node() {
    let mut rig = Rig::new(three_priorities());
    rig.add_aged(60_000, &["low=1", "x=1"]);
    rig.add(&["high=1"]);
    rig.hold(0, false);
    assert_eq!(rig.send(10), ["high=1"]);
    // Other nodes must not conclude that the lower class is stuck, and overtake it.
    let (_, progress) = rig.buffer.front("low");
    std::thread::sleep(std::time::Duration::from_millis(2));
    assert_ne!(rig.buffer.front("low").1, progress);
    rig.buffer.holding(Vec::new());
    assert_eq!(rig.send(10), ["x=1", "low=1"]);
}

#[test]
fn classes_of_equal_priority_are_sent_round_robin() {
    let mut rig = Rig::new(json!([{ "name": "a" }]));
    rig.add(&["x=1", "x=2", "a=1", "a=2"]);
    assert_eq!([(); 4].map(|()| rig.send(1)).concat(), ["x=1", "a=1", "x=2", "a=2"]);
}

#[test]
fn higher_priority_overtakes_requeued_messages() {
    let mut rig = Rig::new(three_priorities());
    rig.add(&["low=1", "x=1", "low=2", "low=3"]);
    let held = fetch(&mut rig.buffer, 0, 3);
    rig.add(&["high=1"]);
    answer(&mut rig.buffer, &held, Answer::Unanswered);
    assert_eq!(rig.send(10), ["high=1", "x=1", "low=1", "low=2", "low=3"]);
}

#[test]
fn full_buffer_evicts_lowest_priority_unless_overflow_policy_is_reject_qos1() {
    // The disk limit is enough for three messages.
    let full = |overflow: &str| {
        let buffer = json!({ "disk_max_bytes": "75B", "overflow": overflow });
        let mut rig = Rig::with(config(three_priorities(), buffer));
        let last = ["low=1", "low=2", "xxx=1", "high=1", "xxx=2"].map(|it| rig.add(&[it])[0])[4];
        (last, rig.send(10))
    };
    for overflow in ["drop_oldest", "drop_newest"] {
        assert_eq!(full(overflow).1, ["high=1", "xxx=1", "xxx=2"]);
    }
    let (last, kept) = full("reject_qos1");
    assert_eq!((last, kept.join(" ").as_str()), (Outcome::Refused(REJECTED), "xxx=1 low=1 low=2"));
}

#[test]
fn class_buffer_share_and_max_age_are_enforced() {
    let classes = json!([{ "name": "a", "buffer_share": "5%" }, { "name": "b", "max_age": "1m" }]);
    let mut rig = Rig::with(config(classes, json!({ "disk_max_bytes": "1000B" })));
    (1..=5).for_each(|value| drop(rig.add(&[format!("a={value}")])));
    rig.add_aged(61_000, &["b=old", "x=old"]);
    rig.buffer.maintain();
    let metrics = rig.buffer.class_metrics();
    let dropped = metrics.iter().map(|it| (&*it.name, it.dropped_queue_full, it.dropped_expired));
    assert_eq!(Vec::from_iter(dropped), [("a", 3, 0), ("b", 0, 1), ("default", 0, 0)]);
    assert_eq!(rig.send(10), ["x=old", "a=4", "a=5"]);
}

#[test]
fn only_classes_exempt_from_the_volume_cap_are_sent_once_it_is_reached() {
    let mut rig = Rig::new(json!([{ "name": "a", "priority": 0, "exempt": true }]));
    rig.add(&["x=1", "a=1"]);
    let (limits, now) =
        (FetchLimits { volume: 0, ..FetchLimits::of(10, usize::MAX) }, Instant::now());
    let fetched = rig.buffer.fetch((0, 0), limits, now);
    assert_eq!((texts(&fetched.items), fetched.retry_at), (vec!["a=1".to_owned()], None));
}

fn latest() -> Rig {
    Rig::new(json!([{ "name": "s", "latest": true }]))
}

#[test]
fn newer_message_in_a_latest_only_class_takes_the_replaced_ones_queue_position() {
    let mut rig = latest();
    rig.add(&["s/fast=1", "s/slow=1", "s/fast=2"]);
    rig.add(&["s/fast=3"]);
    assert_eq!(texts(&fetch(&mut rig.buffer, 0, 10)), ["s/fast=3", "s/slow=1"]);
    rig.restart();
    assert_eq!(rig.send(10), ["s/slow=1", "s/fast=3"]);
}

#[test]
fn latest_only_class_keeps_as_many_topics_as_its_share_of_memory_allows() {
    let mut rig = latest();
    rig.buffer.set_share(Share { memory_bytes: 8 * 512, ..Share::UNLIMITED });
    (0..10).for_each(|topic| drop(rig.add(&[format!("s/{topic}=1")])));
    rig.add(&["s/5=2"]);
    let stats = rig.buffer.stats();
    assert_eq!((stats.full_topics, stats.dropped_queue_full, stats.dropped_replaced), (8, 2, 1));
}

#[test]
fn message_replaced_while_in_flight_but_acknowledged_is_not_counted_as_dropped() {
    let mut rig = latest();
    rig.add(&["s/t=1"]);
    let first = fetch(&mut rig.buffer, 0, 10);
    rig.add(&["s/t=2", "s/t=3"]);
    answer(&mut rig.buffer, &first, Answer::Delivered);
    assert_eq!((rig.send(10), rig.buffer.stats().dropped_replaced), (vec!["s/t=3".into()], 1));
}

#[test]
fn latest_only_class_compacts_its_log_even_if_one_topic_is_never_updated() {
    let (mut rig, padding) = (latest(), "x".repeat(1_000));
    rig.add(&["s/once=1"]);
    for round in 0..300 {
        rig.add(&Vec::from_iter((0..100).map(|topic| format!("s/{topic}={round}{padding}"))));
        rig.copies.clear();
        assert!(rig.bytes_on_disk() < 6 << 20, "round {round}: {}", rig.bytes_on_disk());
    }
    rig.restart();
    let (once, others): (Vec<_>, Vec<_>) =
        rig.send(1_000).into_iter().partition(|it| it == "s/once=1");
    assert_eq!((once.len(), others.len()), (1, 100));
    assert!(others.iter().all(|text| text.contains("=299x")));
}

#[test]
fn replica_of_a_replaced_message_is_kept_until_the_newer_message_is_replicated() {
    let mut rig = latest();
    rig.add(&["s/t=1"]);
    let CopiedBatch { log, run, end, .. } = rig.copies.remove(0);
    rig.add(&["s/t=2"]);
    let is_released = |rig: &mut Rig| rig.buffer.progress(log.as_deref(), false).of(run).0 >= end;
    assert!(!is_released(&mut rig));
    rig.copies.clear();
    assert!(is_released(&mut rig));
}

#[test]
fn message_recovered_from_a_lost_node_does_not_replace_a_newer_one_on_its_topic() {
    let (mut lost, mut rig) = (latest(), latest());
    lost.add_aged(5_000, &["s/a=old", "s/b=old"]);
    rig.add(&["s/a=new"]);
    rig.adopt(lost.copies);
    assert_eq!(rig.send(10), ["s/b=old", "s/a=new"]);
}

fn live_first() -> Rig {
    Rig::new(json!([{ "name": "l", "live_first": true }]))
}

#[test]
fn live_first_works_after_any_number_of_outages() {
    let mut rig = live_first();
    for outage in 0..30 {
        rig.add_aged(5_000, &[format!("l={outage}a"), format!("l={outage}b")]);
        rig.buffer.resumed();
        rig.add(&["l=new"]);
        assert_eq!(rig.send(1), ["l=new"], "outage {outage}");
    }
    rig.restart();
    assert_eq!((rig.folders(), rig.send(100).len()), (8, 60));
}

#[test]
fn live_first_messages_overtake_backlog_and_are_not_resent_on_restart() {
    let mut rig = live_first();
    rig.add_aged(5_000, &["l=1", "l=2", "l=3"]);
    rig.buffer.resumed();
    rig.add(&["l=4", "l=5"]);
    assert_eq!(rig.send(3), ["l=4", "l=5", "l=1"]);
    rig.add(&["l=6"]);
    rig.restart();
    assert_eq!((rig.folders(), rig.send(10).join(" ").as_str()), (2, "l=6 l=2 l=3"));
    rig.buffer.maintain();
    assert_eq!(rig.folders(), 1);
}

#[test]
fn repeated_reconnects_create_a_bounded_number_of_buffer_logs_and_lose_no_message() {
    let mut rig = live_first();
    for outage in 0..30 {
        rig.add_aged(5_000, &[format!("l={outage}")]);
        rig.buffer.resumed();
    }
    assert_eq!((rig.folders(), rig.send(100).len()), (8, 30));
}

#[test]
fn backlog_recovered_from_a_lost_node_does_not_delay_new_messages() {
    let (mut lost, mut rig) = (live_first(), live_first());
    lost.add_aged(5_000, &["l=1"]);
    lost.add_aged(5_000, &["l=2"]);
    rig.adopt(lost.copies);
    rig.add(&["l=3"]);
    assert_eq!(rig.send(10), ["l=3", "l=1", "l=2"]);
}

#[test]
fn messages_of_a_removed_class_are_still_sent_and_then_released_on_replicas() {
    let mut rig = Rig::new(json!([{ "name": "a" }]));
    rig.add(&["a=1"]);
    rig.buffer.configure(config(json!([]), json!({})));
    rig.restart();
    assert_eq!(rig.send(10), ["a=1"]);
    rig.buffer.maintain();
    assert_eq!((rig.folders(), rig.buffer.class_metrics().len()), (0, 0));
    let CopiedBatch { log, run, end, .. } = &rig.copies[0];
    assert!(rig.buffer.progress(log.as_deref(), false).of(*run).0 >= *end);
}

#[test]
fn enabling_latest_mode_does_not_replace_already_queued_messages() {
    let mut rig = Rig::new(json!([{ "name": "s" }]));
    rig.add(&["s/a=1", "s/b=1"]);
    rig.buffer.configure(config(json!([{ "name": "s", "latest": true }]), json!({})));
    rig.add(&["s/a=2", "s/a=3"]);
    rig.restart();
    assert_eq!(rig.send(10), ["s/a=1", "s/b=1", "s/a=3"]);
}
