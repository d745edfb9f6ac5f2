//! The task that runs this node's part of all traces: it deletes ended ones, asks remotes to continue
//! running ones, and sends a remote the events of its own. Without traces it sleeps.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_link_protocol::control::TraceNews;
use spanmq_trace::{Cause, Kind, RemoteState, SUBSCRIPTIONS_MAX, Step, Trace, tracer};

use super::remote::Remote;
use super::{receive, stored};
use crate::context::Common;
use crate::trace_steps::Waiting;

const PERIOD: Duration = Duration::from_millis(250);
/// The pause before a remote is asked again, which may have missed the request.
const ASK_PERIOD: Duration = Duration::from_secs(3);
/// How many events a node sends to a remote in each period, and in all.
const EVENTS_AT_ONCE: usize = 50;
const EVENTS_SENT_MAX: usize = 2_000;
/// How long an ended trace stays: for its administrator to read, or for its last events to be sent.
const OWN_KEPT_MS: u64 = 600_000;
const REMOTE_KEPT_MS: u64 = 15_000;

/// What this node has sent of one trace.
struct Sharing {
    trace: Arc<Trace>,
    asked_at: Option<Instant>,
    /// For each remote, the number of topics that it was told about.
    topics: HashMap<String, usize>,
    /// The number of sent events, and of dropped ones that were reported. `None` at first.
    events: Option<(usize, u64)>,
    events_at: Option<Instant>,
}

pub(super) async fn run(common: Common) {
    let (inbox, mut all) = (&common.registry.inbox, Vec::<Sharing>::new());
    loop {
        stored::follow(&common);
        for (remote, id, news) in inbox.take() {
            receive::news(&common, &remote, &id, news).await;
        }
        let (traces, mut before) = (tracer().all(), std::mem::take(&mut all));
        for trace in traces {
            let known = before.iter().position(|it| Arc::ptr_eq(&it.trace, &trace));
            let mut sharing =
                known.map_or_else(|| Sharing::new(trace), |at| before.swap_remove(at));
            sharing.step(&common).await;
            all.push(sharing);
        }
        for deleted in before.iter().filter(|it| it.asked_at.is_some()) {
            deleted.ask(&common, 0).await;
        }
        remove_ended(&common).await;
        match all.is_empty() {
            true => inbox.wake.notified().await,
            false => drop(tokio::time::timeout(PERIOD, inbox.wake.notified()).await),
        }
    }
}

/// On the leader, deletes the traces that are no longer needed or allowed.
async fn remove_ended(common: &Common) {
    if !common.ports.leader.leading() {
        return;
    }
    let now_ms = common.ports.cluster.date_ms();
    for (id, spec) in common.ports.cluster.get(stored::all) {
        let kept_ms = if spec.origin.is_some() { REMOTE_KEPT_MS } else { OWN_KEPT_MS };
        let is_allowed =
            |name: &str| Remote::find(common, name).is_some_and(|it| it.may_continue(&spec));
        if now_ms >= spec.ends_ms + kept_ms || !spec.origin.as_deref().is_none_or(is_allowed) {
            stored::put(common, &id, None).await;
        }
    }
}

impl Sharing {
    fn new(trace: Arc<Trace>) -> Self {
        Self { trace, asked_at: None, topics: HashMap::new(), events: None, events_at: None }
    }

    async fn step(&mut self, common: &Common) {
        if self.trace.is_running() {
            self.watch_links(common);
            self.watch_subscriptions(common);
            if common.ports.leader.leading()
                && self.asked_at.is_none_or(|at| at.elapsed() >= ASK_PERIOD)
            {
                self.asked_at = Some(Instant::now());
                let left_ms =
                    self.trace.spec.ends_ms.saturating_sub(common.ports.cluster.date_ms());
                self.ask(common, left_ms.div_ceil(1_000)).await;
            }
            self.send_topics(common).await;
        }
        self.send_events(common).await;
    }

    /// Records when a link with a traced message stops or resumes sending.
    fn watch_links(&self, common: &Common) {
        for (link, before) in self.trace.links() {
            let waits = common.registry.get(&link).map_or(Waiting::DISABLED, |it| Waiting::of(&it));
            if waits.cause.map(|it| it.code()) != before.as_deref() {
                let step = Step::new(Kind::LinkChanged).link(&*link).cause(waits.cause);
                self.trace.record(None, &step.detail(&|| waits.detail()));
            }
            // A class may be exempt from the cap, and a disabled link takes no messages.
            let holds_all = |it: &Cause| ![Cause::VolumeUsedUp, Cause::LinkDisabled].contains(it);
            if let Some(cause) = waits.cause.filter(holds_all) {
                self.trace.explain_waiting(&link, cause);
            }
        }
    }

    /// Learns the subscriptions of the traced client's persistent session, which may be on another node.
    fn watch_subscriptions(&self, common: &Common) {
        let Some(client) = &self.trace.spec.selector.client else { return };
        common.ports.cluster.get(|state| {
            let all = state.sessions().get(client).into_iter().flat_map(|it| it.subscriptions());
            all.take(SUBSCRIPTIONS_MAX).for_each(|it| self.trace.add_subscription(&it.filter));
        });
    }

    /// Asks the remotes to continue the trace for `seconds`.
    async fn ask(&self, common: &Common, seconds: u64) {
        let Trace { id, spec, .. } = &*self.trace;
        for name in &spec.remotes {
            let remote = Remote::find(common, name);
            let sent = match remote.and_then(|it| Some((it.outward(&spec.selector)?, it))) {
                Some((selector, remote)) => {
                    remote.send(common, id, TraceNews::Start { selector, seconds }).await
                }
                None => Err(RemoteState::Unsupported),
            };
            if self.trace.remotes().get(name).is_none_or(|it| *it < RemoteState::NotAllowed) {
                self.trace.set_remote(name, sent.err().unwrap_or(RemoteState::Pending));
            }
        }
    }

    async fn send_topics(&mut self, common: &Common) {
        for name in self.trace.spec.shared_with() {
            let told = self.topics.entry(name.clone()).or_default();
            let topics = self.trace.topics(*told);
            let Some(remote) = (!topics.is_empty()).then(|| Remote::find(common, name)).flatten()
            else {
                continue;
            };
            let there: Vec<_> = topics.iter().filter_map(|it| remote.outward_topic(it)).collect();
            if there.is_empty()
                || remote.send(common, &self.trace.id, TraceNews::Topics(there)).await
                    != Err(RemoteState::Unreachable)
            {
                *told += topics.len();
                // The remote is not told about these, so it cannot say why it has not got them.
                for topic in topics.iter().filter(|it| remote.is_hidden(it)) {
                    let step = Step::new(Kind::NotRequested).link(&**name).cause(Cause::NotInSend);
                    self.trace.record(Some(topic), &step);
                }
            }
        }
    }

    /// Sends new events to the remote that has started the trace. The first page may be empty, and
    /// tells it that this node records.
    async fn send_events(&mut self, common: &Common) {
        let Some(origin) = &self.trace.spec.origin else { return };
        let (sent, _) = self.events.unwrap_or_default();
        let mut page = self.trace.page(sent, EVENTS_AT_ONCE.min(EVENTS_SENT_MAX - sent));
        if sent == EVENTS_SENT_MAX {
            page.dropped += self.trace.event_count().saturating_sub(sent) as u64;
        }
        let now = Some((sent + page.events.len(), page.dropped));
        if now == self.events || self.events_at.is_some_and(|at| at.elapsed() < PERIOD) {
            return;
        }
        let Some(remote) =
            Remote::find(common, origin).filter(|it| it.may_continue(&self.trace.spec))
        else {
            return;
        };
        let news = TraceNews::Events { node: common.node.to_string(), page };
        if remote.send(common, &self.trace.id, news).await.is_ok() {
            (self.events, self.events_at) = (now, Some(Instant::now()));
        }
    }
}
