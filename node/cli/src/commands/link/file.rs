//! Reads the file of `link apply`: JSON, YAML or HOCON, with one link or a list.

use std::path::Path;

use serde_json::Value;
use spanmq_config::{in_folder, link_tls_paths};

use super::settings::read;
use crate::Exit;
use crate::commands::start::environment;
use crate::terminal::failure::Failure;
use crate::terminal::yaml;

pub(super) fn read_list(path: &Path) -> Result<Vec<Value>, Failure> {
    let failed = |what: String| Failure::new(Exit::Failed, format!("{}: {what}", path.display()));
    let text = read(path)?;
    let mut document = match is_yaml(path, &text) {
        true => yaml::parse(&text).map_err(|error| failed(error.to_string()))?,
        false => hocon(path, &named_list(text))?,
    };
    if let Some(Value::Array(links)) = document.pointer_mut("/cluster/links") {
        links.iter_mut().for_each(|link| resolve_paths(link, path));
    }
    match list_in(&document) {
        Some(list) => Ok(list.clone()),
        None if document.get("name").is_some() => Ok(vec![document]),
        None => Err(failed(
            "one link with its `name`, or a list of links is needed: `links = [ … ]`, \
             `cluster.links = [ … ]` or `[ … ]`"
                .into(),
        )),
    }
}

fn list_in(document: &Value) -> Option<&Vec<Value>> {
    [document, &document["links"], &document["cluster"]["links"]]
        .into_iter()
        .find_map(Value::as_array)
}

/// Some texts are both YAML and HOCON, with different meanings. Without the extension, only a YAML
/// block with a list or with one link counts, which is what the CLI prints.
fn is_yaml(path: &Path, text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    let is_link = |it: Value| it.get("name").is_some() && list_in(&it).is_none();
    path.extension().is_some_and(|it| it == "yaml" || it == "yml")
        || first.is_some_and(|line| {
            line.starts_with('-') || !line.starts_with('{') && yaml::parse(text).is_ok_and(is_link)
        })
}

fn hocon(path: &Path, text: &str) -> Result<Value, Failure> {
    let read =
        |file: &Path| if file == path { Ok(text.to_owned()) } else { spanmq_text::read(file) };
    spanmq_config::document(path, &environment(), read)
        .map_err(|error| Failure::new(Exit::Failed, format!("{}: {}", error.origin, error.problem)))
}

/// Resolves certificate paths from the folder of a node's configuration file, as that node does.
/// A path that does not exist there stays as written, because this may be another machine.
fn resolve_paths(link: &mut Value, file: &Path) {
    let file = std::path::absolute(file).unwrap_or_default();
    for path in link_tls_paths(link) {
        if let Some(found) = file.parent().map(|it| in_folder(it, path)).filter(|it| it.exists()) {
            *path = found.display().to_string();
        }
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn link_list_is_read_from_json_yaml_and_hocon_variants() {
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
            r#"{"name": "eu", "pool_size": 2}"#.to_owned(),
            "# all links\n- name: eu\n  pool_size: 2\n".to_owned(),
            "name: eu\npool_size: 2\n".to_owned(),
            "name: eu\nlinks: [{ name: ${name}, pool_size = 2 }]".to_owned(),
        ] {
            std::fs::write(&file, &text).unwrap();
            let read = read_list(&file).unwrap_or_else(|failure| panic!("{text}: {failure}"));
            assert_eq!(read, [json!({ "name": "eu", "pool_size": 2 })], "{text}");
        }
        std::fs::write(&file, "{\"pool_size\": 2}").unwrap();
        assert!(read_list(&file).is_err());
    }
}
