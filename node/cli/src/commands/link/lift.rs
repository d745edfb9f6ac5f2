//! `spanmq link lift`.

use serde_json::{Value, json};
use spanmq_link_protocol::config::{FormerDefault, edit};

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::{cell, items, table};

/// Lifts the limits that links have kept from the defaults of earlier releases.
///
/// A limit that equals its former default gets the present one, unless a configuration file has it. All
/// other values stay. A link that changes reconnects, and keeps its backlog.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link lift --dry-run
  spanmq link lift
  spanmq link lift cloud")]
pub(crate) struct LiftArgs {
    /// Only this link
    name: Option<String>,
    /// Only show what would be done
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run_lift(args: &LiftArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let names = match &args.name {
        Some(name) => vec![name.clone()],
        None => {
            let links = client.get("/cluster/links")?;
            items(&links).iter().filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect()
        }
    };
    let mut lifted = Vec::new();
    for name in names {
        let path = format!("/cluster/links/link/{}", segment(&name));
        let mut link = client.get(&path)?;
        let mut limits = FormerDefault::all_of(&link);
        limits.retain(|it| is_warned_of(&link, *it));
        if !limits.is_empty() && !args.dry_run {
            let revision = link["revision"].as_u64().ok_or_else(|| Failure::unexpected(&path))?;
            limits.iter().for_each(|it| edit(&mut link, &it.lift()));
            client.put_if(&path, &link, revision)?;
        }
        lifted.extend(limits.iter().map(|it| {
            json!({ "link": name, "setting": it.setting(), "from": it.former, "to": it.present })
        }));
    }
    if remote.output != Format::Table {
        return Ok(out::document(&lifted.into(), remote.output));
    }
    if lifted.is_empty() {
        out::notice("no limit equals a former default");
        return Ok(Exit::Ok);
    }
    let rows =
        lifted.iter().map(|it| ["link", "setting", "from", "to"].map(|f| cell(&it[f])).to_vec());
    let printed = table(&["LINK", "SETTING", "FROM", "TO"], rows);
    out::notice(if args.dry_run { "nothing was changed" } else { "these limits were lifted" });
    Ok(printed)
}

/// The cluster does not warn of a limit that a member's configuration file has.
fn is_warned_of(link: &Value, limit: FormerDefault) -> bool {
    items(&link["warnings"]).iter().any(|it| {
        let message = it["message"].as_str().unwrap_or_default();
        it["code"] == "former_default" && message.starts_with(&limit.setting())
    })
}
