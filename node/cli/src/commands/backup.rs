//! `spanmq backup` and `spanmq restore`.

mod batches;
pub(crate) mod file;
mod messages;
mod revocations;
mod sessions;

use std::collections::HashMap;
use std::path::PathBuf;

use serde_json::{Value, json};
use spanmq_link_protocol::config::remove_ignored_topics;

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::{Credentials, RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::progress::Progress;
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, items, table};
use batches::batches_by_size;
use file::{Backup, Writer};
use messages::Messages;
use revocations::{Revocations, Step, link_label, record_label};
use sessions::{Owners, Sessions};

/// Writes the replicated state of a cluster to a file: links with their certificates, users, API keys,
/// the cluster's access rules, join tokens and description, retained messages, and the subscriptions
/// of persistent sessions.
///
/// The file contains link passwords and keys in plain text, and the password hashes of users. It is
/// created with mode 0600; protect it like a private key.
///
/// It does not contain queued messages or anything in the nodes' own files (spanmq.conf, acl.conf,
/// bootstrap files for users and keys, passwords given as file://PATH).
///
/// Log in as a web UI user (SPANMQ_USER, SPANMQ_PASSWORD); API keys cannot make backups.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq backup cluster.backup
  spanmq backup - --context east | age -r KEY > cluster.backup.age")]
pub(crate) struct BackupArgs {
    /// Backup file to write; `-` writes to standard output
    pub file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

/// Restores a file written by `spanmq backup`, for example into a new cluster.
///
/// Existing items with the same name are replaced; everything else is kept. Restored links include
/// the certificates that were files on the old nodes. Web UI users are restored last; afterwards,
/// log in with their restored passwords. A join token stays valid only if neither the backup nor
/// the cluster has revoked it.
///
/// Sessions are restored before users, sites and links, for client IDs that have none. They keep the
/// messages that arrive until their clients return and subscribe again.
///
/// What the cluster has revoked stays revoked, and is listed as `keep`: a deleted user, API key or
/// site, a changed password, a right that was taken, and a lifted ban. A topic keeps a retained value or
/// deletion that is later than the backup's.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq restore cluster.backup --dry-run
  spanmq restore cluster.backup --yes")]
pub(crate) struct RestoreArgs {
    /// Backup file to read
    pub file: PathBuf,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Also bring back deleted users, keys and sites, old passwords, former rights and lifted bans
    #[arg(long)]
    pub undo_revocations: bool,
    /// Also bring back retained messages that were replaced or deleted after the backup
    #[arg(long)]
    pub overwrite_retained: bool,
    /// Restore no sessions, for example in a standby cluster, where they would queue messages for nobody
    #[arg(long)]
    pub no_sessions: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

pub(crate) fn run_backup(args: &BackupArgs) -> Result<Exit, Failure> {
    let client = Client::new(&args.remote)?;
    let document = client.post("/backup/export", &json!({}))?;
    let mut file = Writer::create(&args.file, args.force)?;
    file.add(&document)?;
    let (mut messages, mut cursor) = (0, Value::Null);
    let mut progress = Progress::new();
    let sessions = sessions::save(&client, &mut file, &mut progress)?;
    loop {
        let part = client.post("/backup/retained", &json!({ "cursor": cursor }))?;
        cursor = part["cursor"].clone();
        let got = items(&part["retained"]);
        messages += got.len();
        if !got.is_empty() {
            file.add(&json!({ "retained": got }))?;
        }
        progress.update(|| format!("{messages} retained messages"));
        if cursor.is_null() {
            break;
        }
    }
    file.finish(messages, args.force)?;
    drop(progress);
    for file in items(&document["certificates"]) {
        if file["secret_pem"].is_null() {
            let (link, field, path) = (&file["link"], &file["field"], &file["path"]);
            out::warning(
                None,
                format!(
                    "link {}: the {} {} is not in the backup: the queried node cannot read it",
                    cell(link),
                    cell(field),
                    cell(path)
                ),
            );
        }
    }
    if args.file.as_os_str() != "-" {
        out::notice(format!(
            "{}: {} links, {} users, keys and rules, {sessions} sessions, {messages} retained \
             messages; the file contains secrets (mode 0600)",
            args.file.display(),
            items(&document["links"]).len(),
            items(&document["records"]).len()
        ));
    }
    Ok(Exit::Ok)
}

pub(crate) fn run_restore(args: &RestoreArgs) -> Result<Exit, Failure> {
    let backup = Backup::open(&args.file)?;
    let target = Target::of(&args.remote)?;
    let client = Client::for_links(&target, &args.remote)?;
    let present = client.post("/backup/export", &json!({}))?;
    let mut revocations = Revocations::new(args.undo_revocations);
    let mut document = revocations.with_renewed_logins(backup.first.clone(), &present);
    let (web, others) = changed_records(&document, &present);
    for records in batches_by_size(others.into_iter().chain(web)) {
        revocations.look_up(&client, &records)?;
    }
    let mut steps = plan(&document, &present);
    let mut messages = Messages::new(&client, &backup, args.overwrite_retained);
    revocations.remove_kept(&mut document);
    let mut sessions = Sessions::new(&client, &backup, args.no_sessions, args.undo_revocations);
    if args.dry_run {
        sessions.preview()?;
        messages.preview()?;
        steps.extend(messages.steps().chain(sessions.steps()));
        return Ok(show(&steps, &revocations, args.remote.output));
    }
    let is_replaced = |step: &&Step| matches!(revocations.action(step).0, "replace" | "undo");
    let planned = Vec::from_iter(steps.iter().cloned().chain(messages.steps()));
    let replaced = planned.iter().filter(is_replaced).count();
    let question = format!("Replace existing items ({replaced} of {})?", planned.len());
    confirm(replaced == 0 || args.yes, &question, "nothing was changed")?;
    let mut progress = Progress::new();
    let web = restore_in_order(
        &client,
        (&document, &present),
        &mut revocations,
        (&mut sessions, &mut messages),
        &mut progress,
    )?;
    steps.extend(messages.steps().chain(sessions.steps()));
    restore_web_users(&client, &target, web, &mut revocations)?;
    drop(progress);
    let printed = show(&steps, &revocations, args.remote.output);
    if let Some(failure) = messages.refused {
        return Err(failure.while_doing("restored everything except some retained messages"));
    }
    let links = args.remote.command(&["link", "ls"]);
    out::notice(format!("restored; check the links with `{links}`"));
    Ok(printed)
}

/// Restores rules, sessions, retained messages, links and logins. Returns the web UI users, which must be restored last.
fn restore_in_order<'a>(
    client: &Client,
    (document, present): (&'a Value, &Value),
    revocations: &mut Revocations,
    (sessions, messages): (&mut Sessions<'_>, &mut Messages<'_>),
    progress: &mut Progress,
) -> Result<Vec<&'a Value>, Failure> {
    let (web, others) = changed_records(document, present);
    let mut done = 0;
    let mut import = |records: &[&Value], progress: &mut Progress| {
        batches_by_size(records.iter().copied()).iter().try_for_each(|records| {
            done += records.len();
            progress.update(|| format!("{done} of {} users, keys and rules", others.len()));
            revocations.import(client, records)
        })
    };
    let is_rule = |it: &&Value| it["name"] == "login_source" || it["kind"] == "acl";
    let (rules, logins) = others.split_at(others.partition_point(is_rule));
    import(rules, progress)?;
    // Links and logins let buffered messages in, so their subscribers must be there first.
    sessions.restore(Owners::Clients, progress)?;
    // A remote that finds a value missing here deletes its copy.
    messages.restore(progress)?;
    // Restore the links that copy logins after the records. Otherwise a copy could take the place
    // of a local record, and a source could send an incomplete set.
    let (late, early): (Vec<_>, Vec<_>) =
        items(&document["links"]).iter().partition(|it| it["region"]["logins_from"].is_string());
    restore_links(client, &early, document, present, progress)?;
    restore_description(client, document, present)?;
    import(logins, progress)?;
    sessions.restore(Owners::Sites, progress)?;
    restore_links(client, &late, document, present, progress)?;
    Ok(web)
}

/// Restores the user of this login last, because that ends the login.
fn restore_web_users(
    client: &Client,
    target: &Target,
    mut web: Vec<&Value>,
    revocations: &mut Revocations,
) -> Result<(), Failure> {
    if let Some(Credentials::User { name, .. }) = &target.credentials {
        let own = format!("dashboard/{name}");
        web.sort_by_key(|record| record["name"] == *own);
    }
    batches_by_size(web).iter().try_for_each(|records| revocations.import(client, records))
}

fn restore_description(client: &Client, document: &Value, present: &Value) -> Result<(), Failure> {
    let wanted = &document["description"];
    if wanted.as_str().is_none_or(str::is_empty) || *wanted == present["description"] {
        return Ok(());
    }
    client.put("/cluster", &json!({ "description": wanted })).map(drop)
}

/// What a restore would do with each link and record of the backup, in file order.
fn plan(wanted: &Value, present: &Value) -> Vec<Step> {
    let links = items(&wanted["links"]).iter().map(|link| {
        let found =
            items(&present["links"]).iter().find(|existing| existing["name"] == link["name"]);
        (action(link, found), link_label(link))
    });
    let existing = records_by_key(present);
    let has_source = keeps_source(wanted, present);
    let records = items(&wanted["records"]).iter().map(|record| {
        let found = existing.get(&key(record)).copied();
        let action = match action(record, found) {
            "create" | "replace"
                if has_source && found.into_iter().chain([record]).any(is_copy) =>
            {
                "skip copy"
            }
            action => action,
        };
        (action, record_label(record))
    });
    links.chain(records).collect()
}

/// Whether the cluster keeps its source of logins, and so skips the copies in the backup. It does not if
/// that source is another cluster than the backup's, and has brought no copies.
fn keeps_source(wanted: &Value, present: &Value) -> bool {
    let is_source = |record: &&Value| record["name"] == "login_source";
    let cluster_id = |document: &Value| {
        let text = items(&document["records"]).iter().find(is_source)?["secret_record"].as_str()?;
        Some(serde_json::from_str::<Value>(text).ok()?["cluster_id"].take())
    };
    let mut logins = items(&present["records"]).iter().filter(|it| !is_source(it));
    cluster_id(present).is_some_and(|id| Some(id) == cluster_id(wanted) || logins.any(is_copy))
}

/// Whether a record was copied from another cluster.
fn is_copy(record: &Value) -> bool {
    let text = record["secret_record"].as_str().unwrap_or_default();
    serde_json::from_str::<Value>(text).is_ok_and(|record| record["copy"] == true)
}

fn key(record: &Value) -> [Option<&str>; 2] {
    [record["kind"].as_str(), record["name"].as_str()]
}

fn records_by_key(document: &Value) -> HashMap<[Option<&str>; 2], &Value> {
    items(&document["records"]).iter().map(|record| (key(record), record)).collect()
}

fn action(wanted: &Value, found: Option<&Value>) -> &'static str {
    let bare = |value: &Value| {
        let mut value = value.clone();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("ps_actor_incarnation");
        }
        value
    };
    match found {
        None => "create",
        Some(found) if bare(found) == bare(wanted) => "unchanged",
        Some(_) => "replace",
    }
}

fn restore_links(
    client: &Client,
    links: &[&Value],
    document: &Value,
    present: &Value,
    progress: &mut Progress,
) -> Result<(), Failure> {
    for &link in links {
        let name = link["name"].as_str().unwrap_or_default();
        let found =
            items(&present["links"]).iter().find(|existing| existing["name"] == link["name"]);
        if action(link, found) == "unchanged" {
            continue;
        }
        progress.update(|| format!("link {name}"));
        let mut body = link.clone();
        // A link was stored without this setting while `off` was its default.
        if body["retained"].is_null() {
            body["retained"] = json!("off");
        }
        for filter in remove_ignored_topics(&mut body) {
            let what = "is left out of its topics, because topics that begin with $ do not arrive";
            out::warning(None, format!("link {}: {filter:?} {what}", cell(&link["name"])));
        }
        // Send the certificates inline, because this cluster's nodes may not have the files.
        for file in items(&document["certificates"]) {
            if file["link"] == link["name"] && file["secret_pem"].is_string() {
                body["ssl"][file["field"].as_str().unwrap_or_default()] =
                    file["secret_pem"].clone();
            }
        }
        let paused = body["paused"].take();
        if let Some(fields) = body.as_object_mut() {
            fields.remove("paused");
        }
        let at = |failure: Failure| failure.while_doing(format!("link {name}"));
        let path = format!("/cluster/links/link/{}", segment(name));
        client.put("/cluster/links", &body).map_err(at)?;
        if paused == true {
            client.post(&format!("{path}/pause"), &json!({})).map_err(at)?;
        } else if found.is_some_and(|found| found["paused"] == true) {
            client.post(&format!("{path}/resume"), &json!({})).map_err(at)?;
        }
    }
    Ok(())
}

/// Returns the new or changed records as (web UI users, all others). Web UI users must be restored
/// last, because that ends their logins, including the one used for the restore.
fn changed_records<'a>(document: &'a Value, present: &Value) -> (Vec<&'a Value>, Vec<&'a Value>) {
    let (records, existing) = (items(&document["records"]).iter(), records_by_key(present));
    let mut changed =
        Vec::from_iter(records.filter(|record| existing.get(&key(record)) != Some(record)));
    // Restore the rules first, so that no user can log in without its deny rules. The source of
    // the copies precedes them, because it decides whether they are restored.
    changed.sort_by_key(|record| (record["name"] != "login_source", record["kind"] != "acl"));
    changed
        .into_iter()
        .partition(|record| record["name"].as_str().unwrap_or_default().starts_with("dashboard/"))
}

fn show(steps: &[Step], revocations: &Revocations, format: Format) -> Exit {
    let steps = steps.iter().map(|step| (revocations.action(step), &step.1));
    let printed = if format == Format::Table {
        let row = |((action, reason), what): ((&str, Option<&str>), &String)| {
            let reason = reason.map(|it| format!(" ({})", it.replace('_', " ")));
            vec![action.to_owned(), format!("{what}{}", reason.unwrap_or_default())]
        };
        table(&["ACTION", "WHAT"], steps.map(row))
    } else {
        let row = |((action, reason), what): ((&str, Option<&str>), &String)| match reason {
            Some(reason) => json!({ "action": action, "what": what, "reason": reason }),
            None => json!({ "action": action, "what": what }),
        };
        out::document(&Value::Array(steps.map(row).collect()), format)
    };
    revocations.warn();
    printed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_plan_distinguishes_new_replaced_and_unchanged_items() {
        let link = |name: &str, pool: u8| json!({ "name": name, "pool_size": pool });
        let key = |text: &str| json!({ "kind": "api_key", "name": "k", "secret_record": text });
        let wanted = json!({ "links": [link("a", 1), link("b", 1)], "records": [key("x")] });
        let mut existing = link("a", 1);
        existing["ps_actor_incarnation"] = json!(4);
        let present = json!({ "links": [existing], "records": [key("y")] });
        let steps = plan(&wanted, &present);
        let actions: Vec<_> = steps.iter().map(|(action, _)| *action).collect();
        assert_eq!(actions, ["unchanged", "create", "replace"]);
        assert_eq!(steps[2].1, "api_key k");
    }

    #[test]
    fn restore_plan_skips_copies_only_in_a_cluster_that_has_a_source() {
        let user = |name: &str, text: &str| json!({ "name": name, "secret_record": text });
        let copy = r#"{"copy":true}"#;
        let wanted = json!({ "records": [user("a", "{}"), user("b", copy), user("c", "{}")] });
        let mut present = json!({ "records": [user("a", copy)] });
        let actions =
            |present: &Value| Vec::from_iter(plan(&wanted, present).iter().map(|it| it.0));
        assert_eq!(actions(&present), ["replace", "create", "create"]);
        let source = user("login_source", r#"{"copy":true,"cluster_id":"1"}"#);
        assert_eq!(actions(&json!({ "records": [source] })), ["create"; 3]);
        present["records"] = json!([source, user("a", copy)]);
        assert_eq!(actions(&present), ["skip copy", "skip copy", "create"]);
    }

    #[test]
    fn web_ui_users_are_restored_separately_from_other_records() {
        let record =
            |kind: &str, name: &str| json!({ "kind": kind, "name": name, "secret_record": "x" });
        let records =
            [record("user", "dashboard/a"), record("user", "mqtt/b"), record("api_key", "k")];
        let document = json!({ "records": records });
        let present = json!({ "records": [record("api_key", "k")] });
        let (web, others) = changed_records(&document, &present);
        assert_eq!((web, others), (vec![&records[0]], vec![&records[1]]));
    }
}
