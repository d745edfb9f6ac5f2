//! `spanmq context ls | add | use | rm`.

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::Client;
use crate::api::contexts::Contexts;
use crate::api::remote::{Credentials, RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::typed;
use crate::terminal::table::{cells, items, table};

/// Manages contexts: named cluster addresses with credentials, saved in a file that only you can
/// read.
#[derive(Debug, clap::Args)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    pub command: ContextCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ContextCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Add(AddArgs),
    Use(UseArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
}

/// Lists contexts; secrets are never shown.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq context ls")]
pub(crate) struct LsArgs {}

/// Adds or replaces a context; needs --api, and --api-key or --user.
///
/// Prompts for the secret or password if it is not given. The new context becomes the current one
/// if none is selected yet.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq context add east --api https://east.example:18084 --cacert ca.pem --api-key deploy
  spanmq context add lab --api http://127.0.0.1:18083 --user admin")]
pub(crate) struct AddArgs {
    /// Name of the context
    pub name: String,
    /// Do not test the connection to the cluster
    #[arg(long)]
    pub unchecked: bool,
}

/// Selects the context that commands use when neither --context nor --api is given.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq context use east")]
pub(crate) struct UseArgs {
    /// Name of the context
    pub name: String,
}

/// Removes a context and its saved credentials; nothing changes in the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq context rm lab")]
pub(crate) struct RmArgs {
    /// Name of the context
    pub name: String,
}

pub(crate) fn run_context(args: &ContextArgs) -> Result<Exit, Failure> {
    match &args.command {
        ContextCommand::Ls(_) => run_ls(&args.remote),
        ContextCommand::Add(add) => run_add(add, &args.remote),
        ContextCommand::Use(name) => run_use(&name.name),
        ContextCommand::Rm(name) => run_rm(&name.name),
    }
}

fn run_ls(remote: &RemoteArgs) -> Result<Exit, Failure> {
    let contexts = Contexts::load()?;
    let view = |(name, target): (&String, &Target)| {
        let who = match &target.credentials {
            Some(Credentials::Key { key, .. }) => format!("key {key}"),
            Some(Credentials::User { name, .. }) => format!("user {name}"),
            None => "-".to_owned(),
        };
        let current = contexts.current.as_ref() == Some(name);
        json!({ "name": name, "api": target.api, "as": who, "cacert": target.cacert, "current": current })
    };
    let list = Value::Array(contexts.by_name.iter().map(view).collect());
    if remote.output != Format::Table {
        return Ok(out::document(&list, remote.output));
    }
    let row = |context: &Value| {
        let mut row = cells(context, &["name", "api", "as", "cacert"]);
        let mark = if context["current"] == true { "*" } else { "" };
        row.insert(0, mark.to_owned());
        row
    };
    Ok(table(&["", "NAME", "API", "AS", "CACERT"], items(&list).iter().map(row)))
}

fn run_add(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let usage = |what: &str| Failure::new(Exit::Usage, what);
    let api = remote.api.clone().ok_or_else(|| usage("a context needs an address: give --api"))?;
    if args.name.is_empty() || args.name.chars().any(char::is_control) {
        return Err(usage("a context needs a name"));
    }
    let credentials = match (&remote.api_key, &remote.user) {
        (Some(key), None) if remote.api_secret.is_none() => {
            Credentials::Key { key: key.clone(), secret: typed("Secret of the key")? }
        }
        (None, Some(user)) if remote.password.is_none() => {
            Credentials::User { name: user.clone(), password: typed("Password")? }
        }
        _ => remote
            .credentials()?
            .ok_or_else(|| usage("a context needs credentials: give --api-key or --user"))?,
    };
    // Store absolute paths, because the context may be used from any directory.
    let absolute = |file: &Option<std::path::PathBuf>| {
        let path = file.as_ref().map(std::path::absolute).transpose();
        path.map_err(|error| Failure::new(Exit::Failed, format!("{file:?}: {error}")))
    };
    let target = Target {
        api,
        cacert: absolute(&remote.cacert)?,
        client_cert: absolute(&remote.client_cert)?,
        client_key: absolute(&remote.client_key)?,
        credentials: Some(credentials),
    };
    if !args.unchecked {
        Client::at(&target, remote.timeout)?
            .get("/cluster")
            .map_err(|failure| failure.while_doing("not added (--unchecked adds it anyway)"))?;
    }
    let mut contexts = Contexts::load()?;
    contexts.by_name.insert(args.name.clone(), target);
    let used = contexts.current.get_or_insert_with(|| args.name.clone()).clone();
    let path = contexts.store()?;
    out::notice(format!(
        "saved context {:?} with its secret in {} (mode 0600); the current context is {used:?}",
        args.name,
        path.display()
    ));
    Ok(Exit::Ok)
}

fn run_use(name: &str) -> Result<Exit, Failure> {
    let mut contexts = Contexts::load()?;
    contexts.target(name)?;
    contexts.current = Some(name.to_owned());
    contexts.store()?;
    out::notice(format!("the current context is {name:?}"));
    Ok(Exit::Ok)
}

fn run_rm(name: &str) -> Result<Exit, Failure> {
    let mut contexts = Contexts::load()?;
    contexts.target(name)?;
    contexts.by_name.remove(name);
    if contexts.current.as_deref() == Some(name) {
        contexts.current = None;
        out::notice("no context is selected now");
    }
    contexts.store()?;
    Ok(Exit::Ok)
}
