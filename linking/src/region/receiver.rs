//! Answers the notes that arrive on one connection from another region.

use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::config::Region;
use spanmq_reason_code::ReasonCode;
use spanmq_region::{Answer, Frames, Note, Partner, Received, drop_implausible};
use spanmq_state::command::RegionCommand;
use spanmq_state::region::RegionClaim;
use spanmq_state::region::logins::LoginSource;
use spanmq_state::{Command, Reply, Revision, portions};

use super::{claims, logins};
use crate::inbound::{ControlReply, Shared};
use crate::nodes::{self, Kind};
use crate::ports::Ports;
use crate::registry::LinkState;

/// The number of logins that become copies before a note is answered.
const HAND_OVER_MAX: usize = 5_000;
const ASK_LIMIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Receiver {
    frames: Frames,
    /// The settings that the sender has announced on this connection.
    theirs: Region,
}

impl Receiver {
    /// `link` is the link that the frame names, if its sender may act as that link's remote.
    pub(crate) async fn receive(
        &mut self,
        shared: &Shared,
        link: Option<Arc<LinkState>>,
        frame: &[u8],
    ) -> ControlReply {
        let Some(link) = link.filter(|it| it.entry.read().config.enable) else {
            return ControlReply::Ack(ReasonCode::NOT_AUTHORIZED);
        };
        ControlReply::AckEach(match self.frames.receive(frame) {
            None => return ControlReply::Disconnect(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR),
            Some(Received::Text(text)) => text,
            Some(Received::Note(note)) => {
                let answer = self.answer(shared, &link, note).await.unwrap_or(Answer::Busy);
                self.frames.answer(&answer)
            }
        })
    }

    async fn answer(&mut self, shared: &Shared, link: &LinkState, note: Note) -> Option<Answer> {
        let (config, ports) = (link.entry.read().config.clone(), &shared.ports);
        let (ours, region) = (&config.region, Arc::<str>::from(config.name.as_str()));
        match note {
            Note::Hello(_) if !ports.cluster.has_quorum() => None,
            Note::Hello(theirs) => {
                // A remote that sends notes supports regions now, even if no connection has ended.
                link.region.with(|running| {
                    if running.partner == Partner::Unsupported {
                        running.partner = Partner::Connecting;
                    }
                });
                self.theirs = theirs;
                Some(Answer::Hello(ours.clone()))
            }
            _ if !note.is_allowed(&region, ours, &self.theirs) => Some(Answer::Hello(ours.clone())),
            Note::Claims(mut claims) => {
                drop_implausible(&mut claims, ports.cluster.date_ms());
                let answer = answer_claims(ports, region, claims).await?;
                if let Answer::Claims { collision: Some(client_id), .. } = &answer {
                    link.warnings.lock().add(claims::collision_of(client_id));
                }
                Some(answer)
            }
            Note::Logins { cluster_id, revision, mut changes, is_compared, origins } => {
                let filter = logins::filter(&shared.registry);
                filter.restrict(&mut changes);
                let compared_ms = if is_compared { spanmq_clock::expiry_clock_ms() } else { 0 };
                let source = LoginSource { region, cluster_id, revision, compared_ms };
                let mut commands = ports.cluster.get(|state| {
                    let mut commands = Vec::from_iter(filter.adopt(state.access()));
                    if source.is_successor(state.access(), logins::cluster_id(state), &origins) {
                        commands.extend(LoginSource::forget(state.access()).map(Command::Access));
                    }
                    commands
                });
                commands.push(Command::Region(RegionCommand::Copy { source, changes }));
                propose(ports, commands).await
            }
            // This node has applied the last note, because it has answered it.
            Note::Query(query) => {
                let access = ports.cluster.get(|state| state.access().clone());
                let filter = logins::filter(&shared.registry);
                let answering = spanmq_host::spawn_blocking(move || filter.answer(&access, &query));
                Some(Answer::Digests(answering.await.ok()?.unwrap_or_default()))
            }
            Note::Dropped => compare_retained(shared, link).await.map(|()| Answer::Comparing),
            Note::TakeOver { cluster_id, revision } => {
                hand_over(shared, &region, cluster_id, revision).await.map(Answer::TakenOver)
            }
        }
    }
}

/// Has the link's retained messages compared with the remote's, if it syncs them.
async fn compare_retained(shared: &Shared, link: &LinkState) -> Option<()> {
    let config = link.entry.read().config.clone();
    if !config.syncs_retained() {
        return Some(());
    }
    let runner = shared.ports.cluster.runner(&config)?;
    if runner == shared.node_id {
        link.doubts.lock().suspect_all();
        return Some(());
    }
    let request = nodes::request(Kind::Compare, config.name.as_str(), []);
    let answer = shared.ports.cluster.ask(runner, request, ASK_LIMIT).await?;
    nodes::parse::<bool>(&answer).map(drop)
}

/// Hands over some of the logins that this cluster has had as a source. Returns whether none was left.
async fn hand_over(shared: &Shared, to: &str, cluster_id: u128, pin: Revision) -> Option<bool> {
    let cluster = &shared.ports.cluster;
    cluster.read_barrier().await.then_some(())?;
    let access = cluster.get(|it| it.access().clone());
    let end = access.end_sharing();
    if end.is_empty() {
        return Some(true);
    }
    // Either cluster may have been rebuilt, or have returned with an older state.
    let is_known = cluster.get(logins::cluster_id) == cluster_id;
    let revision = access.shared(to).filter(|_| is_known).unwrap_or(0).min(pin);
    let filter = logins::filter(&shared.registry);
    let find = move || Vec::from_iter(filter.hand_over(&access, revision).take(HAND_OVER_MAX));
    let mut commands = spanmq_host::spawn_blocking(find).await.ok()?;
    let is_done = commands.is_empty();
    if is_done {
        tracing::info!(link = to, "this cluster was a source of logins, and has handed them over");
        commands.extend(end.into_iter().map(Command::Access));
    }
    for commands in portions(commands) {
        shared.ports.learnt.propose(commands).await.ok()?;
    }
    Some(is_done)
}

/// Most claims concern clients that have never been here, and cost no entry of the Raft log.
async fn answer_claims(ports: &Ports, region: Arc<str>, all: Vec<RegionClaim>) -> Option<Answer> {
    let relevant = || ports.cluster.get(|state| state.sessions().relevant_claims(all.clone()));
    // The answer must cover all clients that have connected to any node by now.
    let claims = match relevant() {
        claims if claims.len() == all.len() => claims,
        _ => ports.cluster.read_barrier().await.then(relevant)?,
    };
    if claims.is_empty() {
        return Some(Answer::Claims { later: Vec::new(), collision: None });
    }
    propose(ports, vec![Command::Region(RegionCommand::Claims { region, claims })]).await
}

/// Answers with the reply to the last command.
async fn propose(ports: &Ports, commands: Vec<Command>) -> Option<Answer> {
    match ports.learnt.propose(commands).await.ok()?.pop()? {
        Reply::Region(reply) => Some(reply.into()),
        _ => None,
    }
}
