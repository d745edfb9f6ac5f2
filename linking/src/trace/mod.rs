//! Starts and ends traces, and continues them in linked clusters and sites (decision 58).
//!
//! A trace is a replicated setting (`stored`), and each node records its own events. A trace that a
//! remote has started is stored in the same way, and each node sends its events there (`task`).

mod receive;
mod remote;
mod stored;
mod task;

pub use stored::{TRACE_SECONDS_MAX, TRACES_MAX};

use spanmq_sites::{Site, login_name};
use spanmq_state::State;
use spanmq_supervisor::Supervisor;
use spanmq_trace::{Selector, Spec, tracer};

use crate::Linking;
use crate::context::Common;
use remote::Remote;

/// A trace continues in at most this many links and sites.
pub const TRACE_REMOTES_MAX: usize = 16;

/// Why a trace was not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotStarted {
    NoQuorum,
    TooMany,
    UnknownRemote(String),
}

pub(crate) fn start(common: &Common, supervisor: &Supervisor) {
    let common = common.clone();
    supervisor.spawn("traces", move || task::run(common.clone()));
}

impl Linking {
    /// Applies the replicated list of traces on this node.
    pub fn follow_traces(&self) {
        stored::follow(&self.common);
        if !tracer().all().is_empty() {
            self.registry.inbox.wake.notify_one();
        }
    }

    /// The stored traces with their IDs, and the present time by the clock of their start and end.
    #[must_use]
    pub fn traces(&self) -> (Vec<(String, Spec)>, u64) {
        (self.common.ports.cluster.get(stored::all), self.common.ports.cluster.date_ms())
    }

    /// Starts a trace of `seconds`, and returns its ID. It continues in the links and sites `named`, or
    /// else in all that it concerns. The oldest ended trace is deleted if there is no room.
    ///
    /// # Errors
    /// [`NotStarted`].
    pub async fn start_trace(
        &self,
        mut spec: Spec,
        seconds: u64,
        named: Option<&[String]>,
    ) -> Result<String, NotStarted> {
        let (mut own, now_ms) = self.traces();
        own.retain(|(_, it)| it.origin.is_none());
        (spec.remotes, spec.remotes_omitted) = match named {
            Some(names) => (names.iter().map(|it| self.named(it)).collect::<Result<_, _>>()?, 0),
            None => self.concerned(&spec.selector),
        };
        if own.len() >= TRACES_MAX {
            let ended = own.iter().filter(|(_, it)| it.ends_ms <= now_ms);
            let (oldest, _) = ended.min_by_key(|(_, it)| it.ends_ms).ok_or(NotStarted::TooMany)?;
            self.delete_trace(oldest).await;
        }
        (spec.started_ms, spec.ends_ms) = (now_ms, now_ms + seconds * 1_000);
        let id = format!("{:016x}", rand::random::<u64>());
        let is_stored = stored::put(&self.common, &id, Some(&spec)).await;
        self.follow_traces();
        is_stored.then_some(id).ok_or(NotStarted::NoQuorum)
    }

    /// Ends a trace and discards its events. Returns false without a quorum.
    pub async fn delete_trace(&self, id: &str) -> bool {
        stored::put(&self.common, id, None).await
    }

    fn named(&self, name: &str) -> Result<String, NotStarted> {
        let find = |name: &str| Remote::find(&self.common, name);
        let remote = find(name).or_else(|| find(&login_name(name)));
        remote.map(|it| it.name()).ok_or_else(|| NotStarted::UnknownRemote(name.to_owned()))
    }

    /// The remotes in which a trace can continue, and how many are left out. If the sites are too many,
    /// none is chosen, because any choice would be arbitrary.
    fn concerned(&self, selector: &Selector) -> (Vec<String>, usize) {
        let state = self.common.ports.cluster.get(State::clone);
        let name = |remote: Remote| remote.outward(selector).map(|_| remote.name());
        let sites = Site::names(&state).filter_map(|it| Site::find(&state, it));
        let sites: Vec<_> = sites.map(|it| Remote::Site(it.into())).filter_map(name).collect();
        let mut chosen: Vec<_> =
            self.registry.all().into_iter().map(Remote::of_link).filter_map(name).collect();
        chosen.sort();
        let all = chosen.len() + sites.len();
        chosen.extend(sites.into_iter().filter(|_| all <= TRACE_REMOTES_MAX));
        chosen.truncate(TRACE_REMOTES_MAX);
        let omitted = all - chosen.len();
        (chosen, omitted)
    }
}
