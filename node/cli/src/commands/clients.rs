//! `spanmq clients ls | top | show | queue | kick`.

use serde_json::Value;

use super::subs;
use super::waiting::{QueueArgs, run_queue};
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, fields, items, table};

/// Inspects and disconnects clients.
#[derive(Debug, clap::Args)]
pub(crate) struct ClientsArgs {
    #[command(subcommand)]
    pub command: ClientsCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClientsCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Top(TopArgs),
    Show(ShowArgs),
    Queue(QueueArgs),
    Kick(KickArgs),
}

/// Whether a client is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum State {
    Connected,
    /// The client is offline, but its session still exists.
    Disconnected,
}

/// Lists the connected clients and offline sessions of all nodes, sorted by client ID.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq clients ls
  spanmq clients ls truck- --state connected --node n1@10.0.0.1
  spanmq clients ls --all -o json")]
pub(crate) struct LsArgs {
    /// Only client IDs that contain this text
    #[arg(value_name = "TEXT")]
    pub like: Option<String>,
    /// Only this user name
    #[arg(long, value_name = "NAME")]
    pub username: Option<String>,
    /// Only clients in this state
    #[arg(long)]
    pub state: Option<State>,
    /// Only clients of this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    #[command(flatten)]
    pub paging: PagingArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum Measure {
    /// Messages received and sent on the current connection
    Messages,
    /// Bytes received and sent on the current connection
    Bytes,
    /// Messages for the client that were dropped
    Drops,
    /// Reconnects in the last five to ten minutes
    Reconnects,
}

/// Lists the clients that cause the most traffic, drops or reconnects.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq clients top
  spanmq clients top --by reconnects --limit 5")]
pub(crate) struct TopArgs {
    /// Measure to sort by
    #[arg(long, value_enum, default_value_t = Measure::Messages)]
    by: Measure,
    /// Maximum number of rows to show
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    /// Only clients of this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

/// Shows one client: connection, queues, drops, denied actions and subscriptions.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq clients show truck-7")]
pub(crate) struct ShowArgs {
    /// Client ID
    #[arg(value_name = "CLIENT_ID")]
    pub client: String,
}

/// Disconnects a client and deletes its session, including its queued messages.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq clients kick truck-7 --yes
  spanmq clients kick truck-7 --keep-session")]
pub(crate) struct KickArgs {
    /// Client ID
    #[arg(value_name = "CLIENT_ID")]
    pub client: String,
    /// Only disconnect the client; keep a persistent session and its messages
    #[arg(long)]
    pub keep_session: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub(crate) fn run_clients(args: &ClientsArgs) -> Result<Exit, Failure> {
    match &args.command {
        ClientsCommand::Ls(ls) => run_ls(ls, &args.remote),
        ClientsCommand::Top(top) => run_top(top, &args.remote),
        ClientsCommand::Show(show) => run_show(show, &args.remote),
        ClientsCommand::Queue(queue) => run_queue(queue, &args.remote),
        ClientsCommand::Kick(kick) => run_kick(kick, &args.remote),
    }
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let state = args.state.map(Into::into);
    let query = [
        ("like_clientid", args.like.as_deref()),
        ("username", args.username.as_deref()),
        ("conn_state", state),
        ("node", args.node.as_deref()),
    ];
    let header = ["CLIENT ID", "USER", "STATE", "NODE", "ADDRESS", "SUBSCRIPTIONS", "WAITING"];
    list(remote, ("/clients", &query), args.paging, &header, |client| {
        let mut row = cells(client, &["clientid", "username"]);
        row.push(format!(
            "{}{}",
            state_of(client),
            if client["is_link"] == true { " (link)" } else { "" }
        ));
        row.push(cell(&client["node"]));
        row.push(address(client));
        row.push(cell(&client["subscriptions_cnt"]));
        row.push(queued(client).to_string());
        row
    })
}

fn run_top(args: &TopArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let query = [("sort", Some(args.by.into())), ("node", args.node.as_deref())];
    let header =
        ["CLIENT ID", "NODE", "MESSAGES IN", "OUT", "BYTES IN", "OUT", "DROPS", "RECONNECTS"];
    let names = [
        "clientid",
        "node",
        "recv_msg",
        "send_msg",
        "recv_oct",
        "send_oct",
        "mqueue_dropped",
        "reconnects",
    ];
    let paging = PagingArgs { limit: args.limit.into(), all: false };
    list(remote, ("/clients", &query), paging, &header, |client| {
        // These counters belong to a connection, so an offline client has none.
        let is_unknown = |name: &str| client["connected"] == false && names[2..6].contains(&name);
        names.map(|name| if is_unknown(name) { "-".to_owned() } else { cell(&client[name]) }).into()
    })
}

fn state_of(client: &Value) -> String {
    match client.get("departed") {
        _ if client["connected"] == true => "connected".to_owned(),
        Some(departed) => format!("left for region {}", cell(&departed["region"])),
        None => "disconnected".to_owned(),
    }
}

fn address(client: &Value) -> String {
    match client["ip_address"].as_str() {
        Some(ip) => format!("{ip}:{}", client["port"]),
        None => "-".to_owned(),
    }
}

/// The number of messages queued for the client, in memory and in the session store.
fn queued(client: &Value) -> u64 {
    let count = |name: &str| client[name].as_u64().unwrap_or(0);
    count("mqueue_len") + count("spilled_cnt")
}

fn run_show(args: &ShowArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let api = Client::new(remote)?;
    let path = format!("/clients/{}", segment(&args.client));
    let mut client = api.get(&path)?;
    client["subscriptions"] = api.get(&format!("{path}/subscriptions"))?;
    if remote.output != Format::Table {
        return Ok(out::document(&client, remote.output));
    }
    let protocol = match client["proto_ver"].as_u64() {
        Some(5) => "MQTT 5.0".to_owned(),
        Some(4) => "MQTT 3.1.1".to_owned(),
        Some(3) => "MQTT 3.1".to_owned(),
        _ => "-".to_owned(),
    };
    let node = match client["via"].as_str() {
        Some(via) => format!("{} (through {via})", cell(&client["node"])),
        None => cell(&client["node"]),
    };
    let expiry = match client["expiry_interval"].as_u64() {
        Some(seconds) => format!("{seconds} s after disconnecting"),
        None => "never".to_owned(),
    };
    let left_at = client.get("departed").map(|it| format!(" at {}", cell(&it["at"])));
    fields([
        ("client", cell(&client["clientid"])),
        ("user", cell(&client["username"])),
        ("state", state_of(&client) + &left_at.unwrap_or_default()),
        ("node", node),
        ("address", address(&client)),
        ("listener", cell(&client["listener"])),
        ("protocol", protocol),
        ("connected at", cell(&client["connected_at"])),
        ("keep-alive", format!("{} s", client["keepalive"])),
        ("session ends", expiry),
        ("waiting", format!("{} ({} in flight)", queued(&client), client["inflight_cnt"])),
        ("window", window(&client)),
        ("dropped", cell(&client["mqueue_dropped"])),
    ]);
    let denied = items(&client["denied"]);
    if !denied.is_empty() {
        let row = |it| cells(it, &["action", "topic", "reason", "count", "at"]);
        table(&["DENIED", "TOPIC", "BY", "TIMES", "LAST"], denied.iter().map(row));
    }
    let subscriptions = items(&client["subscriptions"]);
    if subscriptions.is_empty() {
        return Ok(out::print("no subscriptions\n"));
    }
    Ok(subs::table_of(subscriptions))
}

/// The size of a client's in-flight window and, if messages wait for it, the limit to raise.
fn window(client: &Value) -> String {
    let size = cell(&client["inflight_max"]);
    let limit = match client["inflight_limited_by"].as_str() {
        None => return size,
        Some("receive_maximum") => "the client's Receive Maximum",
        Some("session_memory_bytes") => "limits.session_memory_bytes",
        Some(_) => "mqtt.max_inflight",
    };
    format!(
        "{size}, full: messages wait for acknowledgements. If the client can take more, raise {limit}"
    )
}

fn run_kick(args: &KickArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let question =
        format!("Disconnect {:?} and delete its session and queued messages?", args.client);
    confirm(args.keep_session || args.yes, &question, "not disconnected")?;
    let purge = if args.keep_session { "false" } else { "true" };
    let (api, path) = (Client::new(remote)?, format!("/clients/{}", segment(&args.client)));
    // Read it first, because the kick deletes the session. A failure shows in the kick too.
    let departed = api.get(&path).ok().and_then(|client| client.get("departed").cloned());
    api.delete(&format!("{path}?purge={purge}"))?;
    let session = if args.keep_session { "kept" } else { "deleted" };
    if let Some(departed) = departed {
        let (client, region) = (&args.client, cell(&departed["region"]));
        let what = format!(
            "{client:?} has left for region {region}, and may still be connected; kick it there. Its session here is {session}"
        );
        return Err(Failure::new(Exit::Failed, what));
    }
    out::notice(format!("{:?} is disconnected, and its session is {session}", args.client));
    Ok(Exit::Ok)
}
