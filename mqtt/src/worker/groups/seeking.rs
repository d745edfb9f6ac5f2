//! The addresses of a shared-group message that some members may not read (decision 83), or
//! for which all are full. Each is a
//! subgroup without members, so other messages pay nothing for them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;

use crate::ports::HomeId;
use crate::routing::group::whole_group;

/// These take the place of a subgroup's node. No node can have such a name.
const SEEKING: &str = "\0seeking";
const QUEUE: &str = "\0queue";
const SURPLUS: &str = "\0surplus";

fn address(filter: &SharedFilter, mark: &str) -> Arc<SharedFilter> {
    let group = subgroup::name(subgroup::group_of(&filter.group), mark);
    Arc::new(SharedFilter { group, filter: filter.filter.clone() })
}

/// Addresses a message that goes from worker to worker until one has a member that may read it.
/// `homes` have none. Only QoS 0 lists them, because its sender gets no answer and cannot choose again.
pub(crate) fn seeking(filter: &SharedFilter, homes: &[HomeId]) -> Arc<SharedFilter> {
    address(filter, &homes.iter().fold(SEEKING.to_owned(), |mark, home| format!("{mark} {home}")))
}

/// The group and the homes of a [`seeking`] address.
pub(crate) fn sought(address: &SharedFilter) -> Option<(Arc<SharedFilter>, Vec<HomeId>)> {
    let homes = subgroup::node_of(&address.group)?.strip_prefix(SEEKING)?.split_whitespace();
    Some((Arc::new(whole_group(address)?), homes.filter_map(|it| it.parse().ok()).collect()))
}

/// Addresses a message for which all members were full, so that one may take it beyond its base size
/// (decision 94).
pub(crate) fn last_resort(filter: &SharedFilter) -> Arc<SharedFilter> {
    address(filter, SURPLUS)
}

/// The group of a [`last_resort`] address.
pub(crate) fn resorted(address: &SharedFilter) -> Option<Arc<SharedFilter>> {
    subgroup::node_of(&address.group).filter(|it| *it == SURPLUS)?;
    whole_group(address).map(Arc::new)
}

/// Names the backlog of the messages for which the members in these slots are skipped. With one
/// backlog for the group, a stalled member would hold up the messages that only others may read.
pub(crate) fn queue_without(filter: &SharedFilter, skipped: &[u64]) -> Arc<SharedFilter> {
    let mut hash = DefaultHasher::new();
    skipped.hash(&mut hash);
    address(filter, &format!("{QUEUE} {}", hash.finish()))
}

/// The group or subgroup whose members take the messages of a backlog.
pub(crate) fn served_by(queue: &Arc<SharedFilter>) -> Arc<SharedFilter> {
    let mark = subgroup::node_of(&queue.group).filter(|it| it.starts_with(QUEUE));
    mark.and_then(|_| whole_group(queue)).map_or_else(|| queue.clone(), Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_lead_back_to_the_whole_group() {
        let (_, group) = crate::worker::groups::sample();
        let local = address(&group, "n1");
        assert_eq!(sought(&seeking(&local, &[3, 12])), Some((group.clone(), vec![3, 12])));
        assert_eq!((sought(&group), sought(&local)), (None, None));
        assert_ne!(queue_without(&group, &[1]), queue_without(&group, &[2]));
        assert_eq!((served_by(&queue_without(&local, &[1])), served_by(&local)), (group, local));
    }
}
