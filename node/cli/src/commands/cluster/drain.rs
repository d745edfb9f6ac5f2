//! `spanmq cluster drain | leave`: moves the clients off a node, temporarily or permanently.

use std::time::Duration;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment, wait_for};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;

/// Interval between two polls of a node's drain status.
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Moves a node's clients and leadership to other nodes, in preparation for a restart.
///
/// First `/readyz` starts to fail, and the node waits until load balancers have noticed. Then it
/// disconnects its clients; MQTT 5.0 clients get the reason Use Another Server (0x9C). Other nodes
/// then take over its persistent sessions, with their queues. A restart or --cancel ends the drain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster drain --timeout 60s && systemctl restart spanmq
  spanmq cluster drain n2@10.0.0.2 --redirect-to 10.0.0.1:1883
  spanmq cluster drain --cancel

Exit codes: 0 the node can be stopped, 5 it is still needed when --timeout has passed")]
pub(crate) struct DrainArgs {
    /// Name of the node; defaults to the node behind --api
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// Server Reference to send to MQTT 5.0 clients; without it, they use their own server list
    #[arg(long, value_name = "HOST:PORT")]
    redirect_to: Option<String>,
    /// Number of clients to disconnect per second
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    per_second: u32,
    /// How long to keep serving while /readyz fails; does not count against --timeout [default:
    /// four intervals of the observed /readyz checks, 8s to 40s; 0s if there are no such checks]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait_health_check: Option<Duration>,
    /// Stop draining and accept clients again
    #[arg(long, conflicts_with_all = ["redirect_to", "per_second", "wait_health_check"])]
    cancel: bool,
}

/// Removes the node behind --api from its cluster permanently; the node then stops.
///
/// Its clients and sessions move to other nodes first. The node stays a member if sessions would be
/// left with too few copies, or if messages that only it has still wait for a link. With
/// `session.copies = 1`, messages queued on this node for offline clients are lost.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster leave --timeout 60s")]
pub(crate) struct LeaveArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn own_name(client: &Client) -> Result<String, Failure> {
    let cluster = client.get("/cluster")?;
    cluster["self"].as_str().map(str::to_owned).ok_or_else(|| Failure::unexpected("/cluster"))
}

fn path(node: &str) -> String {
    format!("/nodes/{}/drain", segment(node))
}

fn is_drained(state: &Value) -> bool {
    state["connections"] == 0 && state["leader"] == false && homes(state) == 0
}

/// The number of homes that the draining node still serves, or that would have too few copies
/// without it.
fn homes(state: &Value) -> u64 {
    state["homes"].as_u64().unwrap_or(0)
}

/// The number of messages for links that only the draining node has.
fn link_messages(state: &Value) -> u64 {
    state["link_messages"].as_u64().unwrap_or(0)
}

/// Starts the drain and waits until it `is_done` or `--timeout` expires.
fn drain(
    client: &Client,
    node: &str,
    body: &Value,
    remote: &RemoteArgs,
    is_done: fn(&Value) -> bool,
) -> Result<(Value, bool), Failure> {
    let path = path(node);
    if client.post(&path, body)?["waiting"] == true {
        out::notice(format!(
            "/readyz of {node} fails now; waiting until load balancers have noticed"
        ));
        while client.get(&path)?["waiting"] == true {
            std::thread::sleep(POLL_PERIOD);
        }
    }
    wait_for(remote, |client| client.get(&path), is_done)
}

fn ensure_copies_elsewhere(node: &str, state: &Value) -> Result<(), Failure> {
    if homes(state) == 0 {
        return Ok(());
    }
    let what = format!(
        "sessions still depend on the copies on {node}; `spanmq cluster status` shows which \
         other copies are missing"
    );
    Err(Failure::new(Exit::ConditionNotMet, what))
}

fn ensure_links_are_empty(node: &str, state: &Value) -> Result<(), Failure> {
    let count = link_messages(state);
    if count == 0 {
        return Ok(());
    }
    let what = format!(
        "{node} stays a member, because it has the only copy of messages that wait for a link: \
         {count}; try again when `spanmq link ls` shows that the links run, or give the messages \
         up with `spanmq cluster remove {node}`"
    );
    Err(Failure::new(Exit::ConditionNotMet, what))
}

pub(crate) fn run_drain(args: &DrainArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let node = args.node.clone().map_or_else(|| own_name(&client), Ok)?;
    if args.cancel {
        client.delete(&path(&node))?;
        out::notice(format!("{node} accepts clients again"));
        return Ok(Exit::Ok);
    }
    let body = json!({
        "redirect_to": args.redirect_to,
        "per_second": args.per_second,
        "wait_health_check": args.wait_health_check.map(|wait| wait.as_secs()),
    });
    let (state, drained) = drain(&client, &node, &body, remote, is_drained)?;
    if remote.output != Format::Table {
        out::document(&state, remote.output);
    }
    let connections = &state["connections"];
    ensure_copies_elsewhere(&node, &state)?;
    if !drained {
        let what = format!(
            "{node} still has {connections} clients or is still the leader; draining continues"
        );
        return Err(Failure::new(Exit::ConditionNotMet, what));
    }
    out::notice(format!("{node} has no clients{}", sessions_left(&state, "that remain on it")));
    Ok(Exit::Ok)
}

pub(crate) fn run_leave(args: &LeaveArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let node = own_name(&client)?;
    let question = format!("Permanently remove {node} from its cluster?");
    confirm(args.yes, &question, "nothing was changed")?;
    let may_leave = |state: &Value| is_drained(state) && link_messages(state) == 0;
    let (state, _) = drain(&client, &node, &json!({}), remote, may_leave)?;
    let left = ensure_copies_elsewhere(&node, &state)
        .and_then(|()| ensure_links_are_empty(&node, &state))
        .and_then(|()| client.delete(&format!("/cluster/{}/force_leave", segment(&node))));
    if let Err(failure) = left {
        // Leaving failed and the node is still a member, so cancel the drain.
        client.delete(&path(&node))?;
        return Err(failure);
    }
    let lost = sessions_left(&state, "that were lost");
    out::notice(format!("{node} is no longer a member and is stopping{lost}"));
    Ok(Exit::Ok)
}

/// A message suffix with the number of sessions that remain on the node. Empty if there are none.
fn sessions_left(state: &Value, label: &str) -> String {
    match state["sessions"].as_u64() {
        None | Some(0) => String::new(),
        Some(count) => format!("; offline sessions {label}: {count}"),
    }
}
