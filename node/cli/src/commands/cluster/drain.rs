//! `spanmq cluster drain | leave`: a node gives up its clients, for a while or for good.

use std::time::Duration;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment, wait_for};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;

/// Pause between two looks at the sessions of a node that leaves.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// After so many looks without a change nobody is expected any more.
const QUIET_LOOKS: u32 = 6;

/// Sends the clients of a node elsewhere and lets another lead, before it is restarted.
///
/// First `/readyz` says no, and the node waits until load balancers have noticed. Then MQTT 5.0 clients are
/// told to use another server (0x9C), and others are disconnected. A node that has a copy of its persistent sessions takes
/// them over; sessions without copies follow their clients. A restart ends it, and so does --cancel.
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
    /// Where MQTT 5.0 clients are told to go (Server Reference); else they go by their own list
    #[arg(long, value_name = "HOST:PORT")]
    redirect_to: Option<String>,
    /// Clients sent away per second
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    per_second: u32,
    /// How long to serve on with a failing /readyz; does not count against --timeout [default: four periods of
    /// the regular checks of /readyz, 8s to 40s; 0s without such checks]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait_health_check: Option<Duration>,
    /// Take clients again
    #[arg(long, conflicts_with_all = ["redirect_to", "per_second", "wait_health_check"])]
    cancel: bool,
}

/// Removes the node behind --api from its cluster permanently; the node then stops.
///
/// Its clients and sessions go to other nodes first; it stays a member if they would be left with too few
/// copies. With `session.copies = 1`, what waits here for clients that are away is lost.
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

/// Homes that still need the node; one of 0.1.0 has none.
fn homes(state: &Value) -> u64 {
    state["homes"].as_u64().unwrap_or(0)
}

/// Waits until the last client has gone, at most until `--timeout` has passed.
fn drain(
    client: &Client,
    node: &str,
    body: &Value,
    remote: &RemoteArgs,
) -> Result<(Value, bool), Failure> {
    let path = path(node);
    if client.post(&path, body)?["waiting"] == true {
        out::notice(format!(
            "/readyz of {node} fails now; waiting until load balancers have noticed"
        ));
        while client.get(&path)?["waiting"] == true {
            std::thread::sleep(LOOK_PAUSE);
        }
    }
    wait_for(remote, |client| client.get(&path), is_drained)
}

/// Waits while clients that were sent away fetch their sessions, which end when the node leaves. So
/// `--timeout` does not cut it short.
fn without_followers(client: &Client, node: &str, mut state: Value) -> Result<Value, Failure> {
    let mut quiet = 0;
    while state["sessions"] != 0 && quiet < QUIET_LOOKS {
        std::thread::sleep(LOOK_PAUSE);
        let next = client.get(&path(node))?;
        quiet = if next["sessions"] == state["sessions"] { quiet + 1 } else { 0 };
        state = next;
    }
    Ok(state)
}

fn copies_are_elsewhere(node: &str, state: &Value) -> Result<(), Failure> {
    if homes(state) == 0 {
        return Ok(());
    }
    let what = format!(
        "sessions still depend on the copies that {node} keeps; `spanmq cluster status` shows which \
         other copies are missing"
    );
    Err(Failure::new(Exit::ConditionNotMet, what))
}

pub(crate) fn run_drain(args: &DrainArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let node = args.node.clone().map_or_else(|| own_name(&client), Ok)?;
    if args.cancel {
        client.delete(&path(&node))?;
        out::notice(format!("{node} takes clients again"));
        return Ok(Exit::Ok);
    }
    let mut body = json!({ "redirect_to": args.redirect_to, "per_second": args.per_second });
    // Older nodes refuse the field.
    if let Some(wait) = args.wait_health_check {
        body["wait_health_check"] = wait.as_secs().into();
    }
    let (state, drained) = drain(&client, &node, &body, remote)?;
    if remote.output != Format::Table {
        out::document(&state, remote.output);
    }
    let connections = &state["connections"];
    copies_are_elsewhere(&node, &state)?;
    if !drained {
        let what = format!("{node} still has {connections} clients, or leads; draining continues");
        return Err(Failure::new(Exit::ConditionNotMet, what));
    }
    out::notice(format!("{node} has no clients{}", sessions_left(&state, "that stay there")));
    Ok(Exit::Ok)
}

pub(crate) fn run_leave(args: &LeaveArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let node = own_name(&client)?;
    let question = format!("Take {node} out of its cluster for good?");
    confirm(args.yes, &question, "nothing was changed")?;
    let (state, _) = drain(&client, &node, &json!({}), remote)?;
    let state = without_followers(&client, &node, state)?;
    let left = copies_are_elsewhere(&node, &state)
        .and_then(|()| client.delete(&format!("/cluster/{}/force_leave", segment(&node))));
    if let Err(failure) = left {
        // It is a member like before, and serves as such.
        client.delete(&path(&node))?;
        return Err(failure);
    }
    let lost = sessions_left(&state, "that ended with it");
    out::notice(format!("{node} is no member any more and ends{lost}"));
    Ok(Exit::Ok)
}

/// The end of a sentence about the sessions that no other node has taken, if there are any.
fn sessions_left(state: &Value, fate: &str) -> String {
    match state["sessions"].as_u64() {
        None | Some(0) => String::new(),
        Some(count) => format!("; offline sessions {fate}: {count}"),
    }
}
