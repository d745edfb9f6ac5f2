//! Tells the on-demand sites that are connected to this node which filters the hub needs from them.

use std::collections::{BTreeSet, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use spanmq_host::spawn_blocking;
use spanmq_link_protocol::crossing::sent_for_route;
use spanmq_link_protocol::hub::demand_for;
use spanmq_link_protocol::subscribers::{Change, Subscriber};
use spanmq_link_protocol::topics::site_demand;
use spanmq_sites::Site;
use spanmq_state::State;
use spanmq_topic::{Subscription, intersect};

use super::{Hub, PAUSE_FACTOR, PAUSE_MIN, Reporter, Requested};
use crate::context::Common;
use crate::nodes;
use crate::ports::{BoxFuture, InterestEvent, InterestStream};
use crate::subacks::HOLD_MAX;
use crate::subscriptions::{Changed, Follower};

/// With more changed filters than this, all sites are updated instead of those that they concern.
const CHANGED_MAX: usize = 1_000;

/// What the hub needs besides the routes and persistent subscriptions of the cluster.
#[derive(Default)]
struct Others {
    /// The subscriptions of this node's clean sessions.
    local: HashSet<Subscription>,
    /// The filters of the messages that the hub's own links send on.
    of_links: BTreeSet<Arc<str>>,
    /// The digests of the remotes and sites, and the revisions of the links, when they were last read.
    version: Option<[u64; 3]>,
    /// The changes that the follower's index lacks.
    pending: Vec<Change>,
}

fn local_change(subscription: &Subscription, is_present: bool) -> Change {
    let subscriber = Subscriber::Local(subscription.to_string().into());
    (subscription.filter().as_str().into(), subscriber, is_present)
}

impl Others {
    fn note_local(&mut self, event: InterestEvent) {
        let changes = match event {
            InterestEvent::Changes(changes) => changes,
            InterestEvent::Snapshot(all) => {
                let before = self.local.iter().map(|it| (it.clone(), false));
                before.chain(all.into_iter().map(|it| (it, true))).collect()
            }
        };
        for (subscription, is_present) in changes {
            self.pending.push(local_change(&subscription, is_present));
            match is_present {
                true => self.local.insert(subscription),
                false => self.local.remove(&subscription),
            };
        }
    }

    /// Reads what the links need, if they have changed. Returns whether the sites may have changed.
    async fn read_links(&mut self, common: &Common) -> bool {
        let areas = common.ports.cluster.get(|it| it.digest().areas);
        let ([_, _, _, _, remotes, ..], [.., access, _]) = (areas, areas);
        let links = common.registry.all();
        let revisions = links.iter().map(|it| it.applied.load(Ordering::Acquire)).sum();
        let before = self.version.replace([remotes, revisions, access]);
        if before.is_none_or(|it| it[..2] != [remotes, revisions]) {
            let links = Vec::from_iter(links.iter().map(|it| it.entry.read().config.clone()));
            let state = common.ports.cluster.get(State::clone);
            let read = move || {
                let mut all = BTreeSet::new();
                for link in links.iter().filter(|link| link.enable) {
                    let sent = link.send().map(|send| link.prefixes.here(send)).unwrap_or_default();
                    let learnt =
                        state.remotes().peer(&link.name).into_iter().flat_map(|it| it.filters());
                    let learnt = learnt.flat_map(|filter| sent_for_route(link, filter));
                    all.extend(sent.into_iter().chain(learnt).map(|it| Arc::from(it.as_str())));
                }
                all
            };
            let now = spawn_blocking(read).await.unwrap_or_default();
            let changed = self.of_links.symmetric_difference(&now);
            self.pending.extend(changed.map(|it| (it.clone(), Subscriber::Link, now.contains(it))));
            self.of_links = now;
        }
        before.is_none_or(|it| it[2] != access)
    }

    /// Brings the follower's index up to date. Returns the changed filters, or `None` for all.
    fn merge(&mut self, follower: &mut Follower, changed: Changed) -> Option<Vec<Arc<str>>> {
        let Changed::Filters(mut filters, _) = changed else {
            let local = self.local.iter().map(|it| local_change(it, true));
            let of_links = self.of_links.iter().map(|it| (it.clone(), Subscriber::Link, true));
            local.chain(of_links).for_each(|it| _ = follower.subscribers.apply(it));
            self.pending.clear();
            return None;
        };
        let effective = self.pending.drain(..).filter(|it| follower.subscribers.apply(it.clone()));
        filters.extend(effective.map(|(filter, ..)| filter));
        Some(filters).filter(|it| it.len() <= CHANGED_MAX)
    }
}

impl Hub {
    /// Runs until the node stops.
    pub(super) async fn send_demand(self: Arc<Self>, common: Common) {
        loop {
            self.has_new_site.notified().await;
            self.clone().follow_demand(&common).await;
            self.is_updating.store(false, Ordering::SeqCst);
        }
    }

    /// Sends each site its demand whenever that changes, until no on-demand site is connected here.
    async fn follow_demand(self: Arc<Self>, common: &Common) -> Option<()> {
        let next = async |mut it: Box<dyn InterestStream>| Some((it.next().await, it));
        let mut local = pin!(stream::unfold(common.ports.interest.follow(), next));
        let mut follower = Follower::new(common.ports.cluster.clone(), Arc::new(|_| true));
        let (mut others, mut pause) = (Others::default(), Duration::ZERO);
        // The first event is a snapshot of all local subscriptions.
        others.note_local(local.next().await?);
        while self.sites.lock().values().any(Reporter::wants_demand) {
            let until = tokio::time::Instant::now() + pause;
            while tokio::time::Instant::now() < until
                && let Ok(Some(event)) = tokio::time::timeout_at(until, local.next()).await
            {
                others.note_local(event);
            }
            self.is_updating.store(true, Ordering::SeqCst);
            let changed;
            (follower, changed) = follower.catch_up().await?;
            let have_sites_changed = others.read_links(common).await;
            let is_idle = matches!(&changed, Changed::Filters(it, _) if it.is_empty())
                && others.pending.is_empty()
                && !have_sites_changed
                && self.concerned(Some(&[])).is_empty();
            pause = PAUSE_MIN;
            if !is_idle {
                let (hub, state) = (self.clone(), common.ports.cluster.get(State::clone));
                let compute = move || {
                    let changed =
                        others.merge(&mut follower, changed).filter(|_| !have_sites_changed);
                    let began = Instant::now();
                    let wanted = wanted(&state, &follower, hub.concerned(changed.as_deref()));
                    (wanted, began.elapsed(), follower, others)
                };
                let (wanted, took);
                (wanted, took, follower, others) = spawn_blocking(compute).await.ok()?;
                pause = PAUSE_MIN.max(took * PAUSE_FACTOR);
                let _ =
                    tokio::time::timeout(HOLD_MAX, join_all(self.publish_demand(common, wanted)))
                        .await;
            }
            self.is_updating.store(false, Ordering::SeqCst);
        }
        Some(())
    }

    /// The sites whose demand is due, or may depend on the `changed` filters. `None` stands for all.
    fn concerned(&self, changed: Option<&[Arc<str>]>) -> Vec<String> {
        let overlaps = |offered: &String| {
            changed.is_none_or(|all| all.iter().any(|it| intersect(it, offered).is_some()))
        };
        let is_concerned = |site: &Reporter| {
            let offered = site.last_sent.iter().flat_map(|(sent, _)| &sent.offered);
            site.is_due() || changed.is_none() || offered.into_iter().any(overlaps)
        };
        let sites = self.sites.lock();
        let concerned = sites.iter().filter(|(_, site)| site.wants_demand() && is_concerned(site));
        concerned.map(|(name, _)| name.clone()).collect()
    }

    /// Sends each site its demand, if that has changed or is due. Each future completes once a
    /// site's session has the message.
    fn publish_demand(&self, common: &Common, all: Vec<(String, Requested)>) -> Vec<BoxFuture<()>> {
        let (mut sites, mut queued) = (self.sites.lock(), Vec::new());
        for (name, demand) in all {
            let Some(site) = sites.get_mut(&name) else { continue };
            if site.is_due() || site.last_sent.as_ref().is_some_and(|(sent, _)| *sent != demand) {
                let payload = nodes::json(&demand.wanted).into();
                queued.push(common.ports.publish.answer(site_demand(&name), Bytes::new(), payload));
                site.last_sent = Some((demand, Instant::now()));
            }
        }
        queued
    }
}

fn wanted(state: &State, follower: &Follower, sites: Vec<String>) -> Vec<(String, Requested)> {
    let of_site = |name: String| {
        let offered = Site::find(state, &name)?.admitted().sent_at_hub();
        let wanted = demand_for(&follower.subscribers, &name, &offered);
        Some((name, Requested { offered, wanted }))
    };
    sites.into_iter().filter_map(of_site).collect()
}
