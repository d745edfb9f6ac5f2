//! The marks by which the nodes know of a link backlog that later messages must wait for. `order::moves`
//! and `order::recovery` set and remove them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::RwLock;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, Millis, NodeId, State};

use crate::buffer::Hold;

const PREFIX: &str = "links.backlog/";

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

/// The marks in the replicated state, as this node last read them.
#[derive(Default)]
pub(crate) struct Marks {
    /// By link: this node's marks, and those of the others.
    by_link: RwLock<HashMap<Arc<str>, [Vec<Mark>; 2]>>,
    /// The time by the expiry clock of each mark's date. It is converted once, because that clock may
    /// still be slewing towards the cluster's, while buffered messages keep their times.
    times_ms: RwLock<BTreeMap<Millis, u64>>,
    pub(crate) changed: tokio::sync::Notify,
}

impl Marks {
    /// Takes the marks of `state`. The cluster clock is `offset_ms` ahead of the expiry clock.
    pub(crate) fn read(&self, me: NodeId, state: &State, offset_ms: i64) {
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
        // What this node buffers from now on is later than another's mark, whatever the clocks say.
        let now_ms = spanmq_clock::expiry_clock_ms();
        let time = |mark: &Mark| {
            let time_ms = mark.until_ms.saturating_add_signed(-offset_ms);
            (mark.until_ms, if mark.node == me { time_ms } else { time_ms.min(now_ms) })
        };
        update(
            &mut self.times_ms.write(),
            &by_link.values().flatten().flatten().map(time).collect(),
        );
        *known = by_link;
        drop(known);
        if has_any {
            self.changed.notify_one();
        }
    }

    /// The date of this node's first planned move whose mark covers a message with the date `at_ms`.
    pub(crate) fn own(&self, link: &str, class: &str, at_ms: Millis) -> Option<Millis> {
        let by_link = self.by_link.read();
        let marks = by_link.get(link)?[0].iter();
        let marks = marks.filter(|it| *it.class == *class && it.cause == Cause::Move);
        marks.map(|it| it.until_ms).filter(|until_ms| at_ms <= *until_ms).min()
    }

    /// The date of a mark by the expiry clock. `None` if the mark has been removed.
    pub(crate) fn time_ms(&self, mark: &Mark) -> Option<u64> {
        self.times_ms.read().get(&mark.until_ms).copied()
    }

    /// What the marks of a link hold back.
    pub(crate) fn holds(&self, link: &str) -> Vec<Hold> {
        let by_link = self.by_link.read();
        let Some([own, others]) = by_link.get(link) else { return Vec::new() };
        let hold = |it: &Mark, is_own| {
            let after_ms = self.time_ms(it).unwrap_or(it.until_ms);
            Hold { class: it.class.clone(), after_ms, is_own }
        };
        own.iter().map(|it| hold(it, true)).chain(others.iter().map(|it| hold(it, false))).collect()
    }

    /// The marks of the other nodes, or this node's own.
    pub(crate) fn list(&self, of_others: bool) -> Vec<Mark> {
        self.by_link.read().values().flat_map(|it| it[usize::from(of_others)].clone()).collect()
    }
}

/// Gives `times_ms` exactly the dates of `present`. Known ones keep their time, and new ones stay in order
/// with those, so that two nodes never wait for each other.
fn update(times_ms: &mut BTreeMap<Millis, u64>, present: &BTreeMap<Millis, u64>) {
    times_ms.retain(|date, _| present.contains_key(date));
    for (&date, &time_ms) in present {
        let least = times_ms.range(..date).next_back().map_or(0, |(_, it)| *it);
        let most = times_ms.range(date..).next().map_or(u64::MAX, |(_, it)| *it);
        times_ms.entry(date).or_insert(time_ms.clamp(least, most));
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
        marks.read(1, &state, 0);
        assert_eq!(marks.list(true), [mark(2, 150)]);
        let own = [100, 101, 201].map(|at_ms| marks.own("eu", "a/b", at_ms));
        assert_eq!(own, [Some(100), Some(200), None]);
        assert_eq!((marks.own("eu", "other", 0), marks.own("us", "a/b", 0)), (None, None));
    }

    #[test]
    fn mark_keeps_its_time_and_its_order_while_the_expiry_clock_slews() {
        let mut times_ms = BTreeMap::new();
        update(&mut times_ms, &[(1_000, 800), (2_000, 1_800)].into());
        update(&mut times_ms, &[1_000, 1_950, 2_000, 3_000].map(|it| (it, it)).into());
        assert_eq!(Vec::from_iter(times_ms.into_values()), [800, 1_800, 1_800, 3_000]);
    }
}
