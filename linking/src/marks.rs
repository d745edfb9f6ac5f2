//! The marks by which the nodes know of a link backlog that later messages must wait for. `order::moves`
//! and `order::recovery` set and remove them.
//!
//! Clocks differ, step and slew, so messages are compared with marks by a *logical time*. A message gets
//! the time of the newest mark that its node has seen, plus one. A new mark is later than all of those.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use spanmq_state::command::{ClusterCommand, RECOVERY_LEVEL};
use spanmq_state::{Command, Millis, NodeId, State};

use crate::buffer::Hold;

const PREFIX: &str = "links.backlog/";
/// Followed by the time of the newest mark, which this keeps after the mark's removal. The time is in the
/// key, so that a concurrent proposal cannot replace it with an earlier one.
const NEWEST: &str = "links.newest_mark/";
/// The least by which a new mark is later than the newest. Messages take one millisecond of that, and each
/// recovery of a part of their log takes another.
const GAP_MS: Millis = 8;

/// Why a mark was set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::EnumString, strum::IntoStaticStr)]
pub(crate) enum Cause {
    /// The node has moved a home by plan. Later messages have waited since the mark's date.
    #[strum(serialize = "true")]
    Move,
    /// A home of the node has failed over, and the node may have lost its backlog. Only the primary of
    /// its first home, which has the copies, replaces or removes the mark.
    #[strum(serialize = r#""failure""#)]
    Failure,
    /// The node has the backlog after a failure. Later messages may have left before the mark was set.
    #[strum(serialize = r#""aftermath""#)]
    Aftermath,
}

/// Says that `node` has unacknowledged messages from up to `until_ms` in a class of a link.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Mark {
    pub(crate) link: Arc<str>,
    pub(crate) class: Arc<str>,
    pub(crate) node: NodeId,
    pub(crate) until_ms: Millis,
    pub(crate) cause: Cause,
}

impl Mark {
    /// The marks in the replicated state.
    pub(crate) fn all(state: &State) -> impl Iterator<Item = Self> {
        state.cluster().settings_below(PREFIX).filter_map(|(key, it)| Self::parse(key, &it.value))
    }

    /// The time for new marks. It is `date_ms`, unless the clock is behind an earlier mark.
    pub(crate) fn next_ms(state: &State, date_ms: Millis) -> Millis {
        date_ms.max(newest_ms(state) + GAP_MS)
    }

    /// The commands that set new marks.
    pub(crate) fn set_new(state: &State, marks: &[Self]) -> Vec<Command> {
        let Some(new_ms) = marks.iter().map(|it| it.until_ms).max() else { return Vec::new() };
        let earlier = kept_ms(state).filter(|ms| *ms < new_ms).map(|ms| (ms, None));
        let kept = [(new_ms, Some("kept".into()))].into_iter().chain(earlier).map(|(ms, value)| {
            let key = format!("{NEWEST}{ms}").into();
            Command::Cluster(ClusterCommand::PutSetting { key, value })
        });
        kept.chain(marks.iter().map(Self::set)).collect()
    }

    /// Whether the backlog is recovered from its copies as soon as its node is down. After a planned
    /// move, it waits for the node's restart instead.
    pub(crate) fn follows_failure(&self) -> bool {
        self.cause != Cause::Move
    }

    pub(crate) fn set(&self) -> Command {
        self.put(Some(<&str>::from(self.cause).into()))
    }

    pub(crate) fn remove(&self) -> Command {
        self.put(None)
    }

    fn put(&self, value: Option<Arc<str>>) -> Command {
        let key = format!("{PREFIX}{}/{}/{}/{}", self.link, self.node, self.until_ms, self.class);
        Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value })
    }

    fn parse(key: &str, value: &str) -> Option<Self> {
        let mut parts = key.strip_prefix(PREFIX)?.splitn(4, '/');
        let (link, node, until_ms) = (parts.next()?, parts.next()?, parts.next()?);
        let (node, until_ms) = (node.parse().ok()?, until_ms.parse().ok()?);
        let cause = value.parse().unwrap_or(Cause::Aftermath);
        Some(Self { link: link.into(), class: parts.next()?.into(), node, until_ms, cause })
    }
}

fn kept_ms(state: &State) -> impl Iterator<Item = Millis> {
    let all = state.cluster().settings_below(NEWEST);
    all.filter_map(|(key, _)| key.strip_prefix(NEWEST)?.parse().ok())
}

fn newest_ms(state: &State) -> Millis {
    Mark::all(state).map(|it| it.until_ms).chain(kept_ms(state)).max().unwrap_or(0)
}

/// The marks in the replicated state, as this node last read them.
#[derive(Default)]
pub(crate) struct Marks {
    /// By link: this node's marks, and those of the others.
    by_link: RwLock<HashMap<Arc<str>, [Vec<Mark>; 2]>>,
    /// Zero while no other node can have marks, or cannot read a record with a logical time.
    logical_ms: AtomicU64,
    pub(crate) changed: tokio::sync::Notify,
}

impl Marks {
    pub(crate) fn read(&self, me: NodeId, state: &State) {
        let mut by_link = HashMap::<_, [Vec<_>; 2]>::new();
        for mark in Mark::all(state) {
            by_link.entry(mark.link.clone()).or_default()[usize::from(mark.node != me)].push(mark);
        }
        let has_any = !by_link.is_empty();
        let mut known = self.by_link.write();
        if *known != by_link {
            let all = by_link.values().flatten().flatten();
            let all = all.map(|it| (&it.class, it.node, it.until_ms, it.cause));
            tracing::debug!(marks = ?Vec::from_iter(all), "the marks of link backlogs have changed");
        }
        let cluster = state.cluster();
        if cluster.features() >= RECOVERY_LEVEL && cluster.members().nth(1).is_some() {
            self.logical_ms.fetch_max(newest_ms(state) + 1, Ordering::Relaxed);
        }
        *known = by_link;
        drop(known);
        if has_any {
            self.changed.notify_one();
        }
    }

    /// The date of this node's first planned move whose mark covers the logical time `at_ms`.
    pub(crate) fn own(&self, link: &str, class: &str, at_ms: Millis) -> Option<Millis> {
        let by_link = self.by_link.read();
        let marks = by_link.get(link)?[0].iter();
        let marks = marks.filter(|it| *it.class == *class && it.cause == Cause::Move);
        marks.map(|it| it.until_ms).filter(|until_ms| at_ms <= *until_ms).min()
    }

    /// The logical time for a message that is buffered now.
    pub(crate) fn logical_ms(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.logical_ms.load(Ordering::Relaxed))
    }

    /// What the marks of a link hold back.
    pub(crate) fn holds(&self, link: &str) -> Vec<Hold> {
        let by_link = self.by_link.read();
        let Some([own, others]) = by_link.get(link) else { return Vec::new() };
        let hold =
            |it: &Mark, is_own| Hold { class: it.class.clone(), after_ms: it.until_ms, is_own };
        // After a failure, a part of this node's backlog may still be only in the copies.
        let elsewhere = others.iter().chain(own.iter().filter(|it| it.cause == Cause::Failure));
        own.iter().map(|it| hold(it, true)).chain(elsewhere.map(|it| hold(it, false))).collect()
    }

    /// The marks of the other nodes, or this node's own.
    pub(crate) fn list(&self, of_others: bool) -> Vec<Mark> {
        self.by_link.read().values().flat_map(|it| it[usize::from(of_others)].clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use spanmq_state::{Batch, Changes};

    use super::*;

    fn mark(node: NodeId, until_ms: Millis) -> Mark {
        Mark { link: "eu".into(), class: "a/b".into(), node, until_ms, cause: Cause::Move }
    }

    #[test]
    fn node_tells_its_own_marks_from_those_of_others() {
        let failure = Mark { cause: Cause::Failure, ..mark(1, 300) };
        let commands = [mark(1, 100), mark(1, 200), failure, mark(2, 150)].map(|it| it.set());
        let (mut state, marks) = (State::default(), Marks::default());
        state.apply(1, &Batch::new(commands.into()), &mut Changes::default());
        marks.read(1, &state);
        assert_eq!(marks.list(true), [mark(2, 150)]);
        let own = [100, 101, 201].map(|at_ms| marks.own("eu", "a/b", at_ms));
        assert_eq!(own, [Some(100), Some(200), None]);
        assert_eq!((marks.own("eu", "other", 0), marks.own("us", "a/b", 0)), (None, None));
    }

    #[test]
    fn new_mark_is_later_than_a_removed_one_although_the_clock_has_gone_back() {
        let mut state = State::default();
        // Two nodes propose their marks at once.
        let commands = [mark(1, 5_000), mark(2, 4_000)].map(|old| {
            [Mark::set_new(&state, std::slice::from_ref(&old)), vec![old.remove()]].concat()
        });
        state.apply(1, &Batch::new(commands.concat()), &mut Changes::default());
        assert_eq!([100, 9_000].map(|now_ms| Mark::next_ms(&state, now_ms)), [5_008, 9_000]);
        let commands = Mark::set_new(&state, &[mark(1, 9_000)]);
        state.apply(2, &Batch::new(commands), &mut Changes::default());
        assert_eq!(Vec::from_iter(kept_ms(&state)), [9_000]);
    }
}
