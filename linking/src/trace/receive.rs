//! Handles what remotes say about traces.

use spanmq_link_protocol::control::TraceNews;
use spanmq_state::State;
use spanmq_topic::{check_filter, check_name, matches};
use spanmq_trace::{Cause, Kind, RemoteState, Selector, Spec, Step, Trace, tracer};

use super::remote::Remote;
use super::stored::{self, TRACE_SECONDS_MAX, TRACES_MAX};
use crate::context::Common;
use crate::ports::InterestEvent;

const ID_BYTES_MAX: usize = 32;
/// The limit for a selector's texts, and for the topics in one piece of news.
const TEXT_BYTES_MAX: usize = 4_096;
const TOPICS_MAX: usize = 32;
/// How many traces one remote can run here at once.
const OF_REMOTE_MAX: usize = 4;

pub(super) async fn news(common: &Common, name: &str, id: &str, news: TraceNews) {
    let Some(remote) = Remote::find(common, name) else { return };
    let trace = tracer().get(id).filter(|it| it.spec.shared_with().any(|it| it == name));
    match (news, trace) {
        (TraceNews::Start { selector, seconds }, _) => {
            let started = start(common, &remote, id, selector, seconds).await;
            if started.is_none() {
                let _ = remote.send(common, id, TraceNews::Refused).await;
            }
        }
        (TraceNews::Refused, Some(trace)) => trace.set_remote(name, RemoteState::NotAllowed),
        (TraceNews::Events { node, page }, Some(trace)) if trace.spec.origin.is_none() => {
            trace.receive(name, &node, page);
        }
        (TraceNews::Topics(topics), Some(trace)) if trace.is_running() => {
            explain(common, &remote, &trace, topics).await;
        }
        _ => {}
    }
}

/// Starts a remote's trace here, or ends it early. `None` if it is refused.
async fn start(
    common: &Common,
    remote: &Remote,
    id: &str,
    selector: Selector,
    seconds: u64,
) -> Option<()> {
    let (origin, now_ms) = (Some(remote.name()), common.ports.cluster.date_ms());
    let all = common.ports.cluster.get(stored::all);
    if let Some((_, known)) = all.iter().find(|(known, _)| known == id) {
        let is_allowed = known.origin == origin && remote.may_trace();
        if is_allowed && seconds == 0 && now_ms < known.ends_ms {
            stored::put(common, id, Some(&Spec { ends_ms: now_ms, ..known.clone() })).await;
        }
        return is_allowed.then_some(());
    }
    if seconds == 0 {
        return Some(());
    }
    let running = || all.iter().filter(|(_, it)| it.origin.is_some() && now_ms < it.ends_ms);
    let of_remote = || all.iter().filter(|(_, it)| it.origin == origin);
    let has_room = running().count() < TRACES_MAX
        && of_remote().filter(|(_, it)| now_ms < it.ends_ms).count() < OF_REMOTE_MAX
        && of_remote().count() < TRACES_MAX;
    let selector =
        remote.inward(selector).filter(|it| is_valid(id, it) && has_room && remote.may_trace())?;
    tracing::info!(remote = origin, trace = id, ?selector, seconds, "a remote has started a trace");
    let ends_ms = now_ms + seconds.min(TRACE_SECONDS_MAX) * 1_000;
    let spec = Spec {
        selector,
        started_ms: now_ms,
        ends_ms,
        origin,
        scope: remote.scope(),
        ..Spec::default()
    };
    // Without a quorum, the remote's next request tries again.
    stored::put(common, id, Some(&spec)).await;
    Some(())
}

fn is_valid(id: &str, Selector { client, topic, .. }: &Selector) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_hexdigit())
        && client.iter().chain(topic).all(|text| text.len() <= TEXT_BYTES_MAX)
        && topic.as_deref().is_none_or(|filter| check_filter(filter).is_ok())
}

/// Records why this cluster does not get the messages of these topics from the remote, if so.
async fn explain(common: &Common, remote: &Remote, trace: &Trace, topics: Vec<String>) {
    // A remote must not learn which topics beyond its scope have subscribers here.
    let is_of_link = trace.spec.origin.is_some() && matches!(remote, Remote::Link(..));
    let scope = trace.spec.scope.as_ref().filter(|_| is_of_link);
    let may_tell = |topic: &str| scope.is_none_or(|all| all.iter().any(|it| matches(topic, it)));
    let topics = topics.iter().take(TOPICS_MAX).filter(|it| it.len() <= TEXT_BYTES_MAX);
    let topics: Vec<_> = topics
        .filter(|it| check_name(it).is_ok())
        .filter_map(|it| remote.inward_topic(it))
        .filter(|(topic, _)| may_tell(topic))
        .collect();
    // A single node keeps the routes of its clean sessions out of the replicated state.
    let InterestEvent::Snapshot(local) = common.ports.interest.follow().next().await else {
        return;
    };
    let state = common.ports.cluster.get(State::clone);
    let scan = move || {
        let has_subscriber = |topic: &str| {
            local.iter().any(|it| it.filter().matches(topic))
                || state.routes().iter().any(|(filter, _)| matches(topic, filter))
        };
        Vec::from_iter(
            topics.into_iter().map(|(topic, may_cross)| (has_subscriber(&topic), may_cross, topic)),
        )
    };
    let name = remote.name();
    for (has_subscriber, may_cross, topic) in
        spanmq_host::spawn_blocking(scan).await.unwrap_or_default()
    {
        let cause = match (has_subscriber, may_cross) {
            (true, false) => Cause::LinkFilter,
            (false, false) => Cause::NoSubscriber,
            (false, true) if remote.sends_on_demand() => Cause::NoSubscriber,
            (_, true) => continue,
        };
        trace.record(Some(&topic), &Step::new(Kind::NotRequested).link(&*name).cause(cause));
    }
}
