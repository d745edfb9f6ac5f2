use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::sampler::{RETENTION, SAMPLES_MAX, UNREAD_LIMIT};
use super::tally::{KEPT, TOPICS_MAX};
use super::*;

const PUBLISHED: (Direction, Option<Remote<&str>>) = (Direction::Published, None);
const SECOND: Duration = Duration::from_secs(1);

fn spec(seconds: u64) -> Spec {
    Spec { duration: Duration::from_secs(seconds), remote: None, levels: None, filter: None }
}

/// The rows of each direction by messages, as `topic=messages`.
fn rows(sampler: &Sampler, id: &str, now: Instant) -> Vec<Vec<String>> {
    let text = |(topic, row): (Box<str>, Row)| format!("{topic}={}", row.min.messages);
    let of_tally = |tally: Tally| tally.rank(|it| it.messages, 10).rows.into_iter().map(text);
    sampler.read(id, now).unwrap().tallies.into_iter().map(|it| of_tally(it.1).collect()).collect()
}

#[test]
fn few_topics_are_exact_and_the_unlisted_ones_are_summed() {
    let mut tally = Tally::default();
    for (topic, bytes) in [("a", 10), ("b", 500), ("a", 10), ("c", 7), ("a", 10)] {
        tally.count(topic, bytes);
    }
    assert_eq!(&*tally.clone().rank(|it| it.messages, 1).rows[0].0, "a");
    let ranking = tally.rank(|it| it.bytes, 1);
    let large = Count { messages: 1, bytes: 500 };
    assert_eq!(ranking.rows, [("b".into(), Row { min: large, max: large })]);
    assert_eq!((ranking.topics, ranking.other), (Some(3), Count { messages: 4, bytes: 37 }));
    assert_eq!(ranking.other_topic_max, Count { messages: 3, bytes: 30 });
}

#[test]
fn million_topics_neither_grow_the_table_nor_hide_the_heavy_ones() {
    let mut tally = Tally::default();
    for n in 0..1_000_000 {
        tally.count(&format!("noise/{n}"), 20);
        // Both begin late, when the table has long been full.
        if n >= 500_000 && n % 250 == 0 {
            tally.count("frequent", 1);
        }
        if n >= 500_000 && n % 100_000 == 0 {
            tally.count("large", 100_000);
        }
        if n % 99_991 == 0 {
            assert!(tally.clone().rank(|it| it.bytes, usize::MAX).rows.len() <= TOPICS_MAX);
        }
    }
    let by_bytes = tally.clone().rank(|it| it.bytes, 1);
    assert_eq!((&*by_bytes.rows[0].0, by_bytes.rows[0].1.min.bytes), ("large", 500_000));
    let ranking = tally.rank(|it| it.messages, 1);
    let (topic, row) = &ranking.rows[0];
    assert_eq!((&**topic, row.min.messages), ("frequent", 2_000));
    assert_eq!((ranking.total.messages, ranking.topics), (1_002_005, None));
    assert!(row.max.messages - row.min.messages <= ranking.total.messages / KEPT as u64);
}

#[test]
fn merged_bounds_contain_the_true_count_of_every_topic() {
    let mut nodes = [Tally::default(), Tally::default(), Tally::default()];
    let (mut truth, mut state) = (HashMap::<String, Count>::new(), 1_u64);
    let mut random = |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % below
    };
    for _ in 0..150_000 {
        let spread = 1 << random(18);
        let (topic, bytes) = (random(spread).to_string(), random(2_000));
        nodes[random(3) as usize].count(&topic, bytes);
        let count = truth.entry(topic).or_default();
        *count = *count + Count { messages: 1, bytes };
    }
    let mut merged = Tally::default();
    nodes.into_iter().for_each(|it| merged.merge(it));
    let ranking = merged.rank(|it| it.bytes, 3_000);
    assert_eq!(ranking.total, truth.values().fold(Count::default(), |sum, it| sum + *it));
    assert!(ranking.rows.iter().any(|(_, row)| row.min != row.max));
    let is_within = |a: Count, b: Count| a.messages <= b.messages && a.bytes <= b.bytes;
    for (topic, row) in &ranking.rows {
        let count = truth.remove(&**topic).unwrap();
        assert!(is_within(row.min, count) && is_within(count, row.max), "{topic}: {row:?}");
    }
    assert!(truth.values().all(|count| is_within(*count, ranking.other_topic_max)));
}

#[test]
fn levels_group_topics_and_a_filter_selects_them() {
    let (sampler, now) = (Sampler::new(), Instant::now());
    sampler.start("levels", Spec { levels: Some(2), ..spec(10) }, now);
    sampler.start("filter", Spec { filter: Some("a/+/c".into()), ..spec(10) }, now);
    for topic in ["a/b/c", "a/b/d/e", "a/b/", "a/b", "/x/y", "$LINK/demand/x"] {
        sampler.count(PUBLISHED, topic, 0);
    }
    assert_eq!(rows(&sampler, "levels", now), [["a/b/#=3", "/x/#=1", "a/b=1"]]);
    assert_eq!(rows(&sampler, "filter", now), [["a/b/c=1"]]);
}

#[test]
fn long_topic_is_cut_between_characters_and_counts_in_full() {
    let (sampler, now) = (Sampler::new(), Instant::now());
    sampler.start("s", spec(10), now);
    sampler.count(PUBLISHED, &"€".repeat(20_000), 5);
    let ranking = sampler.read("s", now).unwrap().tallies.remove(0).1.rank(|it| it.bytes, 1);
    assert_eq!(&*ranking.rows[0].0, "€".repeat(85) + "…");
    assert_eq!(ranking.total.bytes, 60_005);
}

#[test]
fn sample_of_a_link_counts_only_that_link_by_direction() {
    let (sampler, now) = (Sampler::new(), Instant::now());
    sampler.start("s", Spec { remote: Some(Remote::Link("eu".into())), ..spec(10) }, now);
    sampler.count((Direction::Out, Some(Remote::Link("eu"))), "sent", 0);
    sampler.count((Direction::In, Some(Remote::Link("eu"))), "received", 0);
    sampler.count((Direction::In, Some(Remote::Link("us"))), "other", 0);
    sampler.count((Direction::In, Some(Remote::Site("eu"))), "site", 0);
    sampler.count(PUBLISHED, "local", 0);
    assert_eq!(rows(&sampler, "s", now), [["sent=1"], ["received=1"]]);
    assert!(sampler.watches(Remote::Link("eu")) && !sampler.watches(Remote::Site("eu")));
}

#[test]
fn sample_stops_at_its_end_and_is_discarded_later() {
    let (sampler, start) = (Sampler::new(), Instant::now());
    let end = start + 10 * SECOND;
    assert!(!sampler.is_on() && sampler.start("s", spec(10), start) && sampler.is_on());
    assert_eq!(sampler.check("s", start), Some(end));
    sampler.count(PUBLISHED, "early", 0);
    assert_eq!(sampler.check("s", end), Some(end + RETENTION));
    assert!(!sampler.is_on());
    sampler.count(PUBLISHED, "late", 0);
    assert_eq!(rows(&sampler, "s", end + SECOND), [["early=1"]]);
    let part = sampler.read("s", end + SECOND).unwrap();
    assert_eq!((part.state, part.elapsed), (State::Finished, 10 * SECOND));
    assert_eq!(sampler.check("s", end + RETENTION), None);
}

#[test]
fn sample_stops_when_nobody_reads_it() {
    let (sampler, start) = (Sampler::new(), Instant::now());
    let read_at = start + 10 * SECOND;
    sampler.start("s", spec(3_600), start);
    sampler.read("s", read_at);
    assert_eq!(sampler.check("s", start + UNREAD_LIMIT), Some(read_at + UNREAD_LIMIT));
    assert!(sampler.is_on());
    sampler.check("s", read_at + UNREAD_LIMIT);
    assert!(!sampler.is_on());
    assert_eq!(sampler.read("s", read_at + UNREAD_LIMIT).unwrap().state, State::Abandoned);
}

#[test]
fn running_and_ended_samples_are_limited() {
    let (sampler, start) = (Sampler::new(), Instant::now());
    (0..RUNNING_MAX).for_each(|n| assert!(sampler.start(&n.to_string(), spec(1), start)));
    assert!(!sampler.start("refused", spec(1), start));
    assert!(sampler.discard("0", start) && !sampler.discard("0", start));
    let mut now = start;
    for n in RUNNING_MAX..=SAMPLES_MAX + 1 {
        assert!(sampler.start(&n.to_string(), spec(1), now));
        now += SECOND;
    }
    assert!(sampler.read("1", now).is_none() && sampler.read("2", now).is_some());
}
