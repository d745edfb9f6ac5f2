//! `spanmq cluster status | remove | transfer-leader`, and dispatch to the other subcommands.

pub(crate) mod bootstrap;
pub(crate) mod drain;
pub(crate) mod homes;
mod joining;
mod rebalance;
mod sites;

use comfy_table::{Table, presets::NOTHING};
use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, wait_for};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use bootstrap::{InitArgs, JoinArgs, RecoverArgs, run_init, run_join, run_recover};
use drain::{DrainArgs, LeaveArgs, run_drain, run_leave};
use joining::{SecretArgs, TokenArgs, run_secret, run_token};
use rebalance::{RebalanceArgs, run_rebalance};

/// Shows the cluster's status and manages its members.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    pub command: ClusterCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    Init(InitArgs),
    Join(JoinArgs),
    Secret(SecretArgs),
    Status(StatusArgs),
    Token(TokenArgs),
    Remove(RemoveArgs),
    TransferLeader(TransferLeaderArgs),
    Rebalance(RebalanceArgs),
    Drain(DrainArgs),
    Leave(LeaveArgs),
    Recover(RecoverArgs),
}

/// The condition that `--wait` waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Condition {
    /// A leader is known, every member responds and none has stepped aside, and no session copy is still catching up.
    Healthy,
}

/// Shows members, leader, session copies, sites, alarms, and how many more failures the cluster tolerates.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster status
  spanmq cluster status --wait healthy --timeout 30s   exits with 5 if not healthy by then
  spanmq cluster status -o json")]
pub(crate) struct StatusArgs {
    /// Wait until the cluster is in this state
    #[arg(long, value_name = "CONDITION", value_enum)]
    pub wait: Option<Condition>,
}

/// Removes a member from the cluster, typically one that has failed permanently; its data stays on
/// its disk.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster remove n3@10.0.0.3 --yes")]
pub(crate) struct RemoveArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Transfers leadership to another member, for example before maintenance.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster transfer-leader
  spanmq cluster transfer-leader n2@10.0.0.2")]
pub(crate) struct TransferLeaderArgs {
    /// The new leader [default: the voter with the most up-to-date log]
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
}

pub(crate) fn run_cluster(args: &ClusterArgs) -> Result<Exit, Failure> {
    match &args.command {
        ClusterCommand::Init(init) => run_init(init, &args.remote),
        ClusterCommand::Join(join) => run_join(join, &args.remote),
        ClusterCommand::Secret(secret) => run_secret(secret, &args.remote),
        ClusterCommand::Rebalance(rebalance) => run_rebalance(rebalance, &args.remote),
        ClusterCommand::Drain(drain) => run_drain(drain, &args.remote),
        ClusterCommand::Leave(leave) => run_leave(leave, &args.remote),
        ClusterCommand::Recover(recover) => run_recover(recover, args.remote.output),
        ClusterCommand::Status(status) => run_status(status, &args.remote),
        ClusterCommand::Token(token) => run_token(token, &args.remote),
        ClusterCommand::Remove(remove) => run_remove(remove, &args.remote),
        ClusterCommand::TransferLeader(transfer) => run_transfer(transfer, &args.remote),
    }
}

/// Fetches the cluster's status, members and session homes as one document.
fn fetch_status(client: &Client) -> Result<Value, Failure> {
    let mut cluster = client.get("/cluster")?;
    cluster["nodes"] = client.get("/nodes")?;
    let mut homes = client.get("/cluster/homes")?;
    cluster["load"] = homes["nodes"].take();
    for field in ["homes", "balance", "balancing"] {
        cluster[field] = homes[field].take();
    }
    // Ignore errors: the API key's scopes may not include alarms.
    cluster["alarms"] = client.get("/alarms").unwrap_or_default();
    Ok(cluster)
}

/// The status of a member, or `slow` if it is running but has stepped aside.
fn member_status<'a>(cluster: &Value, node: &'a Value) -> &'a str {
    let is_slow = |alarm: &Value| alarm["name"] == "node_slow" && alarm["node"] == node["node"];
    match node["node_status"].as_str().unwrap_or("-") {
        "running" if cluster["alarms"].as_array().into_iter().flatten().any(is_slow) => "slow",
        status => status,
    }
}

fn is_healthy(cluster: &Value) -> bool {
    let nodes = cluster["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    // Require that no membership change is pending, because a node that is still waiting to become
    // a voter does not help the cluster survive a failure.
    let settled = cluster["quorum"] == true && cluster["settled"] == true;
    settled
        && homes::are_settled(&cluster["homes"])
        && nodes.iter().all(|node| member_status(cluster, node) == "running")
}

fn run_status(args: &StatusArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let waited = args.wait.map(|Condition::Healthy| wait_for(remote, fetch_status, is_healthy));
    let (waited, client) = (waited.transpose()?, Client::new(remote)?);
    let (mut cluster, healthy) = match waited {
        Some(waited) => waited,
        None => (fetch_status(&client)?, true),
    };
    cluster["sites"] = sites::fetch_summary(&client);
    let shown = show(&cluster, remote.output);
    match healthy {
        true => Ok(shown),
        false => Err(Failure::new(Exit::ConditionNotMet, "the cluster is not healthy yet")),
    }
}

fn show(cluster: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(cluster, format);
    }
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let mut table = Table::new();
    let header =
        ["NODE", "STATUS", "ROLE", "CLUSTER PORT", "VERSION", "COMMIT", "HOMES", "SESSIONS"];
    table.load_style(NOTHING).set_header(header);
    for node in cluster["nodes"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let first = [text(&node["node"]), member_status(cluster, node).to_owned()];
        let fields = ["role", "cluster_addr", "version", "commit"].map(|it| text(&node[it]));
        let load =
            cluster["load"].as_array().into_iter().flatten().find(|it| it["node"] == node["node"]);
        let counts =
            ["homes", "sessions"].map(|it| load.map_or("-".into(), |load| load[it].to_string()));
        table.add_row(first.into_iter().chain(fields).chain(counts));
    }
    let health = match (cluster["quorum"] == true, cluster["failures_tolerated"].as_u64()) {
        (false, _) => format!("{}: changes and new clients are refused", why_blocked(cluster)),
        (true, Some(1)) => "tolerates 1 more failure".to_owned(),
        (true, more) => format!("tolerates {} more failures", more.unwrap_or(0)),
    };
    let (name, leader) = (text(&cluster["name"]), text(&cluster["leader"]));
    let term = &cluster["term"];
    let advice = cluster["election_advice"].as_str();
    let advice = advice.map(|it| format!("Note: {}\n", out::printable(it))).unwrap_or_default();
    out::print(format!(
        "Cluster {name}: leader {leader} (term {term}), {health}\n{advice}{}\n{}{}{}{}",
        table.trim_fmt(),
        homes::table(&cluster["homes"], cluster["balance"] == false),
        homes::balancing_notes(&cluster["balancing"], &cluster["load"]),
        sites::lines(&cluster["sites"]),
        cluster["alarms"].as_array().into_iter().flatten().map(alarm_line).collect::<String>()
    ))
}

/// Why a node has no quorum. Members that are connected can still fail to elect a leader.
pub(super) fn why_blocked(cluster: &Value) -> &'static str {
    let voters =
        cluster["nodes"].as_array().into_iter().flatten().filter(|it| it["role"] != "learner");
    let running = voters.clone().filter(|it| it["node_status"] == "running");
    match cluster["leader"].is_null() && running.count() * 2 > voters.count() {
        true => "a majority is reachable, but has not elected a leader",
        false => "no majority is reachable",
    }
}

fn alarm_line(alarm: &Value) -> String {
    let [name, node, message] =
        ["name", "node", "message"].map(|field| alarm[field].as_str().unwrap_or_default());
    let place = if node.is_empty() { "the cluster" } else { node };
    // Escape the message, because it may quote text from a client or a remote.
    format!(
        "Alarm {name} on {place}: {}\n",
        out::printable(&message.replace(char::is_control, " "))
    )
}

fn run_remove(args: &RemoveArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, &format!("Remove {} from the cluster?", args.node), "not removed")?;
    Client::new(remote)?.delete(&format!("/cluster/{}/force_leave", args.node))?;
    out::notice(format!("{} is no longer a member", args.node));
    Ok(Exit::Ok)
}

fn run_transfer(args: &TransferLeaderArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let body = args.node.as_ref().map_or_else(|| json!({}), |node| json!({ "node": node }));
    Client::new(remote)?.post("/cluster/transfer_leader", &body)?;
    let status = remote.command(&["cluster", "status"]);
    out::notice(format!(
        "the leadership transfer takes a few seconds; `{status}` shows the leader"
    ));
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connected_voters_without_a_leader_are_not_called_unreachable() {
        let why = |states: [&str; 3]| {
            let nodes = states.map(|it| json!({ "role": "follower", "node_status": it }));
            why_blocked(&json!({ "nodes": nodes }))
        };
        assert!(why(["running", "running", "stopped"]).contains("has not elected"));
        assert_eq!(why(["running", "stopped", "stopped"]), "no majority is reachable");
    }
}
