use super::*;

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).unwrap()
}

fn found<V: Copy + Ord>(trie: &WildTrie<V>, name: &str) -> Vec<V> {
    let mut values = Vec::new();
    trie.for_each_match(name, |_, value| values.push(*value));
    values.sort();
    values
}

fn found_after<V: Copy + Ord>(trie: &WildTrie<V>, name: &str, last: &mut LastMatch) -> Vec<V> {
    let mut values = Vec::new();
    trie.for_each_match_after(name, last, |value| values.push(*value));
    values.sort();
    values
}

#[test]
fn filters_with_a_common_prefix_all_match_t2() {
    let mut trie = WildTrie::default();
    for (value, text) in
        ["a/+", "a/+/c", "a/+/#", "a/#", "+/b", "#", "+", "a/b/c/#"].into_iter().enumerate()
    {
        assert_eq!(trie.insert(filter(text), value), None);
    }
    assert_eq!(found(&trie, "a"), [3, 5, 6]);
    assert_eq!(found(&trie, "a/b"), [0, 2, 3, 4, 5]);
    assert_eq!(found(&trie, "a/b/c"), [1, 2, 3, 5, 7]);
    assert_eq!(found(&trie, "a/"), [0, 2, 3, 5]);
    assert!(found(&trie, "$a/b").is_empty());
}

/// Other brokers and clients have got these wrong. Each filter is tried alone, where it is a leaf of
/// the root, and beside filters that give it a path of nodes.
#[test]
fn filters_match_empty_levels_parents_and_similar_words_correctly() {
    let cases = [
        ("hall/door/#", "hall/door", true),
        ("hall/#", "hallway/door", false),
        ("hall/+", "hall/", true),
        ("hall/+", "hall", false),
        ("hall/+", "hall/door/lock", false),
        ("+/hall", "/hall", true),
        ("+/hall", "//hall", false),
        ("+/door", "hall/door/", false),
        ("hall//door/#", "hall//door//lock", true),
        ("hall/+/door/+", "hall/7/door/lock", true),
        ("hall/+/door", "hall/7/door/lock", false),
        ("+/state", "$app/state", false),
        ("$app/+", "$app/$state", true),
        ("车间/+/温度", "车间/第一生产线/温度", true),
        ("车间/+/温度", "车间/第一生产线/湿度", false),
    ];
    for (text, name, expected) in cases {
        let mut trie = WildTrie::default();
        trie.insert(filter(text), true);
        let ends = text.match_indices('/').map(|(at, _)| at + 1);
        for end in std::iter::once(0).chain(ends) {
            assert_eq!(found(&trie, name).contains(&true), expected, "{text} for {name}");
            trie.insert(filter(&format!("{}other/+", &text[..end])), false);
        }
        assert_eq!(found(&trie, name).contains(&true), expected, "{text} for {name}");
    }
}

#[test]
fn removing_the_last_filter_frees_all_trie_nodes_and_interned_topic_levels() {
    let mut trie = WildTrie::default();
    let texts = ["a/+", "a/b/+", "a/b/c/#", "a/b/c/+/d", "x/+/y", "x/+/z", "+/a", "+/b", "+/c"];
    for round in 0..3 {
        for text in texts {
            trie.insert(filter(text), round);
        }
        for text in texts.iter().rev() {
            assert_eq!(trie.remove(text), Some(round));
        }
        assert_eq!(trie.footprint(), (1, 0));
        assert_eq!(trie.len(), 0);
    }
}

#[test]
fn trie_node_with_one_filter_left_becomes_a_leaf_again() {
    let mut trie = WildTrie::default();
    trie.insert(filter("a/b/c/+"), 1);
    assert_eq!(trie.footprint(), (1, 1));
    trie.insert(filter("a/b/c/d/+"), 2);
    assert_eq!(trie.footprint(), (4, 4));
    trie.remove("a/b/c/d/+");
    assert_eq!(trie.footprint(), (1, 1));
    assert_eq!(found(&trie, "a/b/c/x"), [1]);
}

/// With this many filters, a match follows more trie paths at once than it prefetches from memory
/// in one batch (L6).
#[test]
fn a_thousand_overlapping_wildcard_filters_all_match() {
    let mut trie = WildTrie::default();
    for bits in 0..1024u32 {
        let words: Vec<_> =
            (0..10).map(|level| if bits >> level & 1 == 0 { "+" } else { "a" }).collect();
        trie.insert(filter(&format!("{}/#", words.join("/"))), bits);
    }
    let all: Vec<u32> = (0..1024).collect();
    assert_eq!(found(&trie, "a/a/a/a/a/a/a/a/a/a"), all);
    assert_eq!(found(&trie, "a/a/a/a/a/a/a/a/a/a/b/c"), all);
    assert_eq!(found(&trie, "b/b/b/b/b/b/b/b/b/b"), [0]);
    assert!(found(&trie, "a/a/a/a/a/a/a/a/a").is_empty());
}

/// Three filters are enough for every shape of a match: a leaf, a single path, and a fork.
#[test]
fn trie_agrees_with_text_matching_for_all_sets_of_three_short_filters() {
    let join = |first: &[&str], second: &[&str]| -> Vec<String> {
        let pairs = first.iter().flat_map(|a| second.iter().map(move |b| format!("{a}{b}")));
        pairs.collect()
    };
    let filters = join(&["a", "ab", "$a", "+"], &["/#", "/+", "/a/#", "//+", "/+/a", "/+/#"]);
    let names = join(&["a", "ab", "$a", "b"], &["", "/", "/a", "//", "/a/a", "/b/a/b"]);
    let count = filters.len();
    for set in (0..count.pow(3)).map(|it| [it / count / count, it / count % count, it % count]) {
        if set[0] >= set[1] || set[1] >= set[2] {
            continue;
        }
        let mut trie = WildTrie::default();
        set.iter().for_each(|at| _ = trie.insert(filter(&filters[*at]), *at));
        let mut lasts = vec![LastMatch::default(); names.len()];
        names.iter().zip(&mut lasts).for_each(|(name, last)| _ = found_after(&trie, name, last));
        for name in &names {
            let wanted = set.into_iter().filter(|at| crate::matches(name, &filters[*at]));
            let wanted = Vec::from_iter(wanted);
            assert_eq!(found(&trie, name), wanted, "{name} in {set:?}");
            for last in &lasts {
                let found = found_after(&trie, name, &mut last.clone());
                assert_eq!(found, wanted, "{name} after {last:?} in {set:?}");
            }
        }
    }
}

#[test]
fn walk_reads_only_the_levels_that_filters_tell_apart() {
    let mut trie = WildTrie::default();
    for text in ["plant/7/#", "plant/8/#", "plant/9/+/rpm", "depot/north/#"] {
        trie.insert(filter(text), ());
    }
    let read = |name: &'static str| Some(&name[..name.len() - trie.walk(name, drop)?]);
    assert_eq!(read("plant/7/line/rpm"), Some("plant/7/"));
    assert_eq!(read("plant/6/line/rpm"), Some("plant/6/"));
    assert_eq!(read("plant/9/line/state"), Some("plant/9/line/s"));
    assert_eq!(read("depot/north/gate"), Some("depot/north/"));
    assert_eq!([read("plant/7"), read("plant/9/line/rpm")], [None, None]);
}

#[test]
fn last_match_is_not_reused_after_a_change_or_with_another_trie() {
    let (mut trie, mut other) = (WildTrie::default(), WildTrie::default());
    let last = &mut LastMatch::default();
    trie.insert(filter("a/#"), 1);
    other.insert(filter("b/#"), 9);
    assert_eq!(found_after(&trie, "a/b", last), [1]);
    assert!(found_after(&other, "a/b", last).is_empty());
    assert_eq!(found_after(&trie, "a/b", last), [1]);
    trie.insert(filter("a/+"), 2);
    assert_eq!(found_after(&trie, "a/b", last), [1, 2]);
    trie.insert(filter("a/+"), 3);
    assert_eq!(found_after(&trie, "a/b", last), [1, 3]);
    trie.remove("a/#");
    assert_eq!(found_after(&trie, "a/b", last), [3]);
}
