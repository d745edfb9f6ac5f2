//! Tells the broker which clients may change region, and asks the other regions about their wills.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_linking::{LinkEntry, Linking, WillAnswer};
use spanmq_mqtt::ports::{Regions, WillCheck, WillFate};
use spanmq_raft::RaftNode;
use spanmq_session::RegionRank;
use spanmq_state::{Epoch, Millis, Stamp};

use super::LinkingSlot;
use crate::sessions::will_dates;

/// How long a will waits for the answers of the other regions.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// How long after its start a node holds inherited wills, while it does not reach the other regions.
const START_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct RegionPort {
    raft: RaftNode,
    /// The name of this cluster.
    name: String,
    linking: LinkingSlot,
    /// The links with `region.clients`. A disabled one counts as cut.
    links: ArcSwap<Vec<Arc<LinkConfig>>>,
    /// Spares a cluster without regions the load of `links`.
    has_links: AtomicBool,
    started: Instant,
}

impl RegionPort {
    pub(crate) fn new(raft: &RaftNode, linking: LinkingSlot) -> Self {
        let (links, has_links) = Default::default();
        let name = raft.status().cluster_name;
        Self { raft: raft.clone(), name, linking, links, has_links, started: Instant::now() }
    }

    pub(crate) fn follow_links(&self, links: &[LinkEntry]) {
        let selects = |it: &Arc<LinkConfig>| it.is_cluster_link() && !it.region.clients.is_empty();
        let links = Vec::from_iter(links.iter().map(|it| it.config.clone()).filter(selects));
        let has_links = !links.is_empty();
        self.links.store(Arc::new(links));
        self.has_links.store(has_links, Ordering::Release);
    }
}

/// The fate of a will, by what the directory knows now.
fn fate(raft: &RaftNode, client_id: &str, epoch: Epoch, is_confirmed: bool) -> WillFate {
    let (now_ms, state) = (raft.date_ms(), raft.state());
    let Some(will) = state.sessions().will(client_id, epoch) else { return WillFate::Drop };
    if state.sessions().get(client_id).is_some_and(|it| it.owner.epoch > epoch) {
        return WillFate::Returned;
    }
    // A connection that was registered again has stored its will anew, but has kept its stamp.
    let stamp = state.sessions().stamp(client_id).map(|it| it.claim.stamp).filter(|it| *it > 0);
    let connected_ms = stamp.into_iter().chain(will_dates::set_at(will, now_ms)).min();
    WillFate::Backdate { connected_ms: connected_ms.unwrap_or(now_ms), is_confirmed }
}

impl Regions for RegionPort {
    fn selects(&self, client_id: &str) -> bool {
        self.has_links.load(Ordering::Acquire)
            && self.links.load().iter().any(|it| it.region.selects(client_id))
    }

    fn rank(&self, client_id: &str) -> RegionRank {
        if !self.has_links.load(Ordering::Acquire) {
            return RegionRank::ONLY;
        }
        let links = self.links.load();
        let others = links.iter().filter(|it| it.region.selects(client_id));
        RegionRank::among(&self.name, others.map(|it| it.name.as_str()))
    }

    fn is_synced(&self, value: &Stamp) -> bool {
        self.links.load().iter().any(|link| Linking::is_synced(link, value))
    }

    fn next_stamp(&self) -> Millis {
        let now_ms = self.raft.date_ms();
        if !self.has_links.load(Ordering::Acquire) {
            return now_ms;
        }
        self.raft.state().sessions().next_stamp(now_ms)
    }

    fn check_will(&self, client_id: &Arc<str>, epoch: Epoch) -> WillCheck {
        if !self.selects(client_id) {
            return WillCheck::Done(WillFate::Publish);
        }
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::will-not-asked", |_| {
            WillCheck::Done(fate(&self.raft, client_id, epoch, false))
        });
        let now = || fate(&self.raft, client_id, epoch, false);
        let is_open = |fate| matches!(fate, WillFate::Backdate { .. });
        let claim = self.raft.state().sessions().region_claim(client_id);
        let Some((linking, claim)) = self.linking.get().zip(claim).filter(|_| is_open(now()))
        else {
            return WillCheck::Done(now());
        };
        let (mut pending, mut is_confirmed) = (Vec::new(), true);
        for link in self.links.load().iter().filter(|it| it.region.selects(client_id)) {
            match linking.ask_about_will(&link.name, &claim) {
                WillAnswer::NotNeeded => {}
                WillAnswer::Unreachable => is_confirmed = false,
                WillAnswer::Pending(answer) => pending.push(answer),
            }
        }
        // Look again, because a reconnect releases only the wills that already wait.
        if pending.is_empty() || !is_open(now()) {
            return WillCheck::Done(fate(&self.raft, client_id, epoch, is_confirmed));
        }
        let (raft, client_id) = (self.raft.clone(), client_id.clone());
        WillCheck::Pending(Box::pin(async move {
            let deadline = tokio::time::Instant::now() + ANSWER_LIMIT;
            for answer in pending {
                is_confirmed &= tokio::time::timeout_at(deadline, answer).await == Ok(Ok(()));
            }
            fate(&raft, &client_id, epoch, is_confirmed)
        }))
    }

    fn is_awaited(&self, client_id: &str) -> bool {
        let is_reached = |link: &str| self.linking.get().is_some_and(|it| it.reaches_region(link));
        let is_awaited = |it: &Arc<LinkConfig>| {
            it.enable && it.region.selects(client_id) && !is_reached(&it.name)
        };
        self.started.elapsed() < START_LIMIT && self.links.load().iter().any(is_awaited)
    }
}
