//! Implements `spanmq link apply`.

use serde_json::{Value, json};
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, all_errors_text, check_list, explain_errors, parse_over,
    parse_stored,
};

use super::ApplyArgs;
use super::backlog::announce_discard;
use super::file::read_list;
use super::plan::{Step, Wanted, holds_secret, plan};
use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::items;
use crate::terminal::table::table;

pub(crate) fn run_apply(args: &ApplyArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let list = read_list(&args.file)?;
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let cluster = client.get("/cluster")?;
    let present = client.get("/cluster/links")?;
    let wanted = parse_links(&list, items(&present), cluster["name"].as_str().unwrap_or_default())?;
    let steps = plan(&wanted, items(&present), args.prune, args.set_secrets);
    let printed = show(&steps, remote.output);
    for Wanted { link, .. } in wanted.iter().filter(|it| holds_secret(&it.body)) {
        if steps.contains(&Step::Create { name: link.name.clone() }) {
            let name = printable(&link.name);
            let what = "gets none of the secrets that the file hides as ******; put them in";
            out::warning(None, format!("the new link {name} {what}"));
        }
    }
    let deleted = steps.iter().filter(|step| matches!(step, Step::Delete { .. }));
    deleted.clone().for_each(|step| announce_discard(&client, step.name()));
    if args.dry_run || !steps.iter().any(Step::changes) {
        return Ok(printed);
    }
    let deletions = deleted.count();
    let question = format!("Delete {deletions} links and their buffered messages?");
    confirm(deletions == 0 || args.yes, &question, "nothing was changed")?;
    let mut done = 0;
    for step in steps.iter().filter(|step| step.changes()) {
        apply_step(&client, step, &wanted).map_err(|failure| {
            failure.while_doing(format!(
                "{} {} failed after {done} successful changes; fix the error and apply again",
                step.word(),
                step.name()
            ))
        })?;
        done += 1;
    }
    out::notice(format!("{done} changes made"));
    Ok(printed)
}

/// Performs one step. Updates and deletions require the planned revision, so concurrent changes are
/// not overwritten.
fn apply_step(client: &Client, step: &Step, wanted: &[Wanted]) -> Result<(), Failure> {
    let body = || {
        let wanted = wanted.iter().find(|wanted| wanted.link.name == step.name());
        wanted.map(|wanted| &wanted.body).unwrap_or(&Value::Null)
    };
    let path = format!("/cluster/links/link/{}", step.name());
    match step {
        Step::Create { .. } => client.post("/cluster/links", body()).map(drop),
        Step::Update { revision, .. } => client.put_if(&path, body(), *revision).map(drop),
        Step::Delete { revision, .. } => client.delete_if(&path, *revision).map(drop),
        Step::Unchanged { .. } | Step::Extra { .. } => Ok(()),
    }
}

fn show(steps: &[Step], format: Format) -> Exit {
    let fields = |step: &Step| match step {
        Step::Update { fields, .. } => fields.clone(),
        _ => Vec::new(),
    };
    if format != Format::Table {
        let row = |step: &Step| json!({ "link": step.name(), "action": step.word(), "fields": fields(step) });
        return out::document(&Value::Array(steps.iter().map(row).collect()), format);
    }
    if steps.is_empty() {
        return out::print("no links in the file or in the cluster\n");
    }
    let row =
        |step: &Step| vec![step.word().to_owned(), printable(step.name()), fields(step).join(" ")];
    table(&["ACTION", "LINK", "FIELDS"], steps.iter().map(row))
}

fn parse_links(
    list: &[Value],
    present: &[Value],
    local_cluster: &str,
) -> Result<Vec<Wanted>, Failure> {
    let context = ParseContext { local_cluster };
    let mut wanted = Vec::with_capacity(list.len());
    let mut faults = Vec::new();
    for (position, body) in list.iter().enumerate() {
        let stored = present.iter().find(|it| it["name"] == body["name"]);
        let stored = stored.and_then(|it| parse_stored(it, context).ok());
        match parse_over(body, stored.as_ref(), context) {
            Ok(link) => wanted.push(Wanted { body: body.clone(), link }),
            Err(errors) => {
                let text = explain_errors(&all_errors_text(&errors, PathBase::Saving { position }));
                let name = body["name"].as_str().unwrap_or("?");
                faults.push(format!("link {}: {text}", printable(name)));
            }
        }
    }
    let links: Vec<LinkConfig> = wanted.iter().map(|wanted| wanted.link.clone()).collect();
    let of_list = check_list(&links);
    if !of_list.is_empty() {
        faults.push(explain_errors(&all_errors_text(&of_list, PathBase::Saving { position: 0 })));
    }
    match faults.is_empty() {
        true => Ok(wanted),
        false => Err(Failure::new(Exit::Failed, faults.join("\n       "))),
    }
}
