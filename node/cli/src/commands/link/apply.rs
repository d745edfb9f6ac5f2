//! Implements `spanmq link apply`.

use std::path::Path;

use serde_json::{Value, json};
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, all_errors_text, check_list, parse_create,
};

use super::ApplyArgs;
use super::plan::{Step, Wanted, plan};
use crate::Exit;
use crate::api::client::Client;
use crate::api::field_errors::plain;
use crate::api::remote::{RemoteArgs, Target};
use crate::commands::start::environment;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::items;
use crate::terminal::table::table;

pub(crate) fn run_apply(args: &ApplyArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let list = read_list(&args.file)?;
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let cluster = client.get("/cluster")?;
    let wanted = parse_links(&list, cluster["name"].as_str().unwrap_or_default())?;
    let present = client.get("/cluster/links")?;
    let steps = plan(&wanted, items(&present), args.prune, args.set_secrets);
    let printed = show(&steps, remote.output);
    if args.dry_run || !steps.iter().any(Step::changes) {
        return Ok(printed);
    }
    let deletions = steps.iter().filter(|step| matches!(step, Step::Delete { .. })).count();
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

/// The list of links in a file: a JSON array, or HOCON with `links` or `cluster.links`.
fn read_list(path: &Path) -> Result<Vec<Value>, Failure> {
    let failed = |what: String| Failure::new(Exit::Failed, format!("{}: {what}", path.display()));
    let read = |file: &Path| {
        let text = spanmq_text::read(file)?;
        Ok(if file == path { named_list(text) } else { text })
    };
    let document = spanmq_config::document(path, &environment(), read).map_err(|error| {
        Failure::new(Exit::Failed, format!("{}: {}", error.origin, error.problem))
    })?;
    let found = [&document, &document["links"], &document["cluster"]["links"]];
    let list = found.into_iter().find_map(Value::as_array);
    list.cloned().ok_or_else(|| {
        failed(
            "a list of links is needed: `links = [ … ]`, `cluster.links = [ … ]` or `[ … ]`".into(),
        )
    })
}

/// Prefixes a bare list with `links =`, because HOCON needs a key. Parsing it as HOCON allows
/// comments and trailing commas.
fn named_list(text: String) -> String {
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim_start();
        if trimmed.starts_with('[') {
            let (comments, list) = text.split_at(at);
            return format!("{comments}links = {list}");
        }
        if !trimmed.is_empty() && !trimmed.starts_with('#') && !trimmed.starts_with("//") {
            break;
        }
        at += line.len();
    }
    text
}

fn parse_links(list: &[Value], local_cluster: &str) -> Result<Vec<Wanted>, Failure> {
    let context = ParseContext { local_cluster };
    let mut wanted = Vec::with_capacity(list.len());
    let mut faults = Vec::new();
    for (position, body) in list.iter().enumerate() {
        match parse_create(body, context) {
            Ok(link) => wanted.push(Wanted { body: body.clone(), link }),
            Err(errors) => {
                let text = plain(&all_errors_text(&errors, PathBase::Saving { position }));
                let name = body["name"].as_str().unwrap_or("?");
                faults.push(format!("link {}: {text}", printable(name)));
            }
        }
    }
    let links: Vec<LinkConfig> = wanted.iter().map(|wanted| wanted.link.clone()).collect();
    let of_list = check_list(&links);
    if !of_list.is_empty() {
        faults.push(plain(&all_errors_text(&of_list, PathBase::Saving { position: 0 })));
    }
    match faults.is_empty() {
        true => Ok(wanted),
        false => Err(Failure::new(Exit::Failed, faults.join("\n       "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_list_is_read_from_json_and_hocon_variants() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("links");
        let list = r#"[{"name": "eu", "pool_size": 2}]"#;
        for text in [
            list.to_owned(),
            format!("\u{feff}\n  {list}\r\n"),
            format!("# all links\n// of the site\n\n{list}"),
            r#"[ {"name": "eu", "pool_size": 2,}, ]"#.to_owned(),
            format!("links = {list}"),
            "cluster.links = [ { name = eu, pool_size = 2 } ]".to_owned(),
        ] {
            std::fs::write(&file, &text).unwrap();
            let read = read_list(&file).unwrap_or_else(|failure| panic!("{text}: {failure}"));
            assert_eq!(read, [json!({ "name": "eu", "pool_size": 2 })], "{text}");
        }
        std::fs::write(&file, "{\"name\": \"eu\"}").unwrap();
        assert!(read_list(&file).is_err());
    }
}
