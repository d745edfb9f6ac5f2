//! Copies the cache of verified passwords between members, so that a failover or a rolling restart
//! does not hash them again. `spanmq_access::Verified` decides what a page contains.
//!
//! Each member keeps one query open at each peer, which answers when it has verified a password.
//! A failed query costs only hashes, so the peer is simply asked again.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use spanmq_access::CacheCursor;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;
use spanmq_supervisor::{Supervisor, ticker};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::access::Access;
use super::passwords::Passwords;

/// A query that finds nothing new is answered after this time.
const OPEN_MAX: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(35);
/// How long an answer waits for further passwords.
const GATHER: Duration = Duration::from_millis(100);
/// The pause after a failed query, and between checks for new members.
const PAUSE: Duration = Duration::from_secs(1);
/// A starting node waits at most this long for the cache of a peer, and reads the rest later.
const START_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Reader {
    raft: RaftNode,
    passwords: Passwords,
    kind: u16,
    /// The peers that the starting node still waits for.
    awaited: watch::Sender<BTreeSet<NodeId>>,
}

impl Access {
    /// Shares verified passwords through queries of `kind`, until the node stops. Resolves when one
    /// peer's cache is here or no peer answers, and after a second at the latest.
    pub async fn share_passwords(&self, raft: &RaftNode, kind: u16, supervisor: &Supervisor) {
        let passwords = self.passwords.clone();
        raft.peers().on_query(kind, move |_, request| {
            let passwords = passwords.clone();
            async move { Ok(answer(&passwords, &request).await) }
        });
        let (awaited, mut left) = watch::channel(peers(raft));
        let passwords = self.passwords.clone();
        let reader = Reader { raft: raft.clone(), passwords, kind, awaited };
        supervisor.spawn("verified passwords", move || reader.clone().follow_members());
        let _ = tokio::time::timeout(START_WAIT_MAX, left.wait_for(BTreeSet::is_empty)).await;
    }
}

/// Returns the page that `request` asks for, or nothing if the request is malformed.
async fn answer(passwords: &Passwords, request: &[u8]) -> Bytes {
    let Some((cursor, _)) = CacheCursor::split(request) else { return Bytes::new() };
    let mut added = passwords.watch_verified();
    if passwords.cache().is_read(cursor) {
        let _ = tokio::time::timeout(OPEN_MAX, added.changed()).await;
        tokio::time::sleep(GATHER).await;
    }
    passwords.cache().page(cursor).into()
}

fn peers(raft: &RaftNode) -> BTreeSet<NodeId> {
    let me = raft.id();
    raft.state().cluster().members().map(|member| member.id).filter(|id| *id != me).collect()
}

impl Reader {
    async fn follow_members(self) {
        let (mut ticks, mut tasks, mut followed) = (ticker(PAUSE), JoinSet::new(), BTreeSet::new());
        loop {
            while let Some(Ok(peer)) = tasks.try_join_next() {
                followed.remove(&peer);
            }
            for peer in peers(&self.raft).into_iter().filter(|peer| followed.insert(*peer)) {
                tasks.spawn(self.clone().follow(peer));
            }
            ticks.tick().await;
        }
    }

    /// Reads the cache of `peer`, and returns `peer` when it is no longer a member.
    async fn follow(self, peer: NodeId) -> NodeId {
        let mut cursor = CacheCursor::default();
        while peers(&self.raft).contains(&peer) {
            let request = cursor.to_bytes().into();
            let page = self.raft.peers().query(peer, self.kind, request, QUERY_TIMEOUT).await;
            let next = page.ok().and_then(|page| self.passwords.cache().learn(&page));
            if let Some(next) = next {
                cursor = next;
                if cursor.has_caught_up() {
                    self.awaited.send_modify(BTreeSet::clear);
                }
            } else {
                self.awaited.send_if_modified(|awaited| awaited.remove(&peer));
                tokio::time::sleep(PAUSE).await;
            }
        }
        peer
    }
}
