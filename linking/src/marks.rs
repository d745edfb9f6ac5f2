//! The marks by which the nodes know of a link backlog that later messages must wait for. `order::moves`
//! and `order::recovery` set and remove them.
//!
//! Clocks differ, step and slew, so messages are compared with marks by a *logical time*. A message gets
//! the time of the newest mark that its node has seen, plus one. A new mark is later than all of those.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, Millis, NodeId, State};

use crate::buffer::Hold;

const PREFIX: &str = "links.backlog/";
/// Followed by the time of the newest mark, which this keeps after the mark's removal. The time is in the
/// key, so that a concurrent proposal cannot replace it with an earlier one.
const NEWEST: &str = "links.newest_mark/";
/// The least by which a new mark is later than the newest. Messages take one millisecond of that, and each
/// recovery of a part of their log takes another.
const GAP_MS: Millis = 8;
/// Follows the time in the key of a restart's mark, so that no other mark replaces it.
const RESTART: &str = ".restart";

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
    /// The node has restarted with another mark of this time, and may have lost that backlog. Only the
    /// primary of its first home removes the mark.
    #[strum(serialize = r#""restart""#)]
    Restart,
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

    /// A restart's mark for each mark of `node`. Lost logs are recovered one by one, so these keep a newer
    /// log behind an older one that is still only in the copies.
    pub(crate) fn of_restart(state: &State, node: NodeId) -> Vec<Self> {
        if state.cluster().home(node).is_none() {
            return Vec::new();
        }
        let own = Self::all(state).filter(|it| it.node == node && it.cause != Cause::Restart);
        own.map(|it| Self { cause: Cause::Restart, ..it }).collect()
    }

    /// Whether a part of the backlog may be only in the copies.
    pub(crate) fn awaits_copies(&self) -> bool {
        matches!(self.cause, Cause::Failure | Cause::Restart)
    }

    /// The commands that end the wait for the copies, once nothing that the mark covers is only there.
    /// The node that has recovered messages, if any, gets a mark for them.
    pub(crate) fn resolve(&self, is_down: bool, recoverer: Option<NodeId>) -> Vec<Command> {
        let aftermath = |node| Self { node, cause: Cause::Aftermath, ..self.clone() }.set();
        let stays = !is_down && self.cause == Cause::Failure;
        let taken = recoverer.filter(|node| *node != self.node).map(aftermath);
        taken
            .into_iter()
            .chain([if stays { aftermath(self.node) } else { self.remove() }])
            .collect()
    }

    /// Whether the backlog is recovered from its copies as soon as its node is down. After a planned
    /// move, it waits for the node's restart instead.
    pub(crate) fn follows_failure(&self) -> bool {
        matches!(self.cause, Cause::Failure | Cause::Aftermath)
    }

    pub(crate) fn set(&self) -> Command {
        self.put(Some(<&str>::from(self.cause).into()))
    }

    pub(crate) fn remove(&self) -> Command {
        self.put(None)
    }

    fn put(&self, value: Option<Arc<str>>) -> Command {
        let Self { link, class, node, until_ms, cause } = self;
        let suffix = if *cause == Cause::Restart { RESTART } else { "" };
        let key = format!("{PREFIX}{link}/{node}/{until_ms}{suffix}/{class}");
        Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value })
    }

    fn parse(key: &str, value: &str) -> Option<Self> {
        let mut parts = key.strip_prefix(PREFIX)?.splitn(4, '/');
        let (link, node, until_ms) = (parts.next()?, parts.next()?, parts.next()?);
        let (node, until_ms) =
            (node.parse().ok()?, until_ms.trim_end_matches(RESTART).parse().ok()?);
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
    /// Whether the marks of this node's restart were committed. Until then, they count as set.
    is_restart_marked: AtomicBool,
    pub(crate) changed: tokio::sync::Notify,
}

impl Marks {
    pub(crate) fn read(&self, me: NodeId, state: &State) {
        let (mut known, mut by_link) = (self.by_link.write(), HashMap::<_, [Vec<_>; 2]>::new());
        let is_marked = self.is_restart_marked.load(Ordering::Relaxed);
        let uncommitted = if is_marked { Vec::new() } else { Mark::of_restart(state, me) };
        for mark in Mark::all(state).chain(uncommitted) {
            by_link.entry(mark.link.clone()).or_default()[usize::from(mark.node != me)].push(mark);
        }
        let has_any = !by_link.is_empty();
        if *known != by_link {
            let all = by_link.values().flatten().flatten();
            let all = all.map(|it| (&it.class, it.node, it.until_ms, it.cause));
            tracing::debug!(marks = ?Vec::from_iter(all), "the marks of link backlogs have changed");
        }
        if state.cluster().members().nth(1).is_some() {
            self.logical_ms.fetch_max(newest_ms(state) + 1, Ordering::Relaxed);
        }
        *known = by_link;
        drop(known);
        if has_any {
            self.changed.notify_one();
        }
    }

    /// Call this when [`Mark::of_restart`] is committed, and then read the marks again.
    pub(crate) fn restart_marked(&self) {
        self.is_restart_marked.store(true, Ordering::Relaxed);
    }

    /// The marks that this node may remove once its buffer has none of their messages.
    pub(crate) fn removable(&self) -> Vec<Mark> {
        let mut own = self.list(false);
        let waiting = Vec::from_iter(own.extract_if(.., |mark| mark.awaits_copies()));
        // An earlier mark must not stay: a backlog above the recovery window has to be sent before its
        // own mark ends, and may wait for that one.
        own.retain(|mark| {
            let is_of_class = |it: &&Mark| (&it.link, &it.class) == (&mark.link, &mark.class);
            waiting.iter().filter(is_of_class).all(|it| mark.until_ms < it.until_ms)
        });
        own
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
        let elsewhere = others.iter().chain(own.iter().filter(|it| it.awaits_copies()));
        own.iter().map(|it| hold(it, true)).chain(elsewhere.map(|it| hold(it, false))).collect()
    }

    /// The marks of the other nodes, or this node's own.
    pub(crate) fn list(&self, of_others: bool) -> Vec<Mark> {
        self.by_link.read().values().flat_map(|it| it[usize::from(of_others)].clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use spanmq_state::{Batch, Changes, Home};

    use super::*;

    fn mark(node: NodeId, until_ms: Millis) -> Mark {
        Mark { link: "eu".into(), class: "a/b".into(), node, until_ms, cause: Cause::Move }
    }

    fn caused(cause: Cause, node: NodeId, until_ms: Millis) -> Mark {
        Mark { cause, ..mark(node, until_ms) }
    }

    /// The replicated state, and its marks as node 1 reads them after its start.
    #[derive(Default)]
    struct Rig {
        state: State,
        marks: Marks,
    }

    impl Rig {
        fn new(marks: &[Mark]) -> Self {
            let (name, in_sync) = ("n1".into(), Vec::new());
            let home = Home { id: 1, name, number: 0, version: 1, epoch: 1, server: 1, in_sync };
            let mut rig = Self::default();
            rig.apply(vec![Command::Cluster(ClusterCommand::PutHome(home))]);
            rig.apply(marks.iter().map(Mark::set).collect());
            rig
        }

        /// Like [`Self::new`], once the marks of the restart are committed.
        fn restarted(marks: &[Mark]) -> Self {
            let mut rig = Self::new(marks);
            rig.marks.restart_marked();
            rig.apply(Mark::of_restart(&rig.state, 1).iter().map(Mark::set).collect());
            rig
        }

        fn apply(&mut self, commands: Vec<Command>) {
            self.state.apply(1, &Batch::new(commands), &mut Changes::default());
            self.marks.read(1, &self.state);
        }

        /// The times behind which messages wait even if the buffer has no older ones.
        fn waits(&self) -> Vec<Millis> {
            let elsewhere = self.marks.holds("eu").into_iter().filter(|it| !it.is_own);
            std::collections::BTreeSet::from_iter(elsewhere.map(|it| it.after_ms))
                .into_iter()
                .collect()
        }
    }

    #[test]
    fn restarted_node_waits_for_its_own_backlogs_without_a_failover() {
        let before = [caused(Cause::Aftermath, 1, 100), mark(2, 150), mark(1, 200)];
        for rig in [Rig::new(&before), Rig::restarted(&before)] {
            assert_eq!((rig.waits(), rig.marks.removable()), (vec![100, 150, 200], vec![]));
            assert_eq!(rig.marks.list(true), [mark(2, 150)]);
            assert_eq!(rig.marks.own("eu", "a/b", 101), Some(200));
        }
    }

    #[test]
    fn mark_of_a_recovered_portion_does_not_end_the_wait_for_the_rest() {
        let portion = caused(Cause::Aftermath, 1, 100);
        let mut rig = Rig::restarted(std::slice::from_ref(&portion));
        rig.apply(vec![portion.set()]);
        assert_eq!((rig.waits(), rig.marks.removable()), (vec![100], vec![]));
    }

    #[test]
    fn earlier_mark_can_end_while_a_later_backlog_is_still_in_the_copies() {
        let mut rig = Rig::restarted(&[mark(1, 100), caused(Cause::Failure, 1, 300)]);
        rig.apply(caused(Cause::Restart, 1, 100).resolve(false, Some(1)));
        assert_eq!((rig.waits(), rig.marks.removable()), (vec![300], vec![mark(1, 100)]));
    }

    #[test]
    fn recoverer_gets_a_mark_and_only_a_node_that_is_up_keeps_that_of_its_failure() {
        let resolved = |cause, is_down, recoverer| {
            let mut rig = Rig::new(&[caused(cause, 2, 100)]);
            rig.apply(caused(cause, 2, 100).resolve(is_down, recoverer));
            let marks = Vec::from_iter(Mark::all(&rig.state));
            assert!(marks.iter().all(|it| *it == caused(Cause::Aftermath, it.node, 100)));
            Vec::from_iter(marks.iter().map(|it| it.node))
        };
        assert_eq!(resolved(Cause::Failure, false, Some(3)), [2, 3]);
        assert_eq!(resolved(Cause::Failure, false, Some(2)), [2]);
        assert_eq!(resolved(Cause::Failure, true, Some(3)), [3]);
        assert_eq!(resolved(Cause::Move, true, Some(3)), [3]);
        assert_eq!(resolved(Cause::Restart, false, Some(3)), [3]);
        assert!(resolved(Cause::Restart, false, None).is_empty());
    }

    #[test]
    fn planned_restart_does_not_make_another_node_recover_the_backlog() {
        let rig = Rig::restarted(&[mark(1, 100)]);
        assert_eq!(
            Vec::from_iter(Mark::all(&rig.state).map(|it| it.follows_failure())),
            [false; 2]
        );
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
