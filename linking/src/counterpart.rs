//! Creates the second half of an invited cluster link (decision 59): the invited cluster sends its own
//! invitation, and the inviting cluster stores the link from it.

use std::num::NonZeroU16;
use std::sync::Arc;

use spanmq_link_protocol::binding::ClientIdentity;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::control::Control;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::topics;
use spanmq_reason_code::ReasonCode;
use spanmq_sites::{Acceptance, Invitation, Invitee};
use spanmq_state::command::{LinkCommand, LinkReply};
use spanmq_state::{Command, Reply};

use crate::client::{Login, Packet, open};
use crate::ports::Ports;
use crate::probe::LIMIT;
use crate::spec::link_spec;

const NOT_STORED: &str = "this cluster cannot store it now";

/// Logs in at the remote of `link`, and sends it `token` if there is one. `own` is this cluster's name.
pub(crate) async fn send(
    link: Arc<LinkConfig>,
    own: Arc<str>,
    token: Option<String>,
) -> Result<(), Reason> {
    let client_id = format!("{}:accept:{:08x}", link.clientid, rand::random::<u32>());
    let login = Login::link_protocol(&link, Arc::default(), client_id).within(LIMIT);
    let connection = open(&login).await.map_err(|failed| failed.reason)?.connection;
    let exchange = async {
        let Some(token) = token else { return Ok(()) };
        let payload = Control::Counterpart(token).encode();
        connection.control(&topics::route(&own), Some(NonZeroU16::MIN), &payload, None)?;
        loop {
            match connection.receive(1).await?.pop() {
                Some(Packet::PubAck { code, .. }) if code.is_failure() => {
                    let detail = "it has not created its half of the link; its log says why";
                    return Err(Reason::with_detail(ReasonWord::PublishRefused, detail));
                }
                Some(Packet::PubAck { .. }) => return Ok(()),
                _ => {}
            }
        }
    };
    let result = tokio::time::timeout(login.time_left(), exchange).await;
    connection.disconnect();
    result.unwrap_or_else(|_| Err(ReasonWord::HandshakeTimeout.into()))
}

/// Stores the link to `cluster`, if `client` has logged in with that cluster's invitation.
pub(crate) async fn accept(
    ports: &Ports,
    client: &ClientIdentity,
    cluster: &str,
    token: &str,
) -> ReasonCode {
    if Invitee::of_login(&client.client_id) != Some((Invitee::Cluster, cluster)) {
        return ReasonCode::NOT_AUTHORIZED;
    }
    match store(ports, cluster, token).await {
        Ok(()) => {
            tracing::info!(
                link = cluster,
                "an invited cluster has accepted, and the link to it is stored"
            );
            ReasonCode::SUCCESS
        }
        Err(error) => {
            tracing::warn!(link = cluster, error, "cannot create the link to an invited cluster");
            ReasonCode::UNSPECIFIED_ERROR
        }
    }
}

async fn store(ports: &Ports, cluster: &str, token: &str) -> Result<(), String> {
    let invitation = Invitation::parse(token).map_err(|error| error.to_string())?;
    let accepted = ports.cluster.get(|state| invitation.clone().accept_counterpart(state, cluster));
    let (Acceptance { link, replaces, .. }, used) = accepted.map_err(|error| error.to_string())?;
    let command = match replaces {
        None => LinkCommand::Create(link_spec(&link)),
        expected => LinkCommand::Update { spec: link_spec(&link), expected },
    };
    let replies = ports.learnt.propose(vec![Command::Link(command)]).await;
    match replies.map_err(|_| NOT_STORED)?.pop() {
        Some(Reply::Link(LinkReply::Done { .. } | LinkReply::Unchanged { .. })) => {
            ports.learnt.propose(vec![used]).await.map(drop).map_err(|_| NOT_STORED.to_owned())
        }
        reply => Err(format!("{reply:?}")),
    }
}
