//! `spanmq acl ls | set | rm | check`.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, items};

/// Shows, changes and tests access rules.
///
/// Each node checks the cluster's rules first, then the rules in its own files
/// (`authorization.sources`). The first matching rule decides. If none matches,
/// `authorization.no_match` applies.
#[derive(Debug, clap::Args)]
pub(crate) struct AclArgs {
    #[command(subcommand)]
    pub command: AclCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AclCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Set(SetArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
    Check(CheckArgs),
}

/// Shows the active rules in the order in which they are checked.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl ls
  spanmq acl ls -o json")]
pub(crate) struct LsArgs {}

/// Replaces the cluster's rules with the rules in a file, effective immediately on all nodes.
///
/// The file uses the syntax of acl.conf. Subscriptions that the new rules deny are removed.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl set rules.conf
  echo '{allow, {user, \"ann\"}, all, [\"fleet/#\"]}.' | spanmq acl set -")]
pub(crate) struct SetArgs {
    /// Rule file; `-` reads standard input
    pub file: PathBuf,
}

/// Removes the cluster's rules; the rules in the nodes' files remain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl rm --yes")]
pub(crate) struct RmArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// The client operation to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Action {
    Publish,
    Subscribe,
}

/// Checks whether a client may publish or subscribe, and shows the deciding rule; exits with 5 if
/// denied.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl check publish fleet/7/position --client truck-7
  spanmq acl check subscribe 'fleet/#' --client ops --username ann --ip 10.0.0.9")]
pub(crate) struct CheckArgs {
    /// Operation to check
    pub action: Action,
    /// Topic, or topic filter of a subscription
    pub topic: String,
    /// Client ID
    #[arg(long, value_name = "CLIENT_ID")]
    pub client: String,
    /// User name
    #[arg(long, value_name = "NAME")]
    pub username: Option<String>,
    /// Address of the client
    #[arg(long, value_name = "IP")]
    pub ip: Option<std::net::IpAddr>,
    /// Common name of the client's certificate
    #[arg(long, value_name = "NAME")]
    pub common_name: Option<String>,
    /// Listener that the client connects to, such as ssl:default
    #[arg(long, value_name = "NAME")]
    pub listener: Option<String>,
    /// QoS
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Check a message with the retain flag set
    #[arg(long)]
    pub retain: bool,
}

pub(crate) fn run_acl(args: &AclArgs) -> Result<Exit, Failure> {
    let remote = &args.remote;
    match &args.command {
        AclCommand::Ls(_) => run_ls(remote),
        AclCommand::Set(set) => run_set(set, remote),
        AclCommand::Rm(rm) => run_rm(rm, remote),
        AclCommand::Check(check) => run_check(check, remote),
    }
}

fn run_ls(remote: &RemoteArgs) -> Result<Exit, Failure> {
    let nodes = Client::new(remote)?.get("/authorization/rules")?;
    Ok(show(&nodes, remote.output))
}

fn run_set(args: &SetArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let text = super::link::settings::read(&args.file)?;
    let nodes = Client::new(remote)?.put("/authorization/rules", &json!({ "text": text }))?;
    let printed = show(&nodes, remote.output);
    out::notice("these rules now apply on all nodes");
    Ok(printed)
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, "Remove the cluster's access rules?", "nothing was changed")?;
    Client::new(remote)?.delete("/authorization/rules")?;
    out::notice("the cluster's rules were removed; only the nodes' rule files apply now");
    Ok(Exit::Ok)
}

/// Prints the rules of all nodes, grouping nodes that have the same rules.
fn show(nodes: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(nodes, format);
    }
    let mut groups: Vec<(Vec<String>, &Value)> = Vec::new();
    for node in items(nodes) {
        let same = |rules: &Value| {
            rules["files"] == node["files"] && rules["no_match"] == node["no_match"]
        };
        match groups.iter_mut().find(|(_, rules)| same(rules)) {
            Some((names, _)) => names.push(cell(&node["node"])),
            None => groups.push((vec![cell(&node["node"])], node)),
        }
    }
    let mut text = String::new();
    for (names, rules) in groups {
        text += &format!("On {}:\n", names.join(", "));
        for file in items(&rules["files"]) {
            let from = match file["file"].as_str() {
                Some("cluster") => "rules of the cluster".to_owned(),
                _ => cell(&file["file"]),
            };
            text += &format!("  {from}\n");
            let lines = file["text"].as_str().unwrap_or_default().lines().enumerate();
            for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
                text += &format!("    {:>4}  {}\n", number + 1, printable(line));
            }
        }
        text += &format!("  otherwise: {}\n", cell(&rules["no_match"]));
    }
    out::print(text)
}

fn run_check(args: &CheckArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let (qos, ip) = (args.qos.to_string(), args.ip.map(|ip| ip.to_string()));

    let query = [
        ("clientid", Some(args.client.as_str())),
        ("action", Some(args.action.into())),
        ("topic", Some(args.topic.as_str())),
        ("username", args.username.as_deref()),
        ("ip_address", ip.as_deref()),
        ("cert_common_name", args.common_name.as_deref()),
        ("listener", args.listener.as_deref()),
        ("qos", Some(qos.as_str())),
        ("retain", args.retain.then_some("true")),
    ];
    let decision = Client::new(remote)?.get_query("/authorization/check", &query)?;
    let allowed = decision["result"] == "allow";
    let exit = if allowed { Exit::Ok } else { Exit::ConditionNotMet };
    if remote.output != Format::Table {
        out::document(&decision, remote.output);
        return Ok(exit);
    }
    let because = match decision["cause"].as_str().unwrap_or_default() {
        "rule" if decision["file"] == "cluster" => {
            let rules = remote.command(&["acl", "ls"]);
            format!("line {} of the cluster's rules (`{rules}`)", decision["line"])
        }
        "rule" => format!("rule {}:{}", cell(&decision["file"]), decision["line"]),
        "superuser" => "superusers are exempt from the rules".to_owned(),
        "reserved" => "the topic is reserved, for example for links".to_owned(),
        "no_match" => "no rule matches; authorization.no_match decides".to_owned(),
        "malformed" => "this is not a valid topic or topic filter".to_owned(),
        other => other.to_owned(),
    };
    let word = if allowed { "allow" } else { "deny" };
    out::print(format!("{word}: {because}\n"));
    Ok(exit)
}
