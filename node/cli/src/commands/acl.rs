//! `spanmq acl ls | set | rm | check`.

mod rule_sets;

use std::path::PathBuf;

use serde_json::{Value, json};
use spanmq_access::RuleOwner;

use crate::Exit;
use crate::api::client::Client;
use crate::api::paging::PagingArgs;
use crate::api::remote::RemoteArgs;
use crate::api::revision::RevisionArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, items};
use rule_sets::OwnerArgs;

/// Shows, changes and tests access rules.
///
/// Each node checks the rules per client ID and user first, then the cluster's rules, then the rules
/// in its own files (`authorization.sources`, which can change the order). The first matching rule
/// decides. If none matches, `authorization.no_match` applies.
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
  spanmq acl ls --username truck-7
  spanmq acl ls --users --all
  spanmq acl ls -o json")]
pub(crate) struct LsArgs {
    #[command(flatten)]
    pub owner: OwnerArgs,
    /// List the rules of each user
    #[arg(long, group = "owner")]
    pub users: bool,
    /// List the rules of each client ID
    #[arg(long, group = "owner")]
    pub clients: bool,
    #[command(flatten)]
    pub paging: PagingArgs,
}

/// Replaces the cluster's rules with the rules in a file, effective immediately on all nodes.
///
/// The file uses the syntax of acl.conf. Subscriptions that the new rules deny are removed.
///
/// With --username, --client or --everyone, it replaces that rule set instead. The file is then a
/// JSON list such as `[{"permission": "allow", "action": "publish", "topic": "fleet/7/#"}]`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl set rules.conf
  spanmq acl set rules.conf --revision 812   only if they still have this cluster_revision
  spanmq acl set truck-7.json --username truck-7
  echo '{allow, {user, \"ann\"}, all, [\"fleet/#\"]}.' | spanmq acl set -")]
pub(crate) struct SetArgs {
    /// Rule file; `-` reads standard input
    pub file: PathBuf,
    /// Keep spaces at the start or end of the username or client ID
    #[arg(long)]
    pub exact: bool,
    #[command(flatten)]
    pub seen: RevisionArgs,
    #[command(flatten)]
    pub owner: OwnerArgs,
}

/// Removes the cluster's rules, or those of one user or client ID; the rules in the nodes' files remain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq acl rm --yes
  spanmq acl rm --username truck-7 --yes")]
pub(crate) struct RmArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub seen: RevisionArgs,
    #[command(flatten)]
    pub owner: OwnerArgs,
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
///
/// If the client is connected, its connection supplies the details that you leave out.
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
        AclCommand::Ls(ls) => run_ls(ls, remote),
        AclCommand::Set(set) => run_set(set, remote),
        AclCommand::Rm(rm) => run_rm(rm, remote),
        AclCommand::Check(check) => run_check(check, remote),
    }
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    if let Some(owner) = args.owner.get() {
        return rule_sets::show(owner, remote);
    }
    if args.users || args.clients {
        return rule_sets::list(args.users, args.paging, remote);
    }
    let nodes = Client::new(remote)?.get("/authorization/rules")?;
    Ok(show(&nodes, remote.output))
}

fn run_set(args: &SetArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let text = super::link::settings::read(&args.file)?;
    if let Some(owner) = args.owner.get() {
        return rule_sets::set(owner, args, &text, remote);
    }
    let body = json!({ "text": text });
    let nodes = Client::new(remote)?.put_if("/authorization/rules", &body, args.seen.revision)?;
    let printed = show(&nodes, remote.output);
    out::notice("these rules now apply on all nodes");
    Ok(printed)
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    if let Some(owner) = args.owner.get() {
        return rule_sets::remove(owner, args.yes, args.seen.revision, remote);
    }
    confirm(args.yes, "Remove the cluster's access rules?", "nothing was changed")?;
    Client::new(remote)?.delete_if("/authorization/rules", args.seen.revision)?;
    out::notice(
        "the cluster's rules were removed; the nodes' rule files and the rules per user remain",
    );
    Ok(Exit::Ok)
}

/// Prints the rules of all nodes, grouping nodes that have the same rules, and then their warnings.
fn show(nodes: &Value, format: Format) -> Exit {
    let printed = print_rules(nodes, format);
    let mut seen = std::collections::HashSet::new();
    let warnings = items(nodes).iter().flat_map(|node| items(&node["warnings"]));
    warnings.filter(|it| seen.insert(it.as_str())).for_each(|it| out::warning(None, cell(it)));
    printed
}

/// The line for the rules per user and client, if there are any and they follow this many files.
fn database_line(rules: &Value, position: usize) -> String {
    let database = &rules["built_in_database"];
    match &database["rule_sets"] {
        count if database["position"] == position && *count != 0 => {
            format!("  rule sets: {count} (see --clients, --users and --everyone)\n")
        }
        _ => String::new(),
    }
}

fn print_rules(nodes: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(nodes, format);
    }
    let mut groups: Vec<(Vec<String>, &Value)> = Vec::new();
    for node in items(nodes) {
        let same = |rules: &Value| {
            ["files", "no_match", "built_in_database"].iter().all(|part| rules[part] == node[part])
        };
        match groups.iter_mut().find(|(_, rules)| same(rules)) {
            Some((names, _)) => names.push(cell(&node["node"])),
            None => groups.push((vec![cell(&node["node"])], node)),
        }
    }
    let mut text = String::new();
    for (names, rules) in groups {
        text += &format!("On {}:\n", names.join(", "));
        for (position, file) in items(&rules["files"]).iter().enumerate() {
            text += &database_line(rules, position);
            let from = match file["file"].as_str() {
                Some("cluster") => match rules.get("copied_from") {
                    Some(source) => format!("rules of the cluster, copied from {}", cell(source)),
                    None => "rules of the cluster".to_owned(),
                },
                _ => cell(&file["file"]),
            };
            text += &format!("  {from}\n");
            let lines = file["text"].as_str().unwrap_or_default().lines().enumerate();
            for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
                text += &format!("    {:>4}  {}\n", number + 1, printable(line));
            }
        }
        text += &database_line(rules, items(&rules["files"]).len());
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
    let rule = |place: &serde_json::Value| match place["file"].as_str().and_then(RuleOwner::parse) {
        Some(owner) => format!("rule {} of {}", place["line"], rule_sets::describe(owner)),
        None if place["file"] == "cluster" => {
            let rules = remote.command(&["acl", "ls"]);
            format!("line {} of the cluster's rules (`{rules}`)", place["line"])
        }
        None => format!("rule {}:{}", cell(&place["file"]), place["line"]),
    };
    let because = match decision["cause"].as_str().unwrap_or_default() {
        "rule" => rule(&decision),
        "superuser" => "superusers are exempt from the rules".to_owned(),
        "reserved" => "the topic is reserved, for example for links".to_owned(),
        "no_match" => "no rule matches; authorization.no_match decides".to_owned(),
        "malformed" => "this is not a valid topic or topic filter".to_owned(),
        other => other.to_owned(),
    };
    let word = if allowed { "allow" } else { "deny" };
    out::print(format!("{word}: {because}\n"));
    if let Some(place) = decision.get("narrowed_by") {
        out::print(format!("narrowed: {} denies some of its messages\n", rule(place)));
    }
    match decision.get("connection").map(|it| it["username"].as_str()) {
        Some(Some(name)) => {
            out::notice(format!("checked as the connected client, with the user name {name:?}"))
        }
        Some(None) => out::notice("checked as the connected client, which has no user name"),
        None if args.username.is_none() => {
            out::notice(
                "checked without a user name, as no such connection was found; see --username",
            );
        }
        None => {}
    }
    Ok(exit)
}
