//! Decides what a primary does about the free space of its mirrors (decision 50). Pure.

use spanmq_queue::room::{JournalUse, MirrorLimit};
use spanmq_segment::Room;
use spanmq_state::NodeId;

/// A smaller change of a journal's live data is not worth a report.
const REPORTED_BYTES_MIN: u64 = 256 << 10;

/// What a primary knows about one connected mirror.
#[derive(Debug, Clone, Copy)]
pub(super) struct MirrorDisk {
    pub(super) node: NodeId,
    pub(super) room: Room,
    pub(super) limit: Option<MirrorLimit>,
    pub(super) is_in_sync: bool,
}

/// The best and the worst disk among the mirrors in sync.
pub(super) fn range(mirrors: &[MirrorDisk]) -> Option<(Room, Room)> {
    let rooms = mirrors.iter().filter(|it| it.is_in_sync).map(|it| it.room);
    rooms.clone().min().zip(rooms.max())
}

/// The limit on the home's backlogs. A mirror that is not in sync has no say, so that none loses messages
/// for a new copy that does not fit.
pub(super) fn limit(mirrors: &[MirrorDisk]) -> Option<MirrorLimit> {
    mirrors.iter().filter(|it| it.is_in_sync).filter_map(|it| it.limit).reduce(MirrorLimit::and)
}

/// Whether a mirror needs a report on `used`, after one on `reported` that it has answered with
/// `limit`. Its disk can fill at any time, so a primary with a surplus keeps asking.
pub(super) fn is_report_due(
    used: &JournalUse,
    reported: Option<&JournalUse>,
    limit: Option<MirrorLimit>,
) -> bool {
    let has_changed = |it: &JournalUse| {
        it.live_bytes.abs_diff(used.live_bytes) >= REPORTED_BYTES_MIN || !it.backlogs.is_empty()
    };
    !used.backlogs.is_empty()
        || reported.is_none_or(has_changed)
        || limit.is_some_and(|it| it.is_crowded || it.hold < u64::MAX)
}

/// Whether to stop sending records to `node`, so that it keeps the rest of its reserve. If all
/// mirrors are low, the home refuses new messages instead, and they all keep getting the records
/// that free their space.
pub(super) fn must_spare(node: NodeId, mirrors: &[MirrorDisk]) -> bool {
    let mut others = mirrors.iter().filter(|it| it.is_in_sync && it.node != node);
    let its = mirrors.iter().find(|it| it.node == node && it.room == Room::Critical);
    its.is_some_and(|its| others.any(|other| other.room < Room::Low || !its.is_in_sync))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mirrors(disks: [(Room, bool); 2]) -> Vec<MirrorDisk> {
        let disk = |(node, (room, is_in_sync))| MirrorDisk { node, room, limit: None, is_in_sync };
        (0..).zip(disks).map(disk).collect()
    }

    #[test]
    fn nearly_full_mirror_is_spared_only_if_the_home_can_do_without_it() {
        use Room::{Ample, Critical, Low, Tight};
        assert!(must_spare(0, &mirrors([(Critical, true), (Tight, true)])));
        assert!(must_spare(0, &mirrors([(Critical, false), (Low, true)])));
        assert!(!must_spare(0, &mirrors([(Low, true), (Ample, true)])));
        assert!(!must_spare(0, &mirrors([(Critical, true), (Low, true)])));
        assert!(!must_spare(0, &mirrors([(Critical, false), (Ample, false)])));
    }

    #[test]
    fn idle_home_reports_once_unless_it_has_a_surplus() {
        use spanmq_queue::room::{Taken, Yields};
        let live = |live_bytes| JournalUse { live_bytes, backlogs: Vec::new() };
        let surplus = JournalUse { backlogs: vec![(Taken::default(), Yields::Oldest)], ..live(0) };
        let is_due = |used: &JournalUse, reported| is_report_due(used, reported, None);
        let empty = live(0);
        assert!(is_due(&empty, None) && !is_due(&live(9), Some(&empty)));
        assert!(is_due(&live(REPORTED_BYTES_MIN), Some(&empty)));
        assert!(is_due(&surplus, Some(&surplus)) && is_due(&empty, Some(&surplus)));
    }

    #[test]
    fn only_mirrors_in_sync_count_for_the_space_of_a_home() {
        let all = mirrors([(Room::Ample, false), (Room::Low, true)]);
        assert_eq!(range(&all), Some((Room::Low, Room::Low)));
        assert_eq!(range(&[]), None);
    }
}
