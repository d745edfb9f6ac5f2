//! `spanmq link ls | show | add | edit | rm | enable | disable | pause | resume | test | watch |
//! explain | buffer | stuck | apply`.

pub(crate) mod apply;
mod approve;
mod backlog;
pub(crate) mod both;
pub(crate) mod budget;
mod ceiling;
mod file;
mod invitations;
mod lift;
pub(crate) mod plan;
mod region;
mod rotate;
pub(crate) mod run;
pub(crate) mod settings;
pub(crate) mod show;
pub(crate) mod sink;
pub(crate) mod sites;
mod stuck;
pub(crate) mod watch;

use std::path::PathBuf;

use sites::{AcceptArgs, InviteArgs, RevokeArgs, SitesArgs};
use spanmq_api_model::LinkSummary;

use super::waiting::BufferArgs;
use crate::api::remote::RemoteArgs;
use crate::api::revision::RevisionArgs;

/// Manages links to other clusters.
#[derive(Debug, clap::Args)]
#[command(alias = "links")]
pub(crate) struct LinkArgs {
    #[command(subcommand)]
    pub command: LinkCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LinkCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Show(ShowArgs),
    #[command(alias = "create")]
    Add(Box<AddArgs>),
    #[command(alias = "update")]
    Edit(Box<EditArgs>),
    #[command(alias = "delete")]
    Rm(RmArgs),
    Enable(EnableArgs),
    Disable(DisableArgs),
    Pause(PauseArgs),
    Resume(ResumeArgs),
    Test(TestArgs),
    Watch(WatchArgs),
    Explain(ExplainArgs),
    Buffer(BufferArgs),
    Stuck(stuck::StuckArgs),
    Apply(ApplyArgs),
    Lift(lift::LiftArgs),
    Invite(Box<InviteArgs>),
    Invitations(invitations::InvitationsArgs),
    Renew(invitations::RenewArgs),
    Withdraw(invitations::WithdrawArgs),
    Accept(AcceptArgs),
    Approve(approve::ApproveArgs),
    Sites(SitesArgs),
    EditSite(sites::EditSiteArgs),
    Rotate(rotate::RotateArgs),
    Revoke(RevokeArgs),
}

/// Lists links with their status on the reachable nodes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link ls
  spanmq link ls -o json")]
pub(crate) struct LsArgs {}

/// The link status that `--wait` waits for on all reachable nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WaitFor {
    Running,
    Disconnected,
    Stopped,
}

impl WaitFor {
    fn is_met_by(self, link: &serde_json::Value) -> bool {
        matches!(
            (self, LinkSummary::of(link).status),
            (Self::Running, "running")
                | (Self::Disconnected, "disconnected" | "waiting")
                | (Self::Stopped, "stopped")
        )
    }
}

/// Shows one link: settings, status per node, counters, and advice if it is not running.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link show eu-west
  spanmq link show eu-west --wait running --timeout 30s   exits with 5 if not running by then")]
pub(crate) struct ShowArgs {
    /// Name of the link
    pub name: String,
    /// Wait until the link has this status on all reachable nodes
    #[arg(long, value_name = "STATUS")]
    pub wait: Option<WaitFor>,
}

/// The settings of a link that have flags of their own.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Settings {
    /// Address of the remote: HOST[:PORT]; list all its nodes, separated by commas. For HTTP, a URL
    #[arg(long, value_name = "ADDR")]
    pub server: Option<String>,
    /// Topic filter that this cluster wants to receive; may be repeated
    #[arg(long = "topic", value_name = "FILTER")]
    pub topics: Vec<String>,
    /// Link type: `mqtt` connects as an ordinary client to any broker, which needs no link
    /// configuration; `http` and `kafka` only send
    #[arg(long, value_parser = ["link", "mqtt", "http", "kafka"])]
    pub protocol: Option<String>,
    /// Topic filter for messages to send to the remote; may be repeated. A cluster link sends those
    /// of them that the remote asks for, and needs --inbound
    #[arg(long, value_name = "FILTER")]
    pub send: Vec<String>,
    /// Prefix of the link's topics in this cluster, such as plant-17/
    #[arg(long, value_name = "PREFIX")]
    pub local_prefix: Option<String>,
    /// Prefix of the link's topics at the remote
    #[arg(long, value_name = "PREFIX")]
    pub remote_prefix: Option<String>,
    /// `follow` fetches a SpanMQ remote's retained messages for each new subscriber, and is the default;
    /// `sync` keeps all that match --topic, from any remote
    #[arg(long, value_name = "MODE", value_parser = ["off", "follow", "sync"])]
    pub retained: Option<String>,
    /// Whether messages received over this link may be forwarded over other links
    #[arg(long, value_name = "BOOL")]
    pub transit: Option<bool>,
    /// Whether the remote's administrators may continue a trace in this cluster
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_trace: Option<bool>,
    /// Compression mode: `auto` limits its CPU use, `always` does not; `off` also disables topic
    /// aliases
    #[arg(long, value_name = "MODE", value_parser = ["auto", "always", "off"])]
    pub compression: Option<String>,
    /// MQTT version, with --protocol mqtt
    #[arg(long, value_name = "VERSION", value_parser = ["auto", "5.0", "3.1.1"])]
    pub mqtt_version: Option<String>,
    /// Connect over WebSocket with this path, such as /mqtt; with --protocol mqtt
    #[arg(long, value_name = "PATH")]
    pub websocket_path: Option<String>,
    /// Topic on which the remote retains 1 while the link is connected, and otherwise 0; with
    /// --protocol mqtt
    #[arg(long, value_name = "TOPIC")]
    pub state_topic: Option<String>,
    /// Enable TLS; without --cacertfile, the system's CAs are trusted. For a new link, port 8883
    /// enables it too, unless you pass --tls=false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tls: Option<bool>,
    /// ALPN protocol name to offer in the TLS handshake; enables TLS; may be repeated
    #[arg(long, value_name = "NAME")]
    pub alpn: Vec<String>,
    /// Prefix of the client IDs; with --protocol mqtt, the complete client ID
    #[arg(long, value_name = "PREFIX")]
    pub clientid: Option<String>,
    /// User name for the remote
    #[arg(long, value_name = "NAME")]
    pub username: Option<String>,
    /// File with the password for the remote; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// CA certificate for verifying the remote, as a path on every node; enables TLS
    #[arg(long, value_name = "FILE")]
    pub cacertfile: Option<PathBuf>,
    /// Client certificate to present to the remote, as a path on every node; enables TLS
    #[arg(long, value_name = "FILE")]
    pub certfile: Option<PathBuf>,
    /// Private key of the client certificate, as a path on every node; enables TLS
    #[arg(long, value_name = "FILE")]
    pub keyfile: Option<PathBuf>,
    /// Identity that the remote must have when it connects to this cluster: username=NAME,
    /// cert_cn=NAME or clientid_prefix=TEXT; if repeated, all must match
    #[arg(long, value_name = "WHAT=VALUE", value_parser = inbound)]
    pub inbound: Vec<Inbound>,
    /// JSON or YAML file with settings, which flags override; `-` reads standard input
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub budget: budget::BudgetArgs,
    #[command(flatten)]
    pub sink: sink::SinkArgs,
    #[command(flatten)]
    pub region: region::RegionArgs,
}

/// One `--inbound` condition that the remote's connections must meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inbound {
    pub field: &'static str,
    pub value: String,
}

impl Inbound {
    pub(crate) const FIELDS: [&str; 3] = ["username", "cert_cn", "clientid_prefix"];
}

fn inbound(text: &str) -> Result<Inbound, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    match Inbound::FIELDS.into_iter().find(|field| *field == name) {
        Some(field) if !value.is_empty() => Ok(Inbound { field, value: value.to_owned() }),
        _ => Err(format!("use one of {}=VALUE", Inbound::FIELDS.join("=VALUE, "))),
    }
}

/// Creates a link to another cluster; with --both, also creates the counterpart on that cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link add eu-west --server n1.eu.example,n2.eu.example,n3.eu.example --topic 'global/#'
  spanmq link add eu-west -f eu-west.json
  spanmq link add eu-west -f eu-west.json --inbound username=clink --region-clients truck-
  spanmq link add cloud --protocol mqtt --server broker.example --topic 'cmd/#' --send 'data/#'
  spanmq link add hook --protocol http --server https://example.com/mqtt --send 'data/#'
  spanmq link add lake --protocol kafka --server k1,k2 --kafka-topic readings --send 'data/#'
  spanmq link add --both us eu --topic 'g/#'   each side connects to all members of the other
  spanmq link add --both us eu --server lb.eu.example --server-back lb.us.example --topic 'g/#'")]
pub(crate) struct AddArgs {
    /// Name of the remote cluster, as configured on that cluster
    #[arg(required_unless_present = "both", conflicts_with = "both")]
    pub name: Option<String>,
    #[command(flatten)]
    pub settings: Settings,
    /// Contexts of two clusters: create the link on the first and its counterpart on the second.
    /// --server defaults to the addresses of all members of the second
    #[arg(
        long,
        num_args = 2,
        value_names = ["CONTEXT_A", "CONTEXT_B"],
        conflicts_with_all = ["api", "context"],
        help_heading = "Both sides"
    )]
    pub both: Vec<String>,
    /// Addresses at which the second cluster reaches the first [default: those of the first
    /// cluster's members]
    #[arg(long, value_name = "ADDR", requires = "both", help_heading = "Both sides")]
    pub server_back: Option<String>,
    /// Topic filter that the second cluster wants to receive [default: same as --topic]
    #[arg(
        long = "topic-back",
        value_name = "FILTER",
        requires = "both",
        help_heading = "Both sides"
    )]
    pub topics_back: Vec<String>,
    /// Like --send, for the counterpart
    #[arg(long, value_name = "FILTER", requires = "both", help_heading = "Both sides")]
    pub send_back: Vec<String>,
    /// Settings of the counterpart as a JSON or YAML file
    #[arg(long, value_name = "FILE", requires = "both", help_heading = "Both sides")]
    pub file_back: Option<PathBuf>,
    /// Like --tls, for the counterpart, which inherits neither TLS nor the login
    #[arg(long, requires = "both", help_heading = "Both sides")]
    pub tls_back: bool,
    /// Like --cacertfile, for the counterpart
    #[arg(long, value_name = "FILE", requires = "both", help_heading = "Both sides")]
    pub cacertfile_back: Option<PathBuf>,
    /// Like --certfile, for the counterpart
    #[arg(long, value_name = "FILE", requires = "both", help_heading = "Both sides")]
    pub certfile_back: Option<PathBuf>,
    /// Like --keyfile, for the counterpart
    #[arg(long, value_name = "FILE", requires = "both", help_heading = "Both sides")]
    pub keyfile_back: Option<PathBuf>,
    /// Like --username, for the counterpart
    #[arg(long, value_name = "NAME", requires = "both", help_heading = "Both sides")]
    pub username_back: Option<String>,
    /// Like --password-file, for the counterpart
    #[arg(long, value_name = "FILE", requires = "both", help_heading = "Both sides")]
    pub password_file_back: Option<PathBuf>,
}

/// Changes a link; settings that are not given keep their values.
///
/// A file is merged at every depth: `{"ssl": {"depth": 3}}` changes nothing else in `ssl`, and
/// `null` removes a setting. A list is replaced as a whole. If the file contains a `revision`, as
/// printed by `link show -o json`, the change succeeds only if the link still has that revision.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link edit eu-west --topic 'global/#' --topic 'fwd/#'
  spanmq link edit eu-west --certfile /etc/spanmq/us-east.pem --keyfile /etc/spanmq/us-east.key
  spanmq link edit eu-west --inbound username=clink
  spanmq link edit eu-west --send 'orders/#'   nothing else leaves, whatever the remote asks for
  spanmq link edit eu-west --region-clients truck- --logins-from us-east   the same on both sides
  spanmq link edit eu-west --no-logins-from
  echo '{\"username\": null, \"password\": null}' | spanmq link edit eu-west -f -")]
pub(crate) struct EditArgs {
    /// Name of the link
    pub name: String,
    #[command(flatten)]
    pub seen: RevisionArgs,
    #[command(flatten)]
    pub settings: Settings,
}

/// Deletes a link and its buffered messages, after it has said how many there are.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link rm eu-west --yes")]
pub(crate) struct RmArgs {
    /// Name of the link
    pub name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub seen: RevisionArgs,
}

/// Enables a link.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link enable eu-west")]
pub(crate) struct EnableArgs {
    /// Name of the link
    pub name: String,
}

/// Disables a link: it keeps its backlog, but sends, receives and buffers nothing more. Disable it on
/// the other side too.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link disable eu-west")]
pub(crate) struct DisableArgs {
    /// Name of the link
    pub name: String,
}

/// Stops sending; matching messages are buffered.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link pause eu-west")]
pub(crate) struct PauseArgs {
    /// Name of the link
    pub name: String,
}

/// Resumes sending, starting with the buffered messages.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link resume eu-west")]
pub(crate) struct ResumeArgs {
    /// Name of the link
    pub name: String,
}

/// Tests the connection to the remote step by step, without changing anything.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link test eu-west")]
pub(crate) struct TestArgs {
    /// Name of the link
    pub name: String,
}

/// Shows which links would forward a message on a topic, and why.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link explain global/alarms")]
pub(crate) struct ExplainArgs {
    /// Topic of the message
    pub topic: String,
}

/// Prints each change of link status until interrupted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link watch
  spanmq link watch eu-west -o json
  spanmq link watch --until running   exits when all links are running")]
pub(crate) struct WatchArgs {
    /// Only this link
    pub name: Option<String>,
    /// Exit when the link, or every link, has this status
    #[arg(long, value_name = "STATUS")]
    pub until: Option<WaitFor>,
}

/// Creates and updates links to match a file. Concurrent changes by others are not overwritten.
///
/// The file has one link or a list in JSON or YAML, as `link show` and `link ls` print them, or is
/// HOCON with `links` or `cluster.links`. Settings that the file omits for a link are reset to
/// their defaults. A password in the file cannot be compared with the stored one,
/// so it counts as unchanged unless --set-secrets is given.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link apply links.conf --dry-run
  spanmq link apply links.conf
  spanmq link apply links.json --prune --yes")]
pub(crate) struct ApplyArgs {
    /// File with the links; `-` reads standard input
    pub file: PathBuf,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Delete links that are not in the file
    #[arg(long)]
    pub prune: bool,
    /// Set the passwords from the file even if nothing else has changed
    #[arg(long)]
    pub set_secrets: bool,
    /// Do not ask for confirmation before deleting links
    #[arg(long)]
    pub yes: bool,
}
