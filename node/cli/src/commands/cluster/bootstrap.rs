//! `spanmq cluster init | join | recover`: how a cluster begins, and begins again.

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

/// Pause between two looks whether the node serves.
const LOOK: Duration = Duration::from_millis(250);

/// Makes a new cluster of a node that waits for one; the others join it by their --join.
///
/// Where all nodes were started with the same --join, run this once, on any of them. A node that has
/// a cluster already says so and changes nothing. No second cluster is made: every node of --join must
/// answer that it belongs to none.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Three nodes, each started with the same flags (and its own --node-name), then once:
    spanmq start --join n1:5370,n2:5370,n3:5370 --join-token file:///run/secrets/cluster
    spanmq cluster init
  Without a key, where the node runs:
    spanmq cluster init --data-dir /var/lib/spanmq")]
pub(crate) struct InitArgs {
    #[command(flatten)]
    way: WayArgs,
    /// Also when a node of --join does not answer; only if you know that it has no cluster
    #[arg(long)]
    alone: bool,
}

/// Lets a node that waits for a cluster join one; the same as starting it with --join.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster join 10.0.0.1:5370 --join-token file://token")]
pub(crate) struct JoinArgs {
    /// Cluster ports of members
    #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',')]
    seeds: Vec<String>,
    /// What `spanmq cluster token` prints on a member, or file://PATH
    #[arg(long, value_name = "TOKEN")]
    join_token: Option<SecretArg>,
    #[command(flatten)]
    way: WayArgs,
}

#[derive(Debug, clap::Args)]
struct WayArgs {
    /// Data folder of the node, if it runs here: then no key is needed
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Recovers a cluster from one stopped member after most voters are permanently lost.
///
/// The node becomes the only member of its cluster, with the replicated state that it has; the others
/// join again with empty data folders. What only they had is lost. Never do this while a majority may
/// come back, and never on two members: they would be two clusters. Of several survivors take the one
/// with the highest term, then the highest entry; without --yes the command only shows them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster recover --data-dir /var/lib/spanmq          shows what the member has
  spanmq cluster recover --data-dir /var/lib/spanmq --yes    makes it the only one")]
pub(crate) struct RecoverArgs {
    /// Data folder of the stopped member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Recover now, instead of only showing term and entry
    #[arg(long)]
    yes: bool,
}

impl WayArgs {
    fn remote(&self, given: &RemoteArgs) -> Result<RemoteArgs, Failure> {
        let Some(dir) = &self.data_dir else { return Ok(given.clone()) };
        let way = BootstrapKey::read(dir).map_err(|error| failed(&error))?;
        Ok(RemoteArgs {
            api: Some(way.api),
            context: None,
            api_key: Some(way.key),
            api_secret: Some(SecretArg(Secret::new(way.secret))),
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
    let client = Client::new(&args.way.remote(remote)?)?;
    let answer = client.post("/cluster/init", &json!({ "alone": args.alone }))?;
    let name = answer["cluster"].as_str().unwrap_or_default();
    if answer["founded"] == true {
        until_it_serves(&client, remote.timeout)?;
        out::notice(format!("cluster {name} exists; nodes that were started with --join join it"));
    } else {
        out::notice(format!("the node belongs to cluster {name} already; nothing was changed"));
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
    let client = Client::new(&args.way.remote(remote)?)?;
    // The node gives up before we do, so that its reason arrives.
    let timeout = remote.timeout.as_secs().saturating_sub(1).max(1);
    let token = token.as_ref().map(Secret::reveal);
    let body = json!({ "seeds": args.seeds, "token": token, "timeout": timeout });
    client.post("/cluster/join", &body)?;
    until_it_serves(&client, remote.timeout)?;
    let status = remote.command(&["cluster", "status"]);
    out::notice(format!("joined; `{status}` shows the members"));
    Ok(Exit::Ok)
}

/// Its API changes hands meanwhile.
fn until_it_serves(client: &Client, limit: Duration) -> Result<(), Failure> {
    let until = Instant::now() + limit;
    while let Err(failure) = client.get("/readyz") {
        if Instant::now() >= until {
            return Err(failure.while_doing("the node does not serve yet"));
        }
        sleep(LOOK);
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
    runtime.block_on(stopped.go_on_alone()).map_err(|error| failed(&error.into()))?;
    out::notice(format!(
        "{name} is the only member now; start it, and let the others join with empty data folders"
    ));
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
        if others.is_empty() { "nobody else".to_owned() } else { others.join(", ") }
    ))
}
