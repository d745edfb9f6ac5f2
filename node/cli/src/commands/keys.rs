//! `spanmq keys ls | add | rm`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::RemoteArgs;
use crate::api::revision::RevisionArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, items, table};

/// Manages API keys.
///
/// API keys cannot manage keys: log in as a web UI user (SPANMQ_USER, SPANMQ_PASSWORD).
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

/// The role of an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Role {
    /// Full access
    Administrator,
    /// Read-only access
    Viewer,
    /// May only publish messages
    Publisher,
}

/// Creates an API key. Its secret is printed only once.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq keys add grafana --role viewer
  spanmq keys add deploy --valid-for 90days -o json > deploy.key")]
pub(crate) struct AddArgs {
    /// Name of the key
    pub name: String,
    /// Role of the key
    #[arg(long, value_enum, default_value_t = Role::Administrator)]
    pub role: Role,
    /// How long the key is valid [default: never expires]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub valid_for: Option<Duration>,
    /// Description
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
    /// Restrict the key to this part of the API; may be repeated
    #[arg(long = "scope", value_name = "SCOPE")]
    pub scopes: Vec<String>,
}

/// Removes an API key; further requests with it are refused.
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
    #[command(flatten)]
    pub seen: RevisionArgs,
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
    out::notice("save the secret; it cannot be shown again");
    Ok(out::print(format!(
        "SPANMQ_API_KEY={}\nSPANMQ_API_SECRET={}\n",
        cell(&made["api_key"]),
        cell(&made["api_secret"])
    )))
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, &format!("Remove API key {:?}?", args.name), "not removed")?;
    Client::new(remote)?
        .delete_if(&format!("/api_key/{}", segment(&args.name)), args.seen.revision)?;
    out::notice(format!("API key {:?} was removed", args.name));
    Ok(Exit::Ok)
}
