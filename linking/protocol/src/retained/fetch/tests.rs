use std::collections::BTreeMap;

use proptest::prelude::*;
use spanmq_topic::TopicFilter;

use super::*;

const SECTIONS: usize = 4;
const REVISION: u64 = 100;
const WITHHELD: &str = "withheld";

/// Topics with their payloads. An empty payload is a deletion.
type Values = BTreeMap<String, String>;

struct Remote {
    values: Values,
    in_backlog: Option<(&'static str, u64)>,
}

impl Store for Remote {
    type Stored = String;

    fn section(&self, number: usize) -> (Vec<Offered<String>>, Option<usize>) {
        let section = |topic: &str, payload: &str| match payload {
            "" => 0,
            _ => 1 + topic.len() % SECTIONS,
        };
        let entries = self.values.iter().filter(|it| section(it.0, it.1) == number);
        let entries = entries.map(|(topic, payload)| {
            let waiting = self.in_backlog.filter(|it| it.0 == topic);
            Offered {
                key: key(topic),
                crc: crc32fast::hash(payload.as_bytes()),
                date_ms: 5,
                revision: waiting.map_or(1, |it| it.1),
                is_in_backlog: waiting.is_some(),
                stored: (payload != WITHHELD).then(|| format!("{topic}={payload}")),
            }
        });
        (entries.collect(), Some(number + 1).filter(|it| *it <= SECTIONS))
    }

    fn read(&self, stored: String) -> Option<Value> {
        Some(Value { message: stored.into(), is_askers: false, is_restored: false })
    }
}

/// Makes `copies` mirror `remote`. Returns the reading and the values that have crossed.
fn fetch(
    copies: &mut Values,
    remote: &Remote,
    page_bytes: usize,
    own_since_ms: Option<u64>,
) -> (Reading, Values) {
    let shared = copies.iter().map(|it| (key(it.0), Some(crc32fast::hash(it.1.as_bytes()))));
    let (mut reading, mut crossed) =
        (Reading::new(shared.collect(), QUERY_BYTES_MAX, own_since_ms, None), Values::new());
    while !reading.is_complete() {
        let asks = vec![reading.ask().clone()];
        let query = Query { id: 7, page_bytes, value_bytes_max: 100, via: Vec::new(), asks };
        let query = Query::parse(&query.text()).unwrap();
        let parts = vec![Some(query.asks[0].answer(remote, REVISION, &mut query.page()))];
        let payload = Answer { parts, ..Answer::default() }.encode(query.id).into();
        let (id, answer) = Answer::split(&payload).unwrap();
        assert_eq!(id, 7);
        for value in reading.answered(Answer::parse(&answer).unwrap().parts.remove(0).unwrap()) {
            let text = String::from_utf8(value.message).unwrap();
            let (topic, payload) = text.split_once('=').unwrap();
            reading.saw(key(topic));
            assert!(
                crossed.insert(topic.into(), payload.into()).is_none(),
                "{topic} crosses twice"
            );
        }
    }
    copies.extend(crossed.clone());
    copies.retain(|topic, payload| !payload.is_empty() && !reading.is_gone(key(topic)));
    (reading, crossed)
}

fn values(all: &[(&str, &str)]) -> Values {
    all.iter().map(|(topic, payload)| ((*topic).into(), (*payload).into())).collect()
}

proptest! {
    #[test]
    fn copies_end_as_the_remotes_values_and_then_nothing_crosses(
        mut copies in prop::collection::btree_map("[a-c]{1,4}", "[xy]", 0..60),
        values in prop::collection::btree_map("[a-c]{1,4}", "[xy]?", 0..60),
        page_bytes in 0..300_usize,
        own_since_ms in prop::option::of(0..10_u64),
    ) {
        let remote = Remote { values, in_backlog: None };
        fetch(&mut copies, &remote, page_bytes, own_since_ms);
        prop_assert!(copies.iter().eq(remote.values.iter().filter(|it| !it.1.is_empty())));
        prop_assert_eq!(fetch(&mut copies, &remote, page_bytes, None).1, Values::new());
    }
}

#[test]
fn one_change_among_many_values_costs_one_bucket() {
    let mut copies = Values::from_iter((0..5_000).map(|it| (format!("t/{it}"), "x".into())));
    let mut remote = Remote { values: copies.clone(), in_backlog: None };
    remote.values.insert("t/7".into(), "y".into());
    let (_, crossed) = fetch(&mut copies, &remote, 1_000, None);
    assert!(crossed.len() < 4 * 5 && copies == remote.values, "{crossed:?}");
}

#[test]
fn ask_stays_within_its_limit_however_many_values_there_are() {
    for bytes_max in [100, QUERY_BYTES_MAX] {
        let shared = (0..100_000).map(|it| (it, None)).collect();
        assert!(Reading::new(shared, bytes_max, None, None).ask().bytes() <= bytes_max + 8);
    }
}

#[test]
fn deletions_cross_only_if_they_may_replace_an_own_value() {
    let remote = Remote { values: values(&[("a", "")]), in_backlog: None };
    let crossed =
        [None, Some(6), Some(5)].map(|it| fetch(&mut Values::new(), &remote, 99, it).1.len());
    assert_eq!(crossed, [0, 0, 1]);
}

#[test]
fn value_that_is_left_out_keeps_its_copy_and_is_asked_for_again_unless_it_crosses_live() {
    let large = "x".repeat(200);
    for (payload, in_backlog, is_partial) in [
        ("new", Some(("a", REVISION)), true),
        ("new", Some(("a", REVISION + 1)), false),
        (&*large, None, false),
        (WITHHELD, None, false),
    ] {
        let mut copies = values(&[("a", "old")]);
        let remote = Remote { values: values(&[("a", payload)]), in_backlog };
        assert_eq!(fetch(&mut copies, &remote, 1_000, None).0.is_partial(), is_partial);
        assert_eq!(copies, values(&[("a", "old")]));
    }
}

#[test]
fn later_write_wins_but_a_copy_yields_to_all_but_an_earlier_backup() {
    let write = |date_ms, is_copy| Write { date_ms, crc: 1, is_copy, is_restored: false };
    let against =
        |ours| [(4, false), (6, false), (6, true)].map(|(ms, it)| takes(ours, write(ms, it)));
    assert_eq!(against(None), [true; 3]);
    assert_eq!(against(Some(write(5, true))), [true; 3]);
    assert_eq!(against(Some(write(5, false))), [false, true, false]);
    let restored = [4, 6].map(|ms| Write { is_restored: true, ..write(ms, false) });
    assert_eq!(restored.map(|it| takes(Some(write(5, true)), it)), [false, true]);
}

#[test]
fn subscriptions_share_only_a_fetch_that_has_not_begun() {
    let fetch = |filter: &str, wants: &[u8], revision| Fetch {
        filter: TopicFilter::new(filter).unwrap(),
        wants: wants.to_vec(),
        revision,
    };
    let mut queue = Queue::default();
    queue.add(fetch("z", &[1], Some(9)));
    queue.add(fetch("z", &[2], None));
    let first = queue.begin().unwrap();
    assert_eq!(first, fetch("z", &[1, 2], None));
    queue.add(fetch("z", &[3], None));
    queue.add(fetch("a", &[4], None));
    assert_eq!([queue.begin(), queue.begin()], [Some(fetch("a", &[4], None)), None]);
    queue.end(&first.filter);
    assert_eq!(queue.begin(), Some(fetch("z", &[3], None)));
}
