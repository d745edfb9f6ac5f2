//! `spanmq keys ls | add | rm`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, items, table};

/// Manages API keys.
///
/// Keys do not manage keys: log in as a user of the web UI (SPANMQ_USER, SPANMQ_PASSWORD).
#[derive(Debug, clap::Args)]
pub(crate) struct KeysArgs {
    #[command(subcommand)]
    pub command: KeysCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum KeysCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    #[command(alias = "create")]
    Add(AddArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
}

/// Lists API keys; secrets are not stored and cannot be shown.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq keys ls
  spanmq keys ls -o json")]
pub(crate) struct LsArgs {}

/// What a key may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Role {
    /// Everything
    Administrator,
    /// Look, but change nothing
    Viewer,
    /// Only publish
    Publisher,
}

/// Makes an API key. Its secret is printed once and never again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq keys add grafana --role viewer
  spanmq keys add deploy --valid-for 90days -o json > deploy.key")]
pub(crate) struct AddArgs {
    /// Name of the key
    pub name: String,
    /// What the key may do
    #[arg(long, value_enum, default_value_t = Role::Administrator)]
    pub role: Role,
    /// How long it is valid [default: never expires]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub valid_for: Option<Duration>,
    /// Description
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
    /// Only these parts of the API; may be repeated
    #[arg(long = "scope", value_name = "SCOPE")]
    pub scopes: Vec<String>,
}

/// Removes an API key; whoever uses it is refused from then on.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq keys rm grafana --yes")]
pub(crate) struct RmArgs {
    /// Name of the key
    pub name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub(crate) fn run_keys(args: &KeysArgs) -> Result<Exit, Failure> {
    match &args.command {
        KeysCommand::Ls(_) => run_ls(&args.remote),
        KeysCommand::Add(add) => run_add(add, &args.remote),
        KeysCommand::Rm(rm) => run_rm(rm, &args.remote),
    }
}

fn run_ls(remote: &RemoteArgs) -> Result<Exit, Failure> {
    let keys = Client::new(remote)?.get("/api_key")?;
    if remote.output != Format::Table {
        return Ok(out::document(&keys, remote.output));
    }
    let row = |key: &Value| {
        let state = match (key["enable"] == true, key["expired"] == true) {
            (_, true) => "expired",
            (true, _) => "enabled",
            (false, _) => "disabled",
        };
        let mut row = cells(key, &["name", "api_key", "role", "expired_at", "desc"]);
        row.insert(3, state.to_owned());
        row
    };
    let header = ["NAME", "KEY", "ROLE", "STATE", "EXPIRES AT", "DESCRIPTION"];
    Ok(table(&header, items(&keys).iter().map(row)))
}

fn run_add(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let role = args.role.to_string();
    let mut body = json!({ "name": args.name, "role": role, "desc": args.description });
    if let Some(valid_for) = args.valid_for {
        let end = SystemTime::now().checked_add(valid_for).ok_or_else(|| {
            Failure::new(
                Exit::Usage,
                "--valid-for: too long; leave it out for a key that never expires",
            )
        })?;
        body["expired_at"] = json!(humantime::format_rfc3339_seconds(end).to_string());
    }
    if !args.scopes.is_empty() {
        body["scopes"] = json!(args.scopes);
    }
    let made = Client::new(remote)?.post("/api_key", &body)?;
    if remote.output != Format::Table {
        return Ok(out::document(&made, remote.output));
    }
    out::notice("the secret is shown only now");
    Ok(out::print(format!(
        "SPANMQ_API_KEY={}\nSPANMQ_API_SECRET={}\n",
        cell(&made["api_key"]),
        cell(&made["api_secret"])
    )))
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, &format!("Remove API key {:?}?", args.name), "not removed")?;
    Client::new(remote)?.delete(&format!("/api_key/{}", segment(&args.name)))?;
    out::notice(format!("API key {:?} is removed", args.name));
    Ok(Exit::Ok)
}
