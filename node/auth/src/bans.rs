//! This node's copy of the cluster's bans. It refuses CONNECTs, closes banned connections, and bans
//! flapping clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use spanmq_access::{Ban, BanKind, BanList, Flap, Flapping};
use spanmq_api::bans as stored;
use spanmq_config::FlappingDetect;
use spanmq_link_protocol::ids::belongs_to_link;
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::Client;
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_state::{Event, State};
use tokio::sync::Notify;

use super::link_access::is_own_ban;

/// Pause after each scan for banned connections, so that further bans are batched.
const SWEEP_PAUSE: Duration = Duration::from_millis(100);
/// How often the leader deletes expired bans, and how many per proposal.
const EXPIRY: (Duration, usize) = (Duration::from_secs(5), 1_000);
/// Delay before a flapping client is banned, so that the CONNECT that reached the limit completes,
/// as in EMQX. Later CONNECTs are refused meanwhile.
const FLAPPING_GRACE: Duration = Duration::from_millis(200);

pub(crate) struct Bans {
    list: RwLock<BanList>,
    /// Bans that have not yet been checked against the open connections.
    new: Mutex<BanList>,
    has_changed: Notify,
    /// Held during an update of the bans, so that concurrent updates cannot apply an older state
    /// after a newer one.
    updating: Mutex<()>,
    flapping: Option<(Mutex<Flapping>, FlappingDetect)>,
    flapping_detected: AtomicU64,
}

fn now_s() -> u64 {
    spanmq_clock::wall_ms() / 1_000
}

/// What bans are matched against.
#[derive(Clone, Copy)]
pub(crate) struct Who<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) username: Option<&'a str>,
    /// Known only after the login, so the bans are checked again then.
    pub(crate) is_unverified: bool,
    pub(crate) cert_cn: Option<&'a str>,
    pub(crate) peer: Option<SocketAddr>,
}

impl<'a> Who<'a> {
    pub(crate) fn of(client: &'a Client) -> Self {
        let (username, cert_cn) = (client.username.as_deref(), client.cert_cn.as_deref());
        let is_unverified = client.has_unverified_username();
        Self { client_id: &client.client_id, username, is_unverified, cert_cn, peer: client.peer }
    }

    /// A copied ban spares the link of its source, which must carry its deletion.
    fn find_in<'l>(self, list: &'l BanList, raft: &RaftNode) -> Option<&'l str> {
        let Self { client_id, username, is_unverified, cert_cn, peer } = self;
        let login = (username.filter(|_| !is_unverified), cert_cn);
        list.find_where((client_id, username, peer.map(|it| it.ip())), now_s(), |ban| {
            !(belongs_to_link(client_id) && is_own_ban(&raft.state(), ban, login))
        })
    }
}

impl Bans {
    pub(crate) fn new(settings: &FlappingDetect) -> Self {
        let window_ms = u64::try_from(settings.window_time.as_millis()).unwrap_or(u64::MAX);
        let flapping = settings
            .enable
            .then(|| (Flapping::new(window_ms, settings.max_count).into(), settings.clone()));
        let (list, new, has_changed, updating, flapping_detected) = Default::default();
        Self { list, new, has_changed, updating, flapping, flapping_detected }
    }

    /// Returns the stored name of an active ban that matches this client.
    pub(crate) fn find(&self, raft: &RaftNode, who: Who<'_>) -> Option<String> {
        let list = self.list.read();
        who.find_in(Some(&*list).filter(|list| !list.is_empty())?, raft).map(str::to_owned)
    }

    pub(crate) fn active(&self, now_s: u64) -> usize {
        self.list.read().active(now_s)
    }

    /// Reloads the named ban from the replicated state, or all bans if `name` is `None`.
    pub(crate) fn update(&self, raft: &RaftNode, name: Option<&str>) {
        let _one = self.updating.lock();
        if let Some(name) = name {
            let ban = stored::find(&raft.state(), name);
            match ban {
                Some((ban, _)) => [&mut *self.list.write(), &mut *self.new.lock()]
                    .into_iter()
                    .for_each(|it| it.put(&ban)),
                None => [&mut *self.list.write(), &mut *self.new.lock()]
                    .into_iter()
                    .for_each(|it| it.remove(name)),
            }
        } else {
            let (state, mut list, mut new) =
                (State::clone(&raft.state()), BanList::default(), BanList::default());
            for ban in stored::all(&state, "") {
                list.put(&ban);
                new.put(&ban);
            }
            let _former = (
                std::mem::replace(&mut *self.list.write(), list),
                std::mem::replace(&mut *self.new.lock(), new),
            );
        }
        self.has_changed.notify_one();
    }

    /// Applies ban changes from the replicated state until the node stops.
    pub(crate) async fn follow(self: Arc<Self>, raft: RaftNode) {
        let mut events = raft.events(|event| matches!(event, Event::Ban { .. }));
        let mut heard = StateNotification::Missed;
        loop {
            let (bans, raft) = (self.clone(), raft.clone());
            let updating = spanmq_host::spawn_blocking(move || match heard {
                StateNotification::Missed => bans.update(&raft, None),
                StateNotification::Events(events) => events.iter().for_each(|event| {
                    if let Event::Ban { name } = event {
                        bans.update(&raft, Some(name));
                    }
                }),
            });
            let _ = updating.await;
            heard = events.next().await;
        }
    }

    /// Closes the connections that match new bans, until the node stops.
    pub(crate) async fn sweep(self: Arc<Self>, raft: RaftNode, broker: BrokerHandle) {
        loop {
            self.has_changed.notified().await;
            let metrics = broker.metrics();
            metrics
                .bans
                .add(i64::try_from(self.list.read().len()).unwrap_or(0) - metrics.bans.get());
            metrics.flapping_detected.add(self.flapping_detected.swap(0, Ordering::Relaxed));
            let (new, raft) = (std::mem::take(&mut *self.new.lock()), raft.clone());
            if !new.is_empty() {
                let is_banned = move |it: &Client| Who::of(it).find_in(&new, &raft).is_some();
                broker.close_banned(Arc::new(is_banned)).await;
            }
            tokio::time::sleep(SWEEP_PAUSE).await;
        }
    }

    /// Periodically deletes expired bans while this node is the leader.
    pub(crate) async fn expire(self: Arc<Self>, raft: RaftNode) {
        loop {
            tokio::time::sleep(EXPIRY.0).await;
            while raft.is_leader() {
                let names: Vec<_> =
                    self.list.read().ended(now_s()).take(EXPIRY.1).map(str::to_owned).collect();
                let ended = |name: &String| stored::delete_if_ended(&raft.state(), name, now_s());
                let commands: Vec<_> = names.iter().filter_map(ended).collect();
                if commands.is_empty() || raft.propose(commands).await.is_err() {
                    break;
                }
            }
        }
    }

    pub(crate) fn detects_flapping(&self) -> bool {
        self.flapping.is_some()
    }

    /// Counts a successful login. Returns false if the client is flapping and must be refused.
    pub(crate) fn count_login(self: &Arc<Self>, raft: &RaftNode, client_id: Arc<str>) -> bool {
        let Some((flapping, _)) = &self.flapping else { return true };
        let flap = flapping.lock().connected(spanmq_mqtt::expiry_clock_ms(), &client_id);
        if flap == Flap::Detected {
            tokio::spawn(self.clone().ban_flapping(raft.clone(), client_id));
        }
        flap != Flap::AboveLimit
    }

    async fn ban_flapping(self: Arc<Self>, raft: RaftNode, client_id: Arc<str>) {
        let Some((flapping, settings)) = &self.flapping else { return };
        tokio::time::sleep(FLAPPING_GRACE).await;
        let window = humantime::format_duration(settings.window_time);
        let ban = Ban {
            kind: BanKind::Clientid,
            who: client_id.to_string(),
            by: "flapping detector".into(),
            reason: format!("connected {} times within {window}", settings.max_count),
            at_s: now_s(),
            until_s: Some(now_s().saturating_add(settings.ban_time.as_secs() + 1)),
        };
        let command = stored::add(&raft.state(), &ban, now_s());
        // Propose the ban for the whole cluster. If that fails, only this node refuses the client,
        // until the time window in which its connects are counted ends.
        if raft.propose(Vec::from_iter(command)).await.is_ok() {
            tracing::warn!(?client_id, reason = ban.reason, "a flapping client is banned");
            self.flapping_detected.fetch_add(1, Ordering::Relaxed);
            self.update(&raft, Some(&ban.name()));
            flapping.lock().forget(&client_id);
        }
    }
}
