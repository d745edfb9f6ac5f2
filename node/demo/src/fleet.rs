//! Where the trucks are, and the status that each cluster's subscribers see for them.

use std::collections::BTreeSet;

use crate::layout::{CLIENTS, NAMES};

/// A report about the truck with the number `truck`, from the cluster with the index `cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) truck: u8,
    pub(crate) cluster: usize,
    pub(crate) kind: ReportKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportKind {
    /// The truck has logged in at this cluster, after a connection to the other one.
    Moved,
    /// The cluster has closed the truck's old connection, because of its new one in the other region.
    Closed,
    /// A subscriber has received the truck's "online" message.
    Online,
    /// A subscriber has received the truck's will.
    Will,
}

/// The status of the trucks, as one cluster's subscriber sees it.
#[derive(Debug, Default)]
struct Status {
    online: BTreeSet<u8>,
    wills: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Fleet {
    /// The index of the cluster to which the trucks connect.
    pub(crate) cluster: usize,
    /// Whether a move has been ordered, and has neither begun nor failed.
    pub(crate) is_move_pending: bool,
    has_moved: bool,
    status: [Status; 2],
}

impl Fleet {
    /// Applies a report, and returns its line for the event log, if any.
    pub(crate) fn handle(&mut self, report: Report) -> Option<String> {
        let Report { truck, cluster, kind } = report;
        let (name, status) = (NAMES[cluster], &mut self.status[cluster]);
        match kind {
            ReportKind::Moved => {
                self.has_moved = true;
                let login = if cluster == 0 { "" } else { ", with the copied login" };
                Some(format!("truck-{truck} has logged in at {name}{login}"))
            }
            ReportKind::Closed => {
                Some(format!("{name} has closed the old connection of truck-{truck}"))
            }
            ReportKind::Online => {
                status.online.insert(truck);
                None
            }
            ReportKind::Will => {
                status.online.remove(&truck);
                status.wills += 1;
                Some(format!("the will of truck-{truck} has reached {name}"))
            }
        }
    }

    /// Whether the cluster sees all trucks online, and a summary.
    pub(crate) fn status(&self, cluster: usize) -> (bool, String) {
        let Status { online, wills } = &self.status[cluster];
        let text = format!("trucks online {}, wills {wills}", online.len());
        (online.len() == usize::from(CLIENTS), text)
    }

    /// The label of the delivered messages. Those of a truck in the services' cluster cross no link.
    pub(crate) fn delivered(&self) -> &'static str {
        if self.has_moved { "arrived" } else { "crossed" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn will_marks_a_truck_offline_in_one_cluster_and_stays_counted() {
        let mut fleet = Fleet::default();
        for (truck, cluster) in (0..CLIENTS).flat_map(|truck| [(truck, 0), (truck, 1)]) {
            assert_eq!(fleet.handle(Report { truck, cluster, kind: ReportKind::Online }), None);
        }
        assert!(fleet.handle(Report { truck: 2, cluster: 1, kind: ReportKind::Will }).is_some());
        assert_eq!(fleet.status(0), (true, "trucks online 3, wills 0".into()));
        assert_eq!(fleet.status(1), (false, "trucks online 2, wills 1".into()));
        fleet.handle(Report { truck: 2, cluster: 1, kind: ReportKind::Online });
        assert_eq!(fleet.status(1), (true, "trucks online 3, wills 1".into()));
    }
}
