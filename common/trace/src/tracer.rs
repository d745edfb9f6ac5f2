//! The traces of one node, and the choice of those that record a step.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use crate::{Kind, Message, Spec, Step, Trace, Who, hex};

/// The user property of a traced message between a site and its hub: `MESSAGE/TRACE/TRACE…`. Their
/// link is plain MQTT, which carries neither the message's ID nor its publisher.
pub const MARK_PROPERTY: &str = "spanmq-trace";

#[derive(Debug, Default)]
pub struct Tracer {
    is_on: AtomicBool,
    traces: RwLock<Vec<Arc<Trace>>>,
}

impl Tracer {
    #[must_use]
    pub const fn new() -> Self {
        Self { is_on: AtomicBool::new(false), traces: RwLock::new(Vec::new()) }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Makes `specs` the traces of this node. Those that it has already keep their events. Each stops
    /// recording at its end, without another call. `now_ms` is the cluster's date at `now`.
    pub fn configure(&self, specs: Vec<(String, Spec)>, now: Instant, now_ms: u64) {
        let mut traces = self.traces.write();
        let trace = |(id, spec): (String, Spec)| {
            let ends_at = now + Duration::from_millis(spec.ends_ms.saturating_sub(now_ms));
            let known = traces.iter().find(|it| it.id == id && it.spec.origin == spec.origin);
            let trace = known.cloned().unwrap_or_else(|| Arc::new(Trace::new(id, spec, ends_at)));
            *trace.ends_at.write() = ends_at;
            trace
        };
        let configured: Vec<_> = specs.into_iter().map(trace).collect();
        self.is_on.store(configured.iter().any(|it| it.is_running()), Ordering::Relaxed);
        let removed = std::mem::replace(&mut *traces, configured);
        // Free the events of removed traces only after the workers can read the list again.
        drop(traces);
        drop(removed);
    }

    pub fn all(&self) -> Vec<Arc<Trace>> {
        self.traces.read().clone()
    }

    pub fn get(&self, id: &str) -> Option<Arc<Trace>> {
        self.traces.read().iter().find(|it| it.id == id).cloned()
    }

    /// Calls `visit` for each running trace, and returns whether any call returned true.
    fn each(&self, visit: impl FnMut(&Arc<Trace>) -> bool) -> bool {
        let traces = self.traces.read();
        traces.iter().filter(|it| it.is_running()).map(visit).fold(false, |any, it| any | it)
    }

    /// Reports a step of a message. Returns whether a trace follows the message from now on.
    pub fn message(&self, message: &Message<'_>, step: Step<'_>) -> bool {
        self.each(|trace| {
            let shown = marked_for(message, trace);
            trace.spec.may_show(message.topic)
                && (shown.is_some()
                    || trace.spec.selects(message, step.client)
                    || trace.is_awaited(message, step.client))
                && trace.record_message(message, shown, &step)
        })
    }

    /// Whether a trace follows the message with this ID.
    pub fn follows(&self, id: &[u8; 16]) -> bool {
        self.each(|trace| trace.follows(id))
    }

    /// Reports a step of a message of which only the ID is at hand.
    pub fn followed(&self, id: &[u8; 16], step: Step<'_>) {
        self.each(|trace| trace.record_followed(id, &step));
    }

    /// Reports a step of a client's connection, or of its subscription to `filter`.
    pub fn client(&self, who: Who<'_>, filter: Option<&str>, step: Step<'_>) {
        self.each(|trace| {
            let is_selected = trace.spec.selects_client(who, filter);
            let names_client = trace.spec.selects_client(who, None);
            if let Some(filter) = filter.filter(|_| names_client && step.kind == Kind::Subscribed) {
                trace.add_subscription(filter);
            }
            is_selected.then(|| trace.record(filter, &step.client(who))).is_some()
        });
    }

    /// Reports a step of a connection whose client ID is unknown.
    pub fn address(&self, ip: IpAddr, step: Step<'_>) {
        self.each(|trace| {
            trace.spec.selects_address(ip).then(|| trace.record(None, &step)).is_some()
        });
    }

    /// Reports that `count` messages have left a client's queue, `ids` among them. A trace of that
    /// client gets the number of those that it does not follow.
    pub fn lost(&self, who: Who<'_>, (count, ids): (usize, &[[u8; 16]]), step: Step<'_>) {
        let step = step.client(who);
        self.each(|trace| {
            let followed = ids.iter().filter(|id| trace.record_followed(id, &step)).count();
            let detail = || match count - followed {
                1 => "1 message that this trace has not followed".to_owned(),
                others => format!("{others} messages that this trace has not followed"),
            };
            let is_due = count > followed && trace.spec.selects_client(who, None);
            is_due.then(|| trace.record(None, &step.detail(&detail))).is_some()
        });
    }

    /// The value of [`MARK_PROPERTY`] for a message to `remote`, if a shared trace selects it.
    pub fn mark(&self, message: &Message<'_>, remote: &str) -> Option<String> {
        // A message from one site to another keeps its first ID.
        let first = message.mark.and_then(|mark| mark.split_once('/')).map(|(id, _)| id);
        let mut mark = first.map_or_else(|| hex(&message.id), str::to_owned);
        let is_marked = self.each(|trace| {
            let is_selected = trace.spec.shared_with().any(|it| it == remote)
                && trace.spec.may_show(message.topic)
                && (trace.spec.selects(message, None) || trace.follows(&message.id));
            is_selected.then(|| mark.extend(["/", &trace.id])).is_some()
        });
        is_marked.then_some(mark)
    }
}

/// The message's original ID, if its mark names `trace`.
fn marked_for<'a>(message: &Message<'a>, trace: &Trace) -> Option<&'a str> {
    let (id, traces) = message.mark?.split_once('/')?;
    traces.split('/').any(|it| it == trace.id).then_some(id)
}
