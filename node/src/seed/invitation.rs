//! Creates a link from the invitation in `SPANMQ_LINK_TOKEN`. The link is stored without contacting
//! the hub, so a site can start while the hub is unreachable. A refusal by the hub appears in the
//! link's status.

use anyhow::Context as _;
use spanmq_cli::link_token::{VARIABLE, from_environment};
use spanmq_linking::link_spec;
use spanmq_raft::RaftNode;
use spanmq_sites::Acceptance;
use spanmq_state::command::{LinkCommand, LinkReply};
use spanmq_state::{Command, Reply};

/// Derives the link from the invitation in the environment, if any. A conflict with the stored
/// links is only logged, because it must not keep the site from serving its clients.
pub(super) fn acceptance(raft: &RaftNode) -> anyhow::Result<Option<Acceptance>> {
    let Some(invitation) = from_environment()? else { return Ok(None) };
    if invitation.terms.is_cluster {
        tracing::error!(
            "{VARIABLE} is ignored: accept a cluster's invitation with `spanmq link accept`"
        );
        return Ok(None);
    }
    let accepted = invitation.accept(&raft.state(), None);
    match &accepted {
        Err(error) => tracing::error!(%error, "{VARIABLE} is ignored"),
        Ok(Acceptance { link, is_superseded: true, .. }) => {
            tracing::warn!(
                link = link.name,
                "{VARIABLE} is ignored: the link has a later invitation"
            );
        }
        Ok(_) => {}
    }
    Ok(accepted.ok())
}

pub(super) async fn store(raft: &RaftNode) -> anyhow::Result<()> {
    while let Some(accepted) = acceptance(raft)?.filter(|accepted| accepted.is_change) {
        let settings = accepted.settings();
        let Acceptance { link, replaces, .. } = accepted;
        let command = match replaces {
            None => LinkCommand::Create(link_spec(&link)),
            expected => LinkCommand::Update { spec: link_spec(&link), expected },
        };
        let replies =
            raft.propose(settings.into_iter().chain([Command::Link(command)]).collect()).await;
        match replies.context("the link of the invitation cannot be stored")?.last() {
            // Another node of the site changed the link first, so check again.
            Some(Reply::Link(LinkReply::AlreadyExists { .. } | LinkReply::Conflict { .. })) => {
                continue;
            }
            Some(Reply::Link(LinkReply::Done { .. })) => {
                tracing::info!(link = link.name, "the link of {VARIABLE} is stored");
            }
            reply => tracing::error!(?reply, "the link of {VARIABLE} is refused"),
        }
        break;
    }
    Ok(())
}
