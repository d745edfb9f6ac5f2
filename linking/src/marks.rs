//! The marks by which a node tells the others of its link backlog after a planned move. `order::moves`
//! sets and removes them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use spanmq_state::{Millis, NodeId, State};

const PREFIX: &str = "links.backlog/";

/// Says that `node` has unacknowledged messages from up to `until_ms` in a class of a link.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Mark {
    pub(crate) link: Arc<str>,
    pub(crate) class: Arc<str>,
    pub(crate) node: NodeId,
    pub(crate) until_ms: Millis,
}

impl Mark {
    pub(crate) fn key(&self) -> String {
        format!("{PREFIX}{}/{}/{}/{}", self.link, self.node, self.until_ms, self.class)
    }

    fn parse(key: &str) -> Option<Self> {
        let mut parts = key.strip_prefix(PREFIX)?.splitn(4, '/');
        let (link, node, until_ms) = (parts.next()?, parts.next()?, parts.next()?);
        let (node, until_ms) = (node.parse().ok()?, until_ms.parse().ok()?);
        Some(Self { link: link.into(), class: parts.next()?.into(), node, until_ms })
    }
}

/// The marks in the replicated state, as this node last read them.
#[derive(Default)]
pub(crate) struct Marks {
    /// By link: this node's marks, and those of the others.
    by_link: RwLock<HashMap<Arc<str>, [Vec<Mark>; 2]>>,
    pub(crate) changed: tokio::sync::Notify,
}

impl Marks {
    pub(crate) fn read(&self, me: NodeId, state: &State) {
        let mut by_link = HashMap::<_, [Vec<_>; 2]>::new();
        for mark in state.cluster().settings_below(PREFIX).filter_map(|(key, _)| Mark::parse(key)) {
            by_link.entry(mark.link.clone()).or_default()[usize::from(mark.node != me)].push(mark);
        }
        if !by_link.is_empty() {
            self.changed.notify_one();
        }
        *self.by_link.write() = by_link;
    }

    /// The date of this node's first mark that covers a message with the date `at_ms`.
    pub(crate) fn own(&self, link: &str, class: &str, at_ms: Millis) -> Option<Millis> {
        let by_link = self.by_link.read();
        let marks = by_link.get(link)?[0].iter().filter(|it| *it.class == *class);
        marks.map(|it| it.until_ms).filter(|until_ms| at_ms <= *until_ms).min()
    }

    /// The classes of a link that wait for other nodes, each with the wall-clock time after which its
    /// messages are held back.
    pub(crate) fn holds(
        &self,
        link: &str,
        clock_offset_ms: impl FnOnce() -> i64,
    ) -> Vec<(Arc<str>, Millis)> {
        let by_link = self.by_link.read();
        let Some([_, marks]) = by_link.get(link) else { return Vec::new() };
        let offset_ms = clock_offset_ms();
        let hold = |it: &Mark| (it.class.clone(), it.until_ms.saturating_add_signed(-offset_ms));
        marks.iter().map(hold).collect()
    }

    /// The marks of the other nodes, or this node's own.
    pub(crate) fn list(&self, of_others: bool) -> Vec<Mark> {
        self.by_link.read().values().flat_map(|it| it[usize::from(of_others)].clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use spanmq_state::command::ClusterCommand;
    use spanmq_state::{Batch, Changes, Command};

    use super::*;

    fn mark(node: NodeId, until_ms: Millis) -> Mark {
        Mark { link: "eu".into(), class: "a/b".into(), node, until_ms }
    }

    #[test]
    fn node_tells_its_own_marks_from_those_of_others() {
        let put = |it: Mark| ClusterCommand::PutSetting {
            key: it.key().into(),
            value: Some("true".into()),
        };
        let commands = [mark(1, 100), mark(1, 200), mark(2, 150)].map(put).map(Command::Cluster);
        let (mut state, marks) = (State::default(), Marks::default());
        state.apply(1, &Batch::new(commands.into()), &mut Changes::default());
        marks.read(1, &state);
        assert_eq!(marks.list(true), [mark(2, 150)]);
        let own = [100, 101, 201].map(|at_ms| marks.own("eu", "a/b", at_ms));
        assert_eq!(own, [Some(100), Some(200), None]);
        assert_eq!((marks.own("eu", "other", 0), marks.own("us", "a/b", 0)), (None, None));
    }
}
