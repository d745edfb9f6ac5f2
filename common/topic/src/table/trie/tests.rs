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
        for name in &names {
            let wanted = set.into_iter().filter(|at| crate::matches(name, &filters[*at]));
            assert_eq!(found(&trie, name), Vec::from_iter(wanted), "{name} in {set:?}");
        }
    }
}
