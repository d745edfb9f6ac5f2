//! Seeds the replicated state from the configuration when a node starts.

pub(crate) mod bans;
mod invitation;
mod keys;
pub(crate) mod rule_sets;
mod versions;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use spanmq_api::FirstAdmin;
use spanmq_auth::Access;
use spanmq_config::{Config, LinksSource};
use spanmq_raft::{ProposeError, RaftNode};
use spanmq_state::command::{ClusterCommand, LinkCommand, LinkReply};
use spanmq_state::{Command, Reply};

use crate::api_port::ApiPort;
use crate::settings;

/// Creates the first administrator. There is no default password: it comes from the configuration,
/// or is random and printed once (A1, D-4).
pub(crate) async fn first_administrator(port: &ApiPort, config: &Config) -> anyhow::Result<()> {
    let dashboard = &config.dashboard;
    let password = match &dashboard.default_password {
        Some(secret) => Some(spanmq_access::Secret::new(settings::secret::read_secret(secret)?)),
        None => None,
    };
    let name = dashboard.default_username.as_str();
    if let FirstAdmin::Generated(password) =
        spanmq_api::bootstrap_admin(port, name, password).await?
    {
        let mut out = std::io::stdout().lock();
        writeln!(
            out,
            "first administrator: {name}, password {}; it is shown only now",
            password.expose()
        )?;
    }
    Ok(())
}

/// Stores what decides about the first clients, and loads the bans. Call it before the listeners open.
///
/// # Errors
/// The cluster rejects the configured data, or a file cannot be used.
pub(crate) async fn restrictions(
    raft: &RaftNode,
    access: &Arc<Access>,
    config: &Config,
) -> anyhow::Result<()> {
    access.record_logins(raft).await;
    retrying(|| rule_sets::seed(raft, config)).await?;
    retrying(|| bans::seed(raft, config)).await?;
    let (access, raft) = (access.clone(), raft.clone());
    Ok(spanmq_host::spawn_blocking(move || access.update_bans(&raft, None)).await?)
}

/// Delay before seeding is retried after a transient Raft error.
const PAUSE: Duration = Duration::from_millis(500);

/// Runs [`seed_once`] until the cluster has stored its result.
///
/// # Errors
/// The cluster rejects the configured data, or a file cannot be used.
pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    retrying(|| seed_once(raft, config)).await
}

/// Runs `attempt`, and retries on transient errors such as the loss of the leader.
pub(crate) async fn retrying<F: Future<Output = anyhow::Result<()>>>(
    attempt: impl Fn() -> F,
) -> anyhow::Result<()> {
    use ProposeError::{Busy, DiskFull, NoQuorum, NotVisible, Unknown};
    loop {
        let Err(error) = attempt().await else { return Ok(()) };
        match error.downcast_ref() {
            Some(NoQuorum | Unknown | DiskFull | Busy | NotVisible) => {}
            _ => return Err(error),
        }
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot store the configuration in the cluster yet; retrying"
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Syncs the API keys with their bootstrap files. With `cluster.links_source = file`, also replaces the
/// links.
async fn seed_once(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    #[cfg(feature = "testing")]
    fail::fail_point!("node::seed", |_| Err(ProposeError::Unknown.into()));
    seed_keys(raft, config).await?;
    if config.cluster.links_source == LinksSource::File {
        let accepted = invitation::acceptance(raft)?;
        let mut commands =
            Vec::from_iter(accepted.iter().flat_map(spanmq_sites::Acceptance::settings));
        let invited = accepted.map(|accepted| accepted.link);
        let (stored, name) = (raft.state().links().clone(), config.cluster.name.as_str());
        let links =
            config.cluster.links.configs_over(name, |it| Some(stored.get(it)?.config.reveal()));
        let links = links.iter().chain(&invited);
        let links = links.map(spanmq_linking::link_spec).collect();
        commands.push(Command::Link(LinkCommand::ReplaceAll { links, expected: None }));
        let replies = raft
            .propose(commands)
            .await
            .context("the links of the configuration cannot be stored")?;
        let is_refused = |reply: &&Reply| {
            use LinkReply::{Done, Unchanged};
            let done = matches!(reply, Reply::Link(Done { .. } | Unchanged { .. }));
            matches!(reply, Reply::Link(_)) && !done
        };
        if let Some(refusal) = replies.iter().find(is_refused) {
            anyhow::bail!("`cluster.links` of the configuration is refused: {refusal:?}");
        }
    }
    invitation::store(raft).await
}

/// Syncs the stored API keys with the members' bootstrap files. Checks again after each change,
/// because another node may have started at the same time.
///
/// # Errors
/// The file cannot be used, or the cluster cannot commit the change.
pub(crate) async fn seed_keys(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let lines = spanmq_auth::api_keys(config)?;
    loop {
        let plan = keys::plan(&raft.state(), config.node.name.as_str(), &lines, rand::random);
        if plan.commands.is_empty() {
            return Ok(());
        }
        if !plan.removed.is_empty() {
            let keys = plan.removed.join(", ");
            tracing::warn!(
                keys,
                "these API keys are revoked, because no API key file lists them any more"
            );
        }
        for (key, node) in plan.elsewhere {
            tracing::warn!(
                key,
                node,
                "the API key stays valid, because that node's API key file still lists it"
            );
        }
        let stored = raft.propose(plan.commands).await;
        stored.context("the API keys of the configuration cannot be stored")?;
    }
}

/// Stores this node's values for the limits that the replicated state enforces (L8, K6). These
/// limits are cluster-wide, so the node that started last wins. Without a quorum the previous
/// limits stay in force.
pub(crate) async fn put_limits(raft: &RaftNode, config: &Config) {
    let now = *raft.state().cluster().limits();
    let wanted = settings::replicated_limits(config, now);
    if wanted == now {
        return;
    }
    let command = Command::Cluster(ClusterCommand::PutLimits(wanted));
    match raft.propose(vec![command]).await {
        Ok(_) => tracing::info!(?wanted, "the configured limits now apply to the cluster"),
        Err(error) => {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(
                error,
                ?now,
                "the configured limits are not in force; restart the node to retry"
            );
        }
    }
}
