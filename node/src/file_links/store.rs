//! Proposes the steps that `spanmq_link_file` plans, and logs what they did.

use spanmq_link_file::{File, Outcome, Step};
use spanmq_raft::RaftNode;
use spanmq_state::command::LinkReply;
use spanmq_state::{Command, Reply, portions};

/// Maximum number of plans for one file. More than three are needed only if others change the same links.
const ROUNDS_MAX: usize = 32;

/// Applies the edits of `file`. Returns the links whose edit was refused, each with the reason.
///
/// # Errors
/// The cluster cannot commit a change. Those that it has committed are recorded, so call this again.
pub(super) async fn store(
    raft: &RaftNode,
    file: &File<'_>,
) -> anyhow::Result<Vec<(String, String)>> {
    raft.read_barrier().await?;
    let mut refused = Vec::new();
    for _ in 0..ROUNDS_MAX {
        refused.clear();
        let state = spanmq_state::State::clone(&raft.state());
        let (mut commands, mut outcomes, mut replies) = (Vec::new(), Vec::new(), Vec::new());
        for Step { link, change } in file.plan(&state) {
            match change {
                Ok((command, outcome)) => {
                    commands.push(Command::LinkFile(command));
                    outcomes.push((link, outcome));
                }
                Err(why) => refused.push((link, why)),
            }
        }
        for portion in portions(commands) {
            replies.extend(raft.propose(portion).await?);
        }
        // A step that was refused may succeed after another one, so plan again after each change.
        let mut has_changed = false;
        for ((link, outcome), reply) in outcomes.into_iter().zip(replies) {
            has_changed |=
                matches!(reply, Reply::Link(LinkReply::Done { .. } | LinkReply::Conflict { .. }));
            match reply {
                Reply::Link(LinkReply::Done { .. }) => log(&link, outcome),
                reply => refused.push((link, why_refused(&reply))),
            }
        }
        if !has_changed {
            break;
        }
    }
    Ok(refused)
}

fn why_refused(reply: &Reply) -> String {
    match reply {
        Reply::Link(LinkReply::SameConnection { other }) => format!(
            "the link {other} has the same server and clientid; delete that link, or use another clientid"
        ),
        Reply::Link(LinkReply::TooMany { limit }) => format!("there are {limit} links already"),
        Reply::Link(LinkReply::Conflict { .. }) => "the stored link keeps changing".to_owned(),
        reply => format!("{reply:?}"),
    }
}

fn log(link: &str, outcome: Outcome) {
    match outcome {
        Outcome::Recorded => {}
        Outcome::Created => tracing::info!(link, "a new link of the configuration is stored"),
        Outcome::Dropped => tracing::warn!(
            link,
            "a link was removed from the configuration: it is paused, and disabled once no member's \
             configuration has it"
        ),
        Outcome::Merged { applied, kept } => {
            if !applied.is_empty() {
                let settings = applied.join(", ");
                tracing::info!(link, settings, "an edit of a link in the configuration is applied");
            }
            if !kept.is_empty() {
                tracing::warn!(
                    link,
                    settings = kept.join(", "),
                    "these settings keep their stored values, because those already differed from \
                     this node's configuration; `spanmq link apply FILE` applies it"
                );
            }
        }
    }
}
