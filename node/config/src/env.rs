//! Applies environment variables to the configuration (docs/configuration.md, D-1).
//!
//! `SPANMQ_A__B` sets the key `a.b`; list indexes start at 1. A value that begins with `{`, `[` or
//! `"` is parsed as HOCON. Any other value is taken literally, so a password with `#` or `$` needs
//! no quotes.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use crate::emqx_keys::{Treatment, treatment};
use crate::error::{ConfigError, Problem, Warning, closest};
use crate::hocon::load_document;
use crate::origin::{KeyPath, Node, Origin};
use crate::overlay::{PutError, put};

const PREFIX: &str = "SPANMQ_";
const ALIAS: &str = "EMQX_";

/// `SPANMQ_` variables that are not configuration keys, because the command line tool reads them
/// itself.
pub const RESERVED_ENVIRONMENT: &[&str] = &[
    "SPANMQ_CONFIG",
    "SPANMQ_CONTEXT",
    "SPANMQ_API",
    "SPANMQ_API_KEY",
    "SPANMQ_API_SECRET",
    "SPANMQ_CACERT",
    "SPANMQ_CLIENT_CERT",
    "SPANMQ_CLIENT_KEY",
    "SPANMQ_LINK_TOKEN",
    "SPANMQ_MQTT_USER",
    "SPANMQ_MQTT_PASSWORD",
    "SPANMQ_TOKEN",
    "SPANMQ_USER",
    "SPANMQ_PASSWORD",
];

/// Whether `spanmq` may read this variable, as a setting or for a command. Remove such variables to
/// start a node that must not depend on the caller's environment.
#[must_use]
pub fn is_for_spanmq(name: &str) -> bool {
    [PREFIX, ALIAS].iter().any(|prefix| name.starts_with(prefix))
}

struct Variable<'a> {
    name: &'a str,
    text: &'a str,
    path: KeyPath,
    alias: bool,
}

/// Applies the environment variables to `tree`. `schema` defines which keys exist.
pub(crate) fn overlay(
    tree: &mut Node,
    env: &[(String, String)],
    schema: &Value,
    errors: &mut Vec<ConfigError>,
    warnings: &mut Vec<Warning>,
) {
    let mut variables: Vec<Variable<'_>> =
        env.iter().filter_map(|(name, text)| variable(name, text)).collect();
    // Apply `EMQX_` variables first so that `SPANMQ_` ones win, parents before children, and list
    // elements by index.
    variables.sort_by_cached_key(|variable| {
        let segments = variable.path.segments().iter();
        let order: Vec<_> =
            segments.map(|segment| (segment.parse::<u64>().ok(), segment.clone())).collect();
        (!variable.alias, order)
    });
    for variable in variables {
        if let Err(nearest) = find(schema, variable.path.segments()) {
            warnings.extend(unknown(&variable, nearest));
            continue;
        }
        // Treat empty as unset, because Docker Compose passes unset variables as empty ones.
        if variable.text.is_empty() {
            continue;
        }
        if variable.alias {
            let ours = variable_name(variable.path.segments());
            warnings.push(Warning::EnvironmentAlias { name: variable.name.into(), ours });
        }
        if let Err(problem) = apply(tree, &variable) {
            errors.push(ConfigError { origin: Origin::Env(variable.name.into()), problem });
        }
    }
}

fn variable<'a>(name: &'a str, text: &'a str) -> Option<Variable<'a>> {
    let (rest, alias) = match name.strip_prefix(PREFIX) {
        Some(rest) => (rest, false),
        None => (name.strip_prefix(ALIAS)?, true),
    };
    // EMQX variables without `__`, such as EMQX_HOME, are not configuration keys.
    if RESERVED_ENVIRONMENT.contains(&name) || alias && !rest.contains("__") {
        return None;
    }
    let path = rest.split("__").map(str::to_ascii_lowercase).collect();
    Some(Variable { name, text, path: KeyPath::from_segments(path), alias })
}

fn variable_name(segments: &[String]) -> String {
    format!("{PREFIX}{}", segments.join("__").to_ascii_uppercase())
}

fn unknown(variable: &Variable<'_>, nearest: Option<KeyPath>) -> Option<Warning> {
    // Do not warn about an `EMQX_` variable for a known EMQX key that SpanMQ ignores.
    if variable.alias && matches!(treatment(&variable.path), Some(Treatment::Ignored(_))) {
        return None;
    }
    let nearest = match treatment(&variable.path) {
        Some(Treatment::Moved(ours)) => Some(KeyPath::of(ours)),
        _ => nearest,
    };
    let nearest = nearest.map(|path| variable_name(path.segments()));
    Some(Warning::UnknownEnvironment { name: variable.name.into(), nearest })
}

fn apply(tree: &mut Node, variable: &Variable<'_>) -> Result<(), Problem> {
    let origin = Origin::Env(Arc::from(variable.name));
    let value = value(variable)?;
    let node = Node::from_json(value, &variable.path, &|_| origin.clone());
    put(tree, variable.path.segments(), node, &origin).map_err(|error| {
        let message = match error {
            PutError::NotAnIndex => "a list index must be a number, starting at 1".to_owned(),
            PutError::Hole { len } => {
                format!("the list has {len} elements, so the next one is number {}", len + 1)
            }
        };
        Problem::Conflict { message: format!("`{}`: {message}", variable.path) }
    })
}

fn value(variable: &Variable<'_>) -> Result<Value, Problem> {
    let text = variable.text.trim();
    if !text.starts_with(['{', '[', '"']) {
        return Ok(variable.text.into());
    }
    let none = |_: &Path| Err(std::io::ErrorKind::NotFound.into());
    // Put the value on its own line, so that error columns match the variable's text.
    let document = load_document(Path::new(variable.name), &format!("value =\n{text}"), &[], &none);
    let errors = match &document {
        Ok(document) => &document.errors,
        Err(errors) => errors,
    };
    if let Some(error) = errors.first() {
        let first = text.chars().next().unwrap_or_default();
        let hint =
            format!("text that begins with {first} is read as HOCON and may need quotes around it");
        return Err(Problem::Syntax { message: format!("{}; {hint}", error.problem) });
    }
    let value =
        document.ok().and_then(|document| Some(document.value.get(&["value".into()])?.to_json()));
    Ok(value.unwrap_or_default())
}

/// Checks that `schema` has the key. The error contains the most similar existing key, if any.
fn find(schema: &Value, path: &[String]) -> Result<(), Option<KeyPath>> {
    let mut at = schema;
    for (index, segment) in path.iter().enumerate() {
        let next = if let Some(fields) = at.get("properties").and_then(Value::as_object) {
            fields.get(segment).ok_or_else(|| {
                let near = closest(segment, fields.keys().map(String::as_str))?;
                let mut path = path.to_vec();
                *path.get_mut(index)? = near.to_owned();
                find(schema, &path).is_ok().then(|| KeyPath::from_segments(path))
            })?
        } else if let Some(items) = at.get("items") {
            if segment.parse::<u32>().is_err() {
                return Err(None);
            }
            items
        } else if let Some(item) = at.get("additionalProperties").filter(|item| item.is_object()) {
            item
        } else {
            // The schema lists no keys below this point. Accept any key if the value is an object
            // (such as a link, which is validated elsewhere), and none if it is a scalar.
            return if at.get("type") == Some(&"object".into()) { Ok(()) } else { Err(None) };
        };
        at = next;
    }
    Ok(())
}
