//! `spanmq link rotate`.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::settings::read;
use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::{cells, items, table};

/// Gives invited sites and clusters new logins, and perhaps new certificates to trust.
///
/// They get both over their links, without a token and without losing a message. One that is offline
/// follows when it returns.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link rotate plant-17          a new login for one site
  spanmq link rotate --new-key         a new self-signed certificate, beside the old one
  spanmq link rotate --status          who still lacks it
  spanmq link rotate --finish          withdraws the old one
  spanmq link rotate --ca roots.pem    before the listener changes to another CA")]
pub(crate) struct RotateArgs {
    /// Invited sites or clusters [default: all]
    #[arg(value_name = "NAME", conflicts_with_all = ["new_key", "status", "finish"])]
    names: Vec<String>,
    /// Replace the key of this cluster's self-signed certificate
    #[arg(long, group = "step")]
    new_key: bool,
    /// PEM file with all CA certificates to trust from now on, for those named or invited with a CA
    #[arg(long, value_name = "FILE", group = "step")]
    ca: Option<PathBuf>,
    /// Only list those that have not followed yet
    #[arg(long, group = "step")]
    status: bool,
    /// Withdraw the old self-signed certificate; refused while somebody lacks the new one
    #[arg(long, group = "step")]
    finish: bool,
    /// Finish even though that locks somebody out
    #[arg(long, requires = "finish")]
    force: bool,
}

pub(crate) fn run_rotate(args: &RotateArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let rotation = if args.status {
        client.get("/rotation")?
    } else if args.finish {
        client.post("/rotation/finish", &json!({ "force": args.force }))?
    } else {
        let cacert = args.ca.as_deref().map(read).transpose()?;
        let body = json!({ "names": args.names, "new_key": args.new_key, "cacert": cacert });
        client.post("/rotation", &body)?
    };
    if remote.output != Format::Table {
        return Ok(out::document(&rotation, remote.output));
    }
    let pending = items(&rotation["pending"]);
    if args.finish {
        out::notice("the old certificate is withdrawn");
        out::warning(None, "take a new backup now: earlier ones lack the key that sites trust");
        return Ok(Exit::Ok);
    }
    out::notice(match (pending.len(), items(&rotation["certificates"]).len() > 1) {
        (0, false) => "all have followed".to_owned(),
        (0, true) => {
            format!("all have followed; run `{}`", remote.command(&["link", "rotate", "--finish"]))
        }
        (count, _) => {
            let command = remote.command(&["link", "rotate", "--status"]);
            format!(
                "{count} will follow once they are connected and run 0.5.0 or later; see `{command}`. \
                 One that refuses the new certificates stays listed, and its log says why"
            )
        }
    });
    if pending.is_empty() {
        return Ok(Exit::Ok);
    }
    let row = |it: &Value| cells(it, &["name", "kind", "lacks", "accepted"]);
    Ok(table(&["NAME", "KIND", "LACKS", "ACCEPTED"], pending.iter().map(row)))
}
