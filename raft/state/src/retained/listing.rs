//! Selects retained messages for lists that are sorted by topic.

use spanmq_topic::TopicName;

use super::{Retained, RetainedMessage};
use crate::shards::SHARDS;
use crate::smallest::Smallest;

/// The retained messages that a list asks for.
#[derive(Debug, Clone, Copy)]
pub struct RetainedSearch<'a> {
    /// A valid topic filter.
    pub filter: &'a str,
    /// Only topics that sort after this text.
    pub after: &'a str,
    /// Only messages that may have arrived over this link. A stamp has only a checksum of the name,
    /// and a message of 0.1.0 or from a backup has no stamp, so the caller must check the message.
    pub link: Option<&'a str>,
}

impl Retained {
    /// Offers the messages of one shard that `search` asks for to `first`, and clones only those
    /// that it admits. Returns how many were offered, and the next shard.
    ///
    /// It takes one shard at a time, so that the caller can release the state's lock in between. A
    /// clone of the state would instead make the next write to each shard copy that shard.
    pub fn select(
        &self,
        shard: usize,
        search: RetainedSearch<'_>,
        first: &mut Smallest<TopicName, RetainedMessage>,
    ) -> (usize, Option<usize>) {
        let Some(names) = self.shards.at(shard).map(|it| &it.names) else { return (0, None) };
        let mut count = 0;
        let mut offer = |topic: &TopicName, message: &RetainedMessage| {
            let stamp = &message.stamp;
            let is_of_link =
                search.link.is_none() || stamp.at_ms == 0 || stamp.came_over(search.link);
            if is_of_link && topic.as_str() > search.after {
                count += 1;
                if first.admits(topic) {
                    first.insert(topic.clone(), message.clone());
                }
            }
        };
        if search.filter == "#" {
            // Reading the entries in storage order takes fewer cache misses than walking the trie.
            let matching = names.iter().filter(|(topic, _)| !topic.starts_with('$'));
            matching.for_each(|(topic, message)| offer(topic, message));
        } else {
            names.for_each_matching(search.filter, offer);
        }
        (count, Some(shard + 1).filter(|next| *next < SHARDS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retained::Stamp;
    use crate::types::Opaque;

    const ALL: RetainedSearch<'static> = RetainedSearch { filter: "#", after: "", link: None };

    fn store(retained: &mut Retained, topic: &str, stamp: Stamp) {
        let message = RetainedMessage::new(topic, Opaque::new(vec![7]), None, 1);
        retained.put(&topic.into(), RetainedMessage { stamp, ..message });
    }

    /// A thousand local messages, and one below `$SYS`.
    fn local_messages() -> Retained {
        let (mut retained, stamp) = (Retained::default(), Stamp::new(5, None, "c", b"x"));
        (0..1_000).for_each(|number| store(&mut retained, &format!("t/{number:03}"), stamp));
        store(&mut retained, "$SYS/x", stamp);
        retained
    }

    /// The first three topics of all shards, and the number of matches.
    fn first_three(retained: &Retained, search: RetainedSearch<'_>) -> (String, usize) {
        let (mut first, mut count, mut next) = (Smallest::new(3), 0, Some(0));
        while let Some(shard) = next {
            let (offered, following) = retained.select(shard, search, &mut first);
            (count, next) = (count + offered, following);
        }
        let topics = first.into_sorted().into_iter().map(|(topic, _)| topic.to_string());
        (Vec::from_iter(topics).join(" "), count)
    }

    #[test]
    fn selection_keeps_only_the_page_and_counts_all_matches() {
        let retained = local_messages();
        for (filter, after, topics, count) in [
            ("#", "", "t/000 t/001 t/002", 1_000),
            ("+/+", "t/499", "t/500 t/501 t/502", 500),
            ("#", "t/998", "t/999", 1),
            ("$SYS/#", "", "$SYS/x", 1),
            ("t/007", "", "t/007", 1),
        ] {
            let found = first_three(&retained, RetainedSearch { filter, after, ..ALL });
            assert_eq!(found, (topics.to_owned(), count), "{filter} after {after}");
        }
        assert_eq!(retained.select(usize::MAX, ALL, &mut Smallest::new(3)), (0, None));
    }

    #[test]
    fn search_by_link_skips_messages_that_are_stamped_with_another_origin() {
        let mut retained = local_messages();
        store(&mut retained, "eu", Stamp::new(5, Some("eu"), "c", b"x"));
        store(&mut retained, "us", Stamp::new(5, Some("us"), "c", b"x"));
        store(&mut retained, "unstamped", Stamp::default());
        let found = first_three(&retained, RetainedSearch { link: Some("eu"), ..ALL });
        assert_eq!(found, ("eu unstamped".to_owned(), 2));
    }
}
