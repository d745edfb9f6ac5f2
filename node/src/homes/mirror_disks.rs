//! Decides what a primary does about the free space of its mirrors (decision 50). Pure.

use spanmq_segment::Room;
use spanmq_state::NodeId;

/// What a primary knows about one connected mirror.
#[derive(Debug, Clone, Copy)]
pub(super) struct MirrorDisk {
    pub(super) node: NodeId,
    pub(super) room: Room,
    pub(super) is_in_sync: bool,
}

/// The best and the worst disk among the mirrors in sync.
pub(super) fn range(mirrors: &[MirrorDisk]) -> Option<(Room, Room)> {
    let rooms = mirrors.iter().filter(|it| it.is_in_sync).map(|it| it.room);
    rooms.clone().min().zip(rooms.max())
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
        let disk = |(node, (room, is_in_sync))| MirrorDisk { node, room, is_in_sync };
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
    fn only_mirrors_in_sync_count_for_the_space_of_a_home() {
        let all = mirrors([(Room::Ample, false), (Room::Low, true)]);
        assert_eq!(range(&all), Some((Room::Low, Room::Low)));
        assert_eq!(range(&[]), None);
    }
}
