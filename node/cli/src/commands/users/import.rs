//! `spanmq users import`. The node reads the file, so the command and the web UI accept the same.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::progress::Progress;
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, fields, items};

const IMPORT: &str = "/authentication/password_based:built_in_database/import_users";
/// Minimum timeout of a request, in which the node hashes hundreds of passwords.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Adds MQTT users from a CSV or JSON file, or lists the file's errors and imports nothing.
///
/// The columns are `user_id`, `password` and `is_superuser`. In place of `password`, a file may have
/// `password_hash` and `salt`. The command asks before it replaces existing users.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq users import users.csv --dry-run
  spanmq users import users.csv --yes")]
pub(crate) struct ImportArgs {
    /// File with the users; `-` reads standard input
    pub file: PathBuf,
    /// Only check the file, and show what would change
    #[arg(long)]
    pub dry_run: bool,
    /// Replace existing users without asking
    #[arg(long)]
    pub yes: bool,
}

pub(super) fn run_import(args: &ImportArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let name = args.file.display().to_string();
    let text = match name == "-" {
        true => spanmq_text::read_from(std::io::stdin(), u64::MAX),
        false => spanmq_text::read(&args.file),
    };
    let text = text.map_err(|error| Failure::new(Exit::Failed, format!("{name}: {error}")))?;
    let client = Client::at(&Target::of(remote)?, remote.timeout.max(TIMEOUT_MIN))?;
    let preview = client.upload(&format!("{IMPORT}/preview?type=auto"), &text, None)?;
    if args.dry_run && remote.output != Format::Table {
        out::document(&preview, remote.output);
    }
    check(&name, &preview)?;
    let replaced = count(&preview, "override");
    let (result, verb) = if args.dry_run {
        (preview, "to be ")
    } else {
        let question = format!("Replace the password and superuser flag of {replaced} users?");
        confirm(args.yes || replaced == 0, &question, "nothing was imported")?;
        (send(&client, &text, &preview)?, "")
    };
    Ok(match remote.output {
        Format::Table => fields([
            (format!("{verb}added").as_str(), cell(&result["added"])),
            (format!("{verb}replaced").as_str(), cell(&result["override"])),
            (format!("{verb}skipped").as_str(), cell(&result["skipped"])),
            ("superusers", cell(&result["superusers"])),
        ]),
        _ if args.dry_run => Exit::Ok,
        format => out::document(&result, format),
    })
}

fn count(answer: &Value, field: &str) -> u64 {
    answer[field].as_u64().unwrap_or_default()
}

/// Prints the warnings and errors of a preview, and fails unless its file can be imported.
fn check(name: &str, preview: &Value) -> Result<(), Failure> {
    items(&preview["warnings"]).iter().for_each(|it| out::warning(Some(name), cell(it)));
    items(&preview["errors"]).iter().for_each(|it| out::error(Some(name), cell(it)));
    let why = match (count(preview, "failed"), count(preview, "total")) {
        (0, 0) => "no users".to_owned(),
        (0, _) => return Ok(()),
        (1, _) => "1 error".to_owned(),
        (failed, _) => format!("{failed} errors"),
    };
    Err(Failure::new(Exit::Failed, format!("{name} has {why}; nothing was imported")))
}

/// Imports the file in the portions that the node recommends, and returns the sums.
fn send(client: &Client, text: &str, preview: &Value) -> Result<Value, Failure> {
    let (total, limit) = (count(preview, "total"), count(preview, "portion").max(1));
    let (mut stored, mut replaced, mut progress) = (0, 0, Progress::new());
    for (number, revision) in (0..).zip(items(&preview["revisions"])) {
        let skip = number * limit;
        progress.update(|| format!("imported {skip} of {total} users"));
        let path = format!("{IMPORT}?type=auto&skip={skip}&limit={limit}");
        let sent = client.upload(&path, text, revision.as_u64());
        let done = sent.inspect_err(|_| {
            out::notice(format!("{skip} of {total} users are imported; repeat the command"));
        })?;
        stored += count(&done, "success");
        replaced += count(&done, "override");
    }
    Ok(json!({
        "total": total,
        "added": stored - replaced,
        "override": replaced,
        "skipped": total - stored,
        "superusers": preview["superusers"],
    }))
}
