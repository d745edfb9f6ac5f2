//! Records, as a replicated setting, the subscriptions that a link's session may have at the
//! remote.

use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::mqtt::Filters;
use spanmq_state::Command;
use spanmq_state::command::ClusterCommand;

use crate::client;
use crate::context::LinkContext;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

fn key(context: &LinkContext) -> String {
    format!("links.subscribed/{}/{}", context.link.name, context.link.clientid)
}

pub(super) fn read(context: &LinkContext) -> Filters {
    let stored =
        context.common.ports.cluster.get(|state| state.cluster().setting(&key(context)).cloned());
    stored.and_then(|stored| serde_json::from_str(&stored.value).ok()).unwrap_or_default()
}

async fn store(context: &LinkContext, filters: &Filters) -> bool {
    let value = (!filters.is_empty()).then(|| serde_json::json!(filters).to_string().into());
    let put = ClusterCommand::PutSetting { key: key(context).into(), value };
    context.common.ports.learnt.propose(vec![Command::Cluster(put)]).await.is_ok()
}

/// Stores the subscribed filters in Raft, retrying for as long as this node runs the link.
pub(super) async fn write(context: Arc<LinkContext>, filters: Filters) -> Filters {
    while !store(&context, &filters).await {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    filters
}

/// Whether a link with the configuration `next` continues the session of `link`.
pub(crate) fn resumes(link: &LinkConfig, next: &LinkConfig) -> bool {
    next.mqtt.is_some() && next.clientid == link.clientid
}

/// Makes one attempt to end the session at the remote. If that fails, the recorded subscriptions
/// are kept for a later link with the same name.
pub(super) async fn end_session(context: Arc<LinkContext>) {
    let is_back = || {
        let now = context
            .common
            .registry
            .get(&context.link.name)
            .map(|it| it.entry.read().config.clone());
        now.is_some_and(|now| now.enable && resumes(&context.link, &now))
    };
    let back = async {
        while !is_back() {
            tokio::time::sleep(super::TICK / 2).await;
        }
    };
    let login = context.login().clean();
    tokio::select! {
        biased;
        () = back => {}
        opened = client::open(&login) => match opened {
            Ok(opened) => {
                store(&context, &Filters::new()).await;
                opened.connection.disconnect();
            }
            Err(failed) => {
                let (link, reason) = (&context.link.name, failed.reason);
                tracing::info!(link, %reason, "the link's session stays at the remote until it expires");
            }
        },
    }
}
