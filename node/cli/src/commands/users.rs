//! `spanmq users ls | add | import | passwd | rm`: manages MQTT users, or web UI users with `--web`.
//! `logins` and `logout` concern only the web UI and the API.

mod import;

use std::path::PathBuf;

use serde_json::{Map, Value, json};

use crate::Exit;
use crate::api::client::{Client, segment, with_exact};
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::{Credentials, RemoteArgs, Target};
use crate::api::revision::RevisionArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::{confirm, new_secret};
use crate::terminal::table::{cells, items, table};

/// The API path of the MQTT users in the built-in database.
const MQTT: &str = "/authentication/password_based:built_in_database/users";
const WEB: &str = "/users";

/// Manages MQTT users, or web UI users with --web.
///
/// API keys cannot manage web UI users: log in as a web UI user (SPANMQ_USER, SPANMQ_PASSWORD).
#[derive(Debug, clap::Args)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    pub command: UsersCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum UsersCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Add(AddArgs),
    Import(import::ImportArgs),
    Passwd(PasswdArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
    Logins(LoginsArgs),
    Logout(LogoutArgs),
}

/// The role of a web UI user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WebRole {
    Administrator,
    Viewer,
}

/// Lists users.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users ls
  spanmq users ls truck- --all
  spanmq users ls --web")]
pub(crate) struct LsArgs {
    /// Only MQTT users whose name contains this text
    #[arg(value_name = "TEXT", conflicts_with = "web")]
    pub like: Option<String>,
    /// List web UI users instead of MQTT users
    #[arg(long)]
    pub web: bool,
    #[command(flatten)]
    pub paging: PagingArgs,
}

/// Adds a user; prompts for the password unless it is given in a file.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users add truck-7
  spanmq users add truck-7 --password-file truck-7.password
  spanmq users add --web ann --role viewer")]
pub(crate) struct AddArgs {
    /// User name, or client ID if the authenticator identifies users by client ID
    pub name: String,
    /// Add a web UI user instead of an MQTT user
    #[arg(long)]
    pub web: bool,
    /// File with the password; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Exempt the user from the access rules
    #[arg(long, conflicts_with = "web")]
    pub superuser: bool,
    /// Keep spaces at the start or end of the name
    #[arg(long, conflicts_with = "web")]
    pub exact: bool,
    /// Role of the web UI user
    #[arg(long, requires = "web")]
    pub role: Option<WebRole>,
    /// Description
    #[arg(long, value_name = "TEXT", requires = "web")]
    pub description: Option<String>,
}

/// Changes a password. With --web, log in as that user, or as an administrator to reset it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users passwd truck-7
  spanmq users passwd truck-7 --password-file truck-7.password
  SPANMQ_USER=ann SPANMQ_PASSWORD=… spanmq users passwd --web ann
  SPANMQ_USER=admin SPANMQ_PASSWORD=… spanmq users passwd --web ann")]
pub(crate) struct PasswdArgs {
    /// Name of the user
    pub name: String,
    /// The user is a web UI user
    #[arg(long)]
    pub web: bool,
    /// File with the new password; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    #[command(flatten)]
    pub seen: RevisionArgs,
}

/// Removes a user, and ends its connections or logins.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users rm truck-7 --yes
  spanmq users rm --web ann --yes")]
pub(crate) struct RmArgs {
    /// Name of the user
    pub name: String,
    /// The user is a web UI user
    #[arg(long)]
    pub web: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub seen: RevisionArgs,
}

/// Lists the current logins to the web UI and the API, including those by single sign-on.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users logins")]
pub(crate) struct LoginsArgs {}

/// Ends all logins of a web UI or single sign-on user. The user can log in again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users logout ann
  spanmq users logout oidc:ann")]
pub(crate) struct LogoutArgs {
    /// Name of the user, as `users logins` shows it
    pub name: String,
}

pub(crate) fn run_users(args: &UsersArgs) -> Result<Exit, Failure> {
    match &args.command {
        UsersCommand::Ls(ls) => run_ls(ls, &args.remote),
        UsersCommand::Add(add) => run_add(add, &args.remote),
        UsersCommand::Import(file) => import::run_import(file, &args.remote),
        UsersCommand::Passwd(passwd) => run_passwd(passwd, &args.remote),
        UsersCommand::Rm(rm) => run_rm(rm, &args.remote),
        UsersCommand::Logins(_) => run_logins(&args.remote),
        UsersCommand::Logout(logout) => run_logout(logout, &args.remote),
    }
}

fn user_path(name: &str, web: bool) -> String {
    format!("{}/{}", if web { WEB } else { MQTT }, segment(name))
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    if !args.web {
        let query = [("like_user_id", args.like.as_deref())];
        return list(remote, (MQTT, &query), args.paging, &["USER", "SUPERUSER"], |user| {
            cells(user, &["user_id", "is_superuser"])
        });
    }
    let users = Client::new(remote)?.get(WEB)?;
    if remote.output != Format::Table {
        return Ok(out::document(&users, remote.output));
    }
    let row = |user: &Value| cells(user, &["username", "role", "description"]);
    Ok(table(&["USER", "ROLE", "DESCRIPTION"], items(&users).iter().map(row)))
}

fn run_add(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let password = new_secret("Password", args.password_file.as_ref())?;
    let mut body = Map::new();
    body.insert("password".to_owned(), json!(password.reveal()));
    if args.web {
        body.insert("username".to_owned(), json!(args.name));
        let role = args.role.unwrap_or(WebRole::Administrator);
        body.insert("role".to_owned(), json!(role.word()));
        body.insert("description".to_owned(), json!(args.description.as_deref().unwrap_or("")));
    } else {
        body.insert("user_id".to_owned(), json!(args.name));
        body.insert("is_superuser".to_owned(), json!(args.superuser));
    }
    let path = if args.web { WEB } else { MQTT };
    let made = Client::new(remote)?.post(&with_exact(path, args.exact), &body.into())?;
    if remote.output != Format::Table {
        return Ok(out::document(&made, remote.output));
    }
    out::notice(format!("user {:?} was added", args.name));
    Ok(Exit::Ok)
}

impl WebRole {
    fn word(self) -> &'static str {
        match self {
            Self::Administrator => "administrator",
            Self::Viewer => "viewer",
        }
    }
}

fn run_passwd(args: &PasswdArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    if !args.web {
        let client = Client::new(remote)?;
        client.get(&user_path(&args.name, false))?;
        let password = new_secret("New password", args.password_file.as_ref())?;
        let body = json!({ "password": password.reveal() });
        client.put_if(&user_path(&args.name, false), &body, args.seen.revision)?;
        out::notice(format!("user {:?} has a new password", args.name));
        return Ok(Exit::Ok);
    }
    let target = Target::of(remote)?;
    if !matches!(target.credentials, Some(Credentials::User { .. })) {
        let what = "API keys cannot change web UI users: set SPANMQ_USER and SPANMQ_PASSWORD to \
             the name and current password of that user or of an administrator";
        return Err(Failure::new(Exit::Usage, what));
    }
    let client = Client::at(&target, remote.timeout)?;
    let new = new_secret("New password", args.password_file.as_ref())?;
    let (action, body) = match target.password_of(&args.name) {
        Some(old) => ("change_pwd", json!({ "old_pwd": old.reveal(), "new_pwd": new.reveal() })),
        None => ("reset_pwd", json!({ "new_pwd": new.reveal() })),
    };
    let path = format!("{}/{action}", user_path(&args.name, true));
    client.post_if(&path, &body, args.seen.revision)?;
    out::notice(format!(
        "user {:?} has a new password; all of the user's logins have ended",
        args.name
    ));
    Ok(Exit::Ok)
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, &format!("Remove user {:?}?", args.name), "not removed")?;
    Client::new(remote)?.delete_if(&user_path(&args.name, args.web), args.seen.revision)?;
    out::notice(format!("user {:?} was removed", args.name));
    Ok(Exit::Ok)
}

fn run_logins(remote: &RemoteArgs) -> Result<Exit, Failure> {
    let logins = Client::new(remote)?.get("/logins")?;
    if remote.output != Format::Table {
        return Ok(out::document(&logins, remote.output));
    }
    let row = |login: &Value| cells(login, &["username", "role", "created_at", "expires_at"]);
    Ok(table(&["USER", "ROLE", "LOGGED IN AT", "EXPIRES AT"], items(&logins).iter().map(row)))
}

fn run_logout(args: &LogoutArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    Client::new(remote)?.post("/logout", &json!({ "username": args.name, "all": true }))?;
    out::notice(format!("the logins of user {:?} have ended", args.name));
    Ok(Exit::Ok)
}
