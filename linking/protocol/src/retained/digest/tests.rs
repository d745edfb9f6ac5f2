use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::mqtt::tests::link;
use crate::retained::conflict::Provenance;

type Side = BTreeMap<Arc<str>, Version>;
type Found = BTreeMap<Arc<str>, Difference>;

fn value(checksum: u32, written_ms: u64) -> Version {
    Version { content: Content::Checksum(checksum), written_ms }
}

fn deleted(written_ms: u64) -> Version {
    Version { content: Content::Deleted, written_ms }
}

fn side(prefix: &str, count: u32) -> Side {
    (0..count).map(|n| (format!("{prefix}/{n}").into(), value(n, 1))).collect()
}

fn entries(side: &Side) -> Vec<Entry> {
    side.clone().into_iter().collect()
}

/// Runs a search with this limit on packets. Returns the differences and the bytes exchanged.
fn search_within(limit: usize, ours: &Side, theirs: &Side, known: &Remembered) -> (Found, usize) {
    let (mut search, mut bytes) = (Search::new(7, entries(ours), known), 0);
    while let Some(query) = search.query((limit, limit)) {
        let answer = Query::parse(&query).unwrap().answer(entries(theirs));
        bytes += query.len() + answer.len();
        search.answered(&answer).unwrap();
    }
    (search.into_differences().collect(), bytes)
}

fn search(ours: &Side, theirs: &Side, known: &Remembered) -> (Found, usize) {
    search_within(usize::MAX, ours, theirs, known)
}

fn remember(found: Found) -> Remembered {
    let mut remembered = Remembered::default();
    found.into_iter().for_each(|(topic, difference)| remembered.add(topic, difference));
    remembered
}

#[test]
fn equal_values_cost_one_small_exchange_whatever_their_write_times() {
    let ours = side("t", 100_000);
    let later =
        |(topic, it): (&Arc<str>, &Version)| (topic.clone(), Version { written_ms: 2, ..*it });
    let (found, bytes) = search(&ours, &ours.iter().map(later).collect(), &Remembered::default());
    assert!(found.is_empty() && bytes < 200, "{bytes} bytes");
}

#[test]
fn cost_grows_with_the_differences() {
    let ours = side("t", 20_000);
    for count in [1, 10, 100] {
        let mut theirs = ours.clone();
        theirs.values_mut().take(count).for_each(|it| *it = value(u32::MAX, 2));
        let (found, bytes) = search(&ours, &theirs, &Remembered::default());
        assert!(found.len() == count && bytes < 800 * count, "{count}: {bytes} bytes");
    }
}

#[test]
fn remembered_differences_cost_nothing_even_if_our_side_changes() {
    let (mut ours, mut theirs) = (side("t", 1_000), side("t", 1_000));
    ours.extend(side("local", 1_000));
    theirs.extend(side("remote", 1_000));
    let remembered = remember(search(&ours, &theirs, &Remembered::default()).0);
    ours.insert("local/1".into(), value(9, 2));
    let (found, bytes) = search(&ours, &theirs, &remembered);
    assert!(found.len() == 2_000 && bytes < 200, "{bytes} bytes");
    assert_eq!(found["local/1"], Difference::new(Some(value(9, 2)), None));
    assert!(found["local/2"].is_unchanged);
}

#[test]
fn conflict_is_decided_again_after_an_outage() {
    let (mut ours, mut theirs) = (side("t", 100), side("t", 100));
    ours.insert("t/1".into(), value(9, 5));
    let mut remembered = remember(search(&ours, &theirs, &Remembered::default()).0);
    theirs.insert("t/1".into(), value(1, 6));
    remembered.forget_conflicts();
    assert_eq!(search(&ours, &theirs, &remembered).0["t/1"].theirs, Some(value(1, 6)));
}

#[test]
fn value_without_a_checksum_is_read_once_for_each_write() {
    let link = link(json!({ "retained": "sync", "topics": ["t"] }));
    let unread =
        |n| Side::from([("t".into(), Version { content: Content::Unread(n), written_ms: 0 })]);
    let step = |found: &Found| found["t"].step(&link, true, "t", Provenance::ThisLink);
    let (found, _) = search(&unread(1), &unread(1), &Remembered::default());
    assert_eq!(step(&found), Step::Read);
    let remembered = remember(found);
    for (ours, theirs, expected) in [(1, 1, Step::Ignore), (2, 1, Step::Read), (1, 2, Step::Read)] {
        assert_eq!(step(&search(&unread(ours), &unread(theirs), &remembered).0), expected);
    }
}

#[test]
fn only_differences_that_the_link_repairs_are_read_or_sent() {
    use Provenance::{Here, OtherLink, ThisLink};
    let link = link(json!({ "retained": "sync", "topics": ["down"], "send": ["up"] }));
    let (old, new) = (Some(value(1, 1)), Some(value(2, 2)));
    for (topic, ours, provenance, theirs, expected) in [
        ("down", None, Here, old, Step::Read),
        ("down", None, Here, Some(deleted(1)), Step::Ignore),
        ("down", old, ThisLink, None, Step::Read),
        ("down", old, Here, None, Step::Ignore),
        ("down", old, Here, Some(deleted(2)), Step::Read),
        ("up", old, Here, None, Step::Send),
        ("up", old, OtherLink, None, Step::Ignore),
        ("up", old, Here, new, Step::Ignore),
        ("up", new, Here, old, Step::Read),
        ("up", Some(deleted(2)), Here, old, Step::Read),
        ("up", Some(deleted(2)), Here, None, Step::Ignore),
        ("up", None, Here, old, Step::Ignore),
    ] {
        let step = Difference::new(ours, theirs).step(&link, true, topic, provenance);
        assert_eq!(step, expected, "{topic} {ours:?} {theirs:?}");
    }
}

#[test]
fn frames_that_end_with_their_own_crc_have_different_contents() {
    let frame = |body: &[u8]| [body, &crc32fast::hash(body).to_le_bytes()].concat();
    let (on, off) = (frame(b"on"), frame(b"off"));
    assert_eq!(Content::of_crc(crc32fast::hash(&on)), None);
    assert_ne!(Content::of_payload(&on), Content::of_payload(&off));
}

#[test]
fn malformed_queries_and_answers_are_refused() {
    let query = |range| Query { salt: 0, answer_bytes_max: 0, ranges: vec![Range(range)] }.text();
    assert!([query(0), query(2), "?".to_owned()].iter().all(|it| Query::parse(it).is_none()));
    let narrowest = Query::parse(&query(u64::MAX >> 3)).unwrap();
    assert_eq!(narrowest.answer(entries(&side("t", 20))), [20, 1, 0, 0]);

    let answer = |count| {
        let ranges = (0..count).map(|_| Description::Digests([1; PARTS])).collect();
        encode(&Answer { values: 0, ranges })
    };
    for answer in [vec![0xff], answer(0), answer(2), answer(1)] {
        let mut search = Search::new(0, Vec::new(), &Remembered::default());
        let is_refused = |_| search.query((0, 0)).is_some() && search.answered(&answer).is_err();
        assert!((0..20).any(is_refused));
    }
}

#[test]
fn wire_format_is_stable() {
    let query = Search::new(7, Vec::new(), &Remembered::default()).query((100, 100)).unwrap();
    assert_eq!(query, "B2QBAQ==");
    let answer = |side| Query::parse(&query).unwrap().answer(entries(&side));
    assert_eq!(answer(side("t", 1)), b"\x01\x01\x00\x01\x03t/0\x01\x00\x01");
    assert_eq!(crc32fast::hash(&answer(side("t", 100))), 2_674_553_638);
}

fn any_side() -> impl Strategy<Value = Side> {
    let topic = (0..300).prop_map(|n| Arc::from(format!("t/{n}")));
    let version =
        prop_oneof![8 => Just(value(1, 1)), 1 => Just(value(2, 1)), 1 => Just(deleted(1))];
    prop::collection::btree_map(topic, version, 0..250)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn search_finds_exactly_the_differences_whatever_it_remembers(
        [ours, theirs, ours_before, theirs_before] in prop::array::uniform4(any_side()),
        limit in 0..2_000_usize,
    ) {
        let remembered = remember(search(&ours_before, &theirs_before, &Remembered::default()).0);
        let (found, _) = search_within(limit, &ours, &theirs, &remembered);
        let found: BTreeMap<_, _> = found.iter().map(|(topic, it)| (topic, (it.ours, it.theirs))).collect();
        let all = ours.keys().chain(theirs.keys());
        let all = all.map(|topic| (topic, (ours.get(topic).copied(), theirs.get(topic).copied())));
        let expected: BTreeMap<_, _> = all.filter(|(_, (ours, theirs))| ours != theirs).collect();
        prop_assert_eq!(found, expected);
    }
}
