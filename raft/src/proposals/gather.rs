//! Decides which retained writes a member of a cluster may gather, and leaves out those that a later
//! one of the same batch replaces. Pure.

use std::collections::HashMap;

use spanmq_state::command::RetainedCommand;
use spanmq_state::{Command, Reply, Stamp, Timing};

/// Marks the prompt writes among `commands` as gathered. Changes nothing and returns false if one of
/// them must not wait.
///
/// A write may wait only on a topic that is new, or that its own client wrote last. Where writers take
/// turns, one can answer another faster than the nodes' clocks can tell, so the log must order them.
pub(super) fn mark(commands: &mut [Command], stored: impl Fn(&str) -> Option<Stamp>) -> bool {
    let may_wait = |command: &Command| match command {
        Command::Retained(RetainedCommand::Put { topic, stamp, writer, timing, .. }) => {
            // The epoch orders the write against those of its client's next connection.
            let is_fenced = writer.epoch > 0 && !writer.is_will;
            let is_own = stored(topic).is_none_or(|it| it.is_same_client(stamp));
            // A write from another cluster yields to any later date, wherever it stands in the log.
            is_own && (*timing == Timing::Remote || *timing == Timing::Prompt && is_fenced)
        }
        Command::Retained(_) => false,
        _ => true,
    };
    if !commands.iter().all(may_wait) {
        return false;
    }
    for command in commands {
        if let Command::Retained(RetainedCommand::Put { timing: timing @ Timing::Prompt, .. }) =
            command
        {
            *timing = Timing::Gathered;
        }
    }
    true
}

/// For each command of a batch before [`keep_newest`], the position of its reply afterwards.
pub(super) struct ReplyPositions(Vec<usize>);

impl ReplyPositions {
    /// One reply for each original command. A write that was left out gets that of its successor.
    pub(super) fn expand(&self, replies: &[Reply]) -> Vec<Reply> {
        self.0.iter().filter_map(|at| replies.get(*at).cloned()).collect()
    }
}

/// Removes each gathered value whose topic's next write is a gathered one of the same connection. A
/// deletion stays, because the store may refuse the value after it. `None` if nothing was removed.
pub(super) fn keep_newest(commands: &mut Vec<Command>) -> Option<ReplyPositions> {
    let successors = successors(commands);
    if successors.is_empty() {
        return None;
    }
    let (count, mut kept) = (commands.len(), Vec::new());
    for (at, command) in std::mem::take(commands).into_iter().enumerate() {
        if !successors.contains_key(&at) {
            kept.push(at);
            commands.push(command);
        }
    }
    // The log cache keeps this vector.
    commands.shrink_to_fit();
    let position = |at: usize| kept.partition_point(|it| it < successors.get(&at).unwrap_or(&at));
    Some(ReplyPositions((0..count).map(position).collect()))
}

/// The positions of the writes to leave out, each with that of the write that replaces it and stays.
fn successors(commands: &[Command]) -> HashMap<usize, usize> {
    let mut successors = HashMap::new();
    let mut next: HashMap<&str, (Stamp, usize)> = HashMap::new();
    for (at, command) in commands.iter().enumerate().rev() {
        let Command::Retained(retained) = command else { continue };
        let RetainedCommand::Put {
            topic, message, stamp, writer, timing: Timing::Gathered, ..
        } = retained
        else {
            next.clear();
            continue;
        };
        let is_same = |it: &&(Stamp, usize)| it.0.is_same_client(stamp) && it.0.writer == *writer;
        match next.get(&**topic).filter(is_same).map(|it| it.1) {
            Some(successor) if message.is_some() => _ = successors.insert(at, successor),
            _ => _ = next.insert(&**topic, (stamp.by(*writer), at)),
        }
    }
    successors
}

#[cfg(test)]
mod tests {
    use spanmq_state::Timing::{Backdated, Gathered, Prompt, Remote};
    use spanmq_state::{Opaque, Writer};

    use super::*;

    fn put(topic: &str, payload: &str, (client, epoch): (&str, u64), timing: Timing) -> Command {
        Command::Retained(RetainedCommand::Put {
            topic: topic.into(),
            message: (!payload.is_empty()).then(|| Opaque::new(payload.as_bytes().to_vec())),
            expiry_at_ms: None,
            stamp: Stamp::new(1, None, client, payload.as_bytes()),
            writer: Writer { epoch, ..Writer::default() },
            timing,
        })
    }

    fn reading(topic: &str, payload: &str) -> Command {
        put(topic, payload, ("sensor", 1), Gathered)
    }

    fn stored(topic: &str) -> Option<Stamp> {
        match topic {
            "own" => Some(Stamp::new(0, None, "sensor", b"")),
            "shared" => Some(Stamp::new(0, None, "controller", b"")),
            "linked" => Some(Stamp::new(0, Some("eu"), "sensor", b"")),
            _ => None,
        }
    }

    #[test]
    fn writes_to_new_and_own_topics_are_gathered() {
        let mut commands = ["new", "own"].map(|topic| put(topic, "x", ("sensor", 1), Prompt));
        assert!(mark(&mut commands, stored));
        assert_eq!(commands, [reading("new", "x"), reading("own", "x")]);
    }

    #[test]
    fn writes_from_another_cluster_wait_and_keep_their_timing() {
        let original = ["new", "own"].map(|topic| put(topic, "x", ("sensor", 0), Remote));
        let mut commands = original.clone();
        assert!(mark(&mut commands, stored));
        assert_eq!(commands, original);
    }

    #[test]
    fn one_write_that_must_not_wait_leaves_its_whole_proposal_prompt() {
        let urgent = [
            put("shared", "x", ("sensor", 1), Prompt),
            put("linked", "x", ("sensor", 1), Prompt),
            put("own", "x", ("sensor", 0), Prompt),
            put("own", "x", ("sensor", 1), Backdated),
            put("shared", "x", ("sensor", 1), Remote),
            Command::Retained(RetainedCommand::Clear { topic: "own".into() }),
        ];
        for command in urgent {
            let original = [put("own", "x", ("sensor", 1), Prompt), command];
            let mut commands = original.clone();
            assert!(!mark(&mut commands, stored), "{original:?}");
            assert_eq!(commands, original);
        }
    }

    #[test]
    fn only_the_newest_value_of_each_topic_stays_and_answers_for_the_others() {
        let all = [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("a", "3"), ("b", "")];
        let mut commands = all.map(|(topic, payload)| reading(topic, payload)).to_vec();
        let positions = keep_newest(&mut commands).unwrap();
        assert_eq!(commands, [reading("c", "1"), reading("a", "3"), reading("b", "")]);
        let reply = |index| Reply::Numbered { index };
        assert_eq!(positions.expand(&[0, 1, 2].map(reply)), [1, 2, 1, 0, 1, 2].map(reply));
    }

    #[test]
    fn value_stays_if_another_writer_or_kind_of_write_follows_it() {
        let others = [
            put("a", "x", ("controller", 1), Gathered),
            put("a", "x", ("sensor", 2), Gathered),
            put("a", "x", ("sensor", 1), Prompt),
            Command::Retained(RetainedCommand::Clear { topic: "a".into() }),
        ];
        for other in others {
            let original = vec![reading("a", "1"), other, reading("a", "2")];
            let mut commands = original.clone();
            assert!(keep_newest(&mut commands).is_none(), "{original:?}");
            assert_eq!(commands, original);
        }
    }

    #[test]
    fn deletion_stays_before_a_later_value() {
        let mut commands = vec![reading("a", "1"), reading("a", ""), reading("a", "2")];
        assert!(keep_newest(&mut commands).is_some());
        assert_eq!(commands, [reading("a", ""), reading("a", "2")]);
    }
}
