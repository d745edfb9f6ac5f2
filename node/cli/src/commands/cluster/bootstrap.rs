//! `spanmq cluster init | join | recover`: creating, joining and recovering a cluster.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use spanmq_config::Secret;
use spanmq_raft::Stopped;

use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::RemoteArgs;
use crate::bootstrap_key::BootstrapKey;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::{SecretArg, secret_file};

/// Interval between two readiness checks.
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// Creates a new cluster on a node that is waiting for one; the other nodes join it through --join.
///
/// If all nodes were started with the same --join, run this once, on any of them. If the node
/// already belongs to a cluster, nothing changes. To prevent a second cluster, every node listed in
/// --join must confirm that it belongs to none.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Start three nodes with the same flags (each with its own --node-name), then run init once:
    spanmq start --join n1:5370,n2:5370,n3:5370 --join-token file:///run/secrets/cluster
    spanmq cluster init
  Without an API key, on the node's machine:
    spanmq cluster init --data-dir /var/lib/spanmq")]
pub(crate) struct InitArgs {
    #[command(flatten)]
    local: LocalNodeArgs,
    /// Proceed even if a node in --join does not respond; use only if you know that it has no
    /// cluster
    #[arg(long)]
    alone: bool,
}

/// Joins a waiting node to an existing cluster; equivalent to starting it with --join.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster join 10.0.0.1:5370 --join-token file://token")]
pub(crate) struct JoinArgs {
    /// Cluster addresses of existing members
    #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',')]
    seeds: Vec<String>,
    /// Token printed by `spanmq cluster token` on a member, or file://PATH
    #[arg(long, value_name = "TOKEN")]
    join_token: Option<SecretArg>,
    #[command(flatten)]
    local: LocalNodeArgs,
}

#[derive(Debug, clap::Args)]
struct LocalNodeArgs {
    /// Data folder of the node, if it runs on this machine; no API key is needed then
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Recovers a cluster from one stopped member after most voters are permanently lost.
///
/// The node becomes the only member of its cluster and keeps its replicated state. The other nodes
/// must rejoin with empty data folders; data that only they had is lost.
///
/// Never do this while a majority may still come back, and never on two members, which would create
/// two clusters. If several members survive, choose the one with the highest term, then the highest
/// entry. Without --yes, the command only shows these two numbers.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster recover --data-dir /var/lib/spanmq          shows the last term and entry
  spanmq cluster recover --data-dir /var/lib/spanmq --yes    makes it the only member")]
pub(crate) struct RecoverArgs {
    /// Data folder of the stopped member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Perform the recovery instead of only showing the term and entry
    #[arg(long)]
    yes: bool,
}

impl LocalNodeArgs {
    fn remote(&self, given: &RemoteArgs) -> Result<RemoteArgs, Failure> {
        let Some(dir) = &self.data_dir else { return Ok(given.clone()) };
        let local = BootstrapKey::read(dir).map_err(|error| failed(&error))?;
        Ok(RemoteArgs {
            api: Some(local.api),
            context: None,
            api_key: Some(local.key),
            api_secret: Some(SecretArg(Secret::new(local.secret))),
            user: None,
            password: None,
            ..given.clone()
        })
    }
}

fn failed(error: &anyhow::Error) -> Failure {
    Failure::new(Exit::Failed, format!("{error:#}"))
}

pub(crate) fn run_init(args: &InitArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(&args.local.remote(remote)?)?;
    let answer = client.post("/cluster/init", &json!({ "alone": args.alone }))?;
    let name = answer["cluster"].as_str().unwrap_or_default();
    if answer["founded"] == true {
        wait_until_ready(&client, remote.timeout)?;
        out::notice(format!(
            "created cluster {name}; nodes that were started with --join will join it"
        ));
    } else {
        out::notice(format!("the node already belongs to cluster {name}; nothing was changed"));
    }
    Ok(Exit::Ok)
}

pub(crate) fn run_join(args: &JoinArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let token =
        args.join_token.as_ref().map(|token| match token.0.reveal().strip_prefix("file://") {
            Some(path) => secret_file(Path::new(path)),
            None => Ok(token.0.clone()),
        });
    let token = token.transpose()?;
    let client = Client::new(&args.local.remote(remote)?)?;
    // Make the node time out before this request does, so that its error message arrives.
    let timeout = remote.timeout.as_secs().saturating_sub(1).max(1);
    let token = token.as_ref().map(Secret::reveal);
    let body = json!({ "seeds": args.seeds, "token": token, "timeout": timeout });
    client.post("/cluster/join", &body)?;
    wait_until_ready(&client, remote.timeout)?;
    let status = remote.command(&["cluster", "status"]);
    out::notice(format!("joined; `{status}` shows the members"));
    Ok(Exit::Ok)
}

/// Waits until the node is ready. Requests may fail meanwhile, because its API server restarts.
fn wait_until_ready(client: &Client, limit: Duration) -> Result<(), Failure> {
    let until = Instant::now() + limit;
    while let Err(failure) = client.get("/readyz") {
        if Instant::now() >= until {
            return Err(failure.while_doing("the node is not ready yet"));
        }
        sleep(POLL_PERIOD);
    }
    Ok(())
}

pub(crate) fn run_recover(args: &RecoverArgs, format: Format) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(&error.into()))?;
    let stopped = runtime.block_on(Stopped::open(&args.data_dir));
    let stopped = stopped.map_err(|error| failed(&error.into()))?;
    let exit = show(&stopped, format);
    if !args.yes {
        out::notice("nothing was changed; --yes makes this node the only member");
        return Ok(exit);
    }
    let name = stopped.name().to_owned();
    runtime.block_on(stopped.recover_as_single_node()).map_err(|error| failed(&error.into()))?;
    out::notice(format!(
        "{name} is the only member now; start it, and let the others join with empty data folders"
    ));
    out::notice(
        "the cluster has a new ID; regions that copy its logins refuse it until you accept it there",
    );
    Ok(exit)
}

fn show(stopped: &Stopped, format: Format) -> Exit {
    let (term, entry) = stopped.last_entry();
    let (node, cluster, others) = (stopped.name(), stopped.cluster(), stopped.others());
    if format != Format::Table {
        let document: Value = json!({
            "node": node, "cluster": cluster, "others": others, "term": term, "entry": entry,
        });
        return out::document(&document, format);
    }
    out::print(format!(
        "{node}, member of {cluster} with {}\nlast entry: term {term}, entry {entry}\n",
        if others.is_empty() { "no other members".to_owned() } else { others.join(", ") }
    ))
}
