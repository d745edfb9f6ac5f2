//! Keeps this member's record in the cluster up to date. A moved data directory brings its node up
//! at a new address. A copied one yields two processes with the same identity, of which only one
//! may run.
//!
//! This is the member's side. The leader, in `membership`, decides whether to accept a new address.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_membership::{JoinRequest, NotJoined};
use spanmq_port::RequestError;
use spanmq_state::{
    Command, Reply,
    command::{ClusterCommand, ClusterReply, Member},
};

use super::error::JoinError;
use super::lifecycle::{Lifecycle, Phase};
use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::options::{Announcement, RaftOptions};
use crate::port::ClusterPort;
use crate::proposals::ProposeError;
use crate::requests::{LeaderAnswer, LeaderClient, LeaderRequest};
use crate::voting::Voting;
use crate::{codec, kinds};

/// Interval between checks that the cluster has this node's current address.
const PAUSE: Duration = Duration::from_secs(1);
/// Pause before a failed announcement is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause before the node retries an announcement that failed because its name was taken.
const NAME_PAUSE: Duration = Duration::from_secs(2);
const ASK_TIMEOUT: Duration = Duration::from_secs(12);

/// Keeps this node's address, incarnation and announcement up to date in the cluster.
pub(crate) struct Announcer {
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
    consensus: Arc<Consensus>,
    voting: Arc<Voting>,
    port: Arc<ClusterPort>,
    client: Arc<LeaderClient>,
    lifecycle: Arc<Lifecycle>,
    /// The addresses, version and feature level that this node announces to the cluster.
    announcement: Mutex<Announcement>,
}

impl Announcer {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        identity: &Arc<Identity>,
        consensus: &Arc<Consensus>,
        voting: &Arc<Voting>,
        port: &Arc<ClusterPort>,
        client: &Arc<LeaderClient>,
        lifecycle: &Arc<Lifecycle>,
    ) -> Self {
        let announcement = Mutex::new(options.announcement.clone());
        Self {
            options: options.clone(),
            identity: identity.clone(),
            consensus: consensus.clone(),
            voting: voting.clone(),
            port: port.clone(),
            client: client.clone(),
            lifecycle: lifecycle.clone(),
            announcement,
        }
    }

    /// Edits the details of this node that the next [`Self::announce`] writes to the cluster.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Announcement)) {
        change(&mut self.announcement.lock());
    }

    /// Writes this node's addresses, version and incarnation to the replicated state. Retries until
    /// that is done or the node stops being a member.
    pub(crate) async fn announce(&self) {
        while self.lifecycle.is(&Phase::Member) {
            if self.report_address().await
                && self.read_barrier().await.is_ok()
                && self.propose_member().await
            {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn propose_member(&self) -> bool {
        let command = Command::Cluster(ClusterCommand::PutMember(self.member()));
        match self.client.propose(command).await {
            Ok(LeaderAnswer::Applied(applied)) => {
                match applied.replies.first() {
                    Some(Reply::Cluster(ClusterReply::Done { .. } | ClusterReply::Unchanged)) => {}
                    // The cluster's feature level is above this build's, so give up before an
                    // unsupported command halts the node.
                    Some(Reply::Cluster(ClusterReply::MemberTooOld { .. })) => {
                        let level = self.consensus.state().cluster().features();
                        self.lifecycle.fail(&JoinError::TooOld { level });
                    }
                    // Retry, because a removed node still has this node's name, and the leader is
                    // about to delete that node's record.
                    Some(Reply::Cluster(ClusterReply::NameTaken { by })) => {
                        tracing::warn!(
                            by,
                            "a removed member still has this node's name; trying again"
                        );
                        tokio::time::sleep(NAME_PAUSE).await;
                        return false;
                    }
                    reply => {
                        tracing::error!(?reply, "the cluster rejected this node's announcement");
                    }
                }
                true
            }
            other => {
                tracing::debug!(?other, "announcing again");
                false
            }
        }
    }

    fn member(&self) -> Member {
        self.identity.read(|identity| {
            let announcement = self.announcement.lock();
            Member {
                id: self.consensus.me(),
                name: identity.node_name.as_str().into(),
                disk_id: u128::from_be_bytes(identity.instance),
                incarnation: identity.incarnation,
                cluster_addr: self.port.advertised().into(),
                api_addr: announcement.api_addr.as_str().into(),
                mqtt_addrs: announcement
                    .mqtt_addrs
                    .iter()
                    .map(|addr| addr.as_str().into())
                    .collect(),
                version: announcement.version.as_str().into(),
                features: announcement.features,
            }
        })
    }

    /// Task that re-announces this node's address while it has no leader, and fails the node if
    /// another process has announced a newer incarnation of it.
    pub(crate) async fn keep_registered(&self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            if !self.lifecycle.is(&Phase::Member) {
                continue;
            }
            let run = self.identity.incarnation();
            // Skip this round until the first announcement has fixed this run's incarnation.
            if !self.identity.is_incarnation_final() {
                continue;
            }
            if self.announced() > run {
                // Fail this node: a process on a copy of its data directory has announced a newer
                // incarnation, so the cluster ignores this one's writes.
                return self.lifecycle.fail(&JoinError::OtherCopy);
            }
            if self.consensus.leader().is_none() {
                self.report_address().await;
            }
        }
    }

    /// The latest incarnation of this node in the replicated state, or 0.
    fn announced(&self) -> u64 {
        let state = self.consensus.state();
        state.cluster().member(self.consensus.me()).map_or(0, |member| member.incarnation)
    }

    /// Waits until this node has applied everything committed before the call. The first call also
    /// fixes this run's incarnation above any that the cluster knows, because another copy of the
    /// data directory may have run.
    pub(crate) async fn read_barrier(&self) -> Result<u64, ProposeError> {
        let limit = self.options.propose_timeout;
        let answer = self.client.ask(LeaderRequest::ReadIndex, limit).await;
        let Ok(LeaderAnswer::Index(index)) = answer else { return Err(ProposeError::NoQuorum) };
        if tokio::time::timeout(limit, self.consensus.applied(index)).await != Ok(true) {
            return Err(ProposeError::NoQuorum);
        }
        let present = |incarnation| self.port.present_incarnation(incarnation);
        self.identity.finalize_incarnation(|| self.announced(), present).await;
        Ok(index)
    }

    /// Sends this node's address to the cluster unless it is known to have it. Returns true once
    /// the cluster has the address.
    ///
    /// The local log alone does not prove that: another copy of the data directory may have
    /// registered a different address since.
    async fn report_address(&self) -> bool {
        let info = self.port.info();
        let members = self.consensus.members();
        match members.get(&self.consensus.me()) {
            // Nothing to send: the recorded address is current, and a leader reaches this node.
            Some(known) if *known == info && self.has_leader().await => return true,
            Some(_) => {}
            // Try again later, because the log entry that admits this node has not arrived yet.
            None => return false,
        }
        let request = JoinRequest { node: self.consensus.me(), info };
        let body = Bytes::from(codec::encode(&request));
        for (_, member) in members.iter().filter(|(id, _)| **id != self.consensus.me()) {
            // Members accept only join connections from a node that may run on a copied directory.
            match self.port.ask_joining(&member.addr, kinds::MOVED, body.clone(), ASK_TIMEOUT).await
            {
                Ok(_) => return true,
                Err(RequestError::Failed { code: kinds::REFUSED, message }) => {
                    self.lifecycle.fail(&NotJoined::Refused { reason: message }.into());
                    return false;
                }
                Err(error) => {
                    tracing::debug!(node = %member.name, %error, "cannot report the new address yet");
                }
            }
        }
        // No other member took the request, or there is none: ask the leader directly.
        self.client.ask(LeaderRequest::Move(request), self.options.propose_timeout).await.is_ok()
    }

    /// Whether this node knows a leader, or learns of one within two election timeouts.
    async fn has_leader(&self) -> bool {
        // A restored node starts no election, so it would never forget the leader of its old copy.
        if self.voting.is_restored() {
            return false;
        }
        let limit = self.options.election * 2;
        tokio::time::timeout(limit, self.consensus.led_by_another(None)).await.is_ok()
    }
}
