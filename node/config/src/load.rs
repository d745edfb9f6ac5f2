//! Loads and validates a configuration. Precedence: default < file < environment < flags.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;

use crate::env::Environment;
use crate::error::{ConfigError, ConfigErrors, Problem, Warning};
use crate::findings::Findings;
use crate::flags::Flags;
use crate::hocon::{Document, load_document};
use crate::model::Config;
use crate::origin::{KeyPath, Node, Origin};
use crate::overlay::make_lists;
use crate::setting::{Effective, Reader, Setting};
use crate::variables::Variables;
use crate::{check, check_links, emqx_keys, emqx_rules};

/// The name by which a configuration file is known to be EMQX's own.
const EMQX_FILE: &str = "emqx.conf";

/// The sources of a configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inputs {
    /// The configuration file, if one is given.
    pub file: Option<PathBuf>,
    /// The whole environment of the process.
    pub env: Vec<(String, String)>,
    pub flags: Flags,
}

/// A validated configuration, with its warnings.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    pub config: Config,
    pub warnings: Vec<Warning>,
    /// Every effective value, in section order. Secrets are shown as `***`.
    pub effective: Vec<Effective>,
}

impl Loaded {
    /// Where the value of a key was set.
    pub fn origin(&self, key: &KeyPath) -> Origin {
        origin_of(&self.effective, key)
    }
}

/// Reads a HOCON or JSON file with its includes and substitutions, without validating its keys.
///
/// # Errors
/// The first read or syntax error, with its position.
pub fn document(
    file: &Path,
    env: &[(String, String)],
    read: impl Fn(&Path) -> io::Result<String>,
) -> Result<Value, ConfigError> {
    let mut document = read_file(file, env, &read).map_err(first)?;
    emqx_keys::normalize_listeners(&mut document.value);
    match document.errors.is_empty() {
        true => Ok(document.value.to_json()),
        false => Err(first(document.errors)),
    }
}

/// Applies the variables to the merged files of EMQX, and converts the settings that SpanMQ has in
/// another form, exactly as [`load`] does. Validates nothing else.
///
/// # Errors
/// The variables that cannot be read.
pub fn with_environment(
    files: Value,
    environment: &Environment,
) -> Result<(Value, Vec<Warning>), ConfigErrors> {
    let mut tree = Node::from_json(files, &KeyPath::root(), &|_| Origin::Default);
    let mut findings = Findings::default();
    merge_sources(&mut tree, environment, &Flags::default(), &mut findings);
    let Findings { mut errors, warnings } = findings;
    errors.extend(split_secrets(&tree));
    match errors.is_empty() {
        true => Ok((tree.to_json(), warnings)),
        false => Err(ConfigErrors { errors, warnings }),
    }
}

/// Adds the variables and flags to the file's `tree`. Later steps treat all of its values alike.
fn merge_sources(
    tree: &mut Node,
    environment: &Environment,
    flags: &Flags,
    findings: &mut Findings,
) {
    make_lists(tree);
    emqx_keys::normalize_listeners(tree);
    environment.overlay(tree, findings);
    emqx_keys::normalize_listeners(tree);
    flags.overlay(tree);
    let hardened_by = environment.hardened_by().unwrap_or_else(|error| {
        findings.errors.push(error);
        None
    });
    emqx_keys::convert(tree, hardened_by.as_ref(), &mut findings.warnings);
}

/// Reads, merges and validates a configuration. `read` returns the content of a file.
///
/// # Errors
/// All errors that were found, not only the first.
pub fn load(
    inputs: &Inputs,
    read: impl Fn(&Path) -> io::Result<String>,
) -> Result<Loaded, ConfigErrors> {
    let base = inputs.file.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
    let is_of_emqx = inputs.file.as_ref().is_some_and(|file| file.ends_with(EMQX_FILE));
    let failed = |errors| ConfigErrors { errors, warnings: vec![] };
    let mut environment = Environment::new(&inputs.env);
    if is_of_emqx {
        environment.add_file(base, &read).map_err(|error| failed(vec![error]))?;
    }
    let Document { value: mut tree, variables, errors, warnings } = match &inputs.file {
        None => Document::default(),
        Some(file) => read_file(file, environment.variables(), &read).map_err(failed)?,
    };
    let mut findings = Findings { errors, warnings };
    merge_sources(&mut tree, &environment, &inputs.flags, &mut findings);
    emqx_keys::explain_kinds(&mut tree, &mut findings.errors, &mut findings.warnings);

    let (mut config, mut effective, mut found) = evaluate(&tree, base, &variables, &read);
    let unset = emqx_keys::unset_unused(&mut tree, &found.errors, check::fetches_crls(&config));
    if !unset.is_empty() {
        (config, effective, found) = evaluate(&tree, base, &variables, &read);
    }
    if is_of_emqx {
        emqx_rules::check(&config, environment.is_hardened(), &read, &mut findings);
    }
    findings.errors.extend(found.errors);
    findings.warnings.extend(found.warnings.into_iter().chain(unset));
    let Findings { errors, mut warnings } = findings;
    let mut errors = sorted(errors);
    errors.iter_mut().for_each(hide_key_from_value);
    warnings.sort_by_cached_key(|warning| match warning {
        Warning::Ignored { origin, .. } | Warning::Advice { origin, .. } => order(origin),
        _ => order(&Origin::Env(Arc::from(""))),
    });
    emqx_keys::group(&mut errors, &mut warnings);
    match errors.is_empty() {
        true => Ok(Loaded { config, warnings, effective }),
        false => Err(ConfigErrors { errors, warnings }),
    }
}

/// The errors for unknown keys that follow a secret inside the value of a variable.
fn split_secrets(tree: &Node) -> Vec<ConfigError> {
    let mut tree = tree.clone();
    emqx_keys::explain_kinds(&mut tree, &mut Vec::new(), &mut Vec::new());
    let no_files = |_: &Path| Err(io::ErrorKind::NotFound.into());
    let (.., found) = evaluate(&tree, Path::new(""), &Variables::default(), &no_files);
    let is_beside_secret = |error: &ConfigError| {
        let Problem::UnknownKey { key, .. } = &error.problem else { return false };
        let section = key.parent().unwrap_or_default();
        ["password", "secret"]
            .into_iter()
            .any(|it| tree.get(section.child(it).segments()).is_some())
    };
    let mut errors = Vec::from_iter(found.errors.into_iter().filter(is_beside_secret));
    errors.iter_mut().for_each(hide_key_from_value);
    errors.retain(|error| matches!(error.problem, Problem::Syntax { .. }));
    errors
}

/// An unknown key inside the value of a variable may be the rest of a password with a comma.
fn hide_key_from_value(error: &mut ConfigError) {
    let ConfigError { origin: Origin::Env(name), problem: Problem::UnknownKey { key, nearest } } =
        &*error
    else {
        return;
    };
    let Some(section) = key.parent().filter(|_| key.segments().len() > name.split("__").count())
    else {
        return;
    };
    let advice = match nearest {
        Some(nearest) => format!("did you mean `{nearest}`?"),
        None => "put text with special characters in double quotes".to_owned(),
    };
    let message = format!("the value has an unknown key in `{section}`; {advice}");
    error.problem = Problem::Syntax { message };
}

/// Reads the settings from the merged sources, and checks them.
fn evaluate(
    tree: &Node,
    base: &Path,
    variables: &Variables,
    read: &impl Fn(&Path) -> io::Result<String>,
) -> (Config, Vec<Effective>, Findings) {
    let mut reader = Reader::new(base, variables);
    let mut config =
        Config::read(Some(tree), Config::defaults(wants_dev(tree)), &KeyPath::root(), &mut reader);
    reader
        .errors
        .retain(|error| !crate::check_access::is_in_disabled_entry(&config, &error.problem));
    let mut findings = Findings { errors: reader.errors, warnings: reader.warnings };
    let mut effective = reader.effective;
    crate::api_listeners::close(&mut config, &mut effective, tree, &mut findings);
    crate::tenants::close_implied_listener(&mut config, &mut effective, tree, &mut findings);
    let origin = |key: &KeyPath| {
        tree.get(key.segments())
            .map_or_else(|| origin_of(&effective, key), |node| node.origin.clone())
    };
    check::rules(&config, &origin, &mut findings);
    crate::check_lifetimes::rules(&config, &origin, &mut findings);
    check_links::links(&mut config, base, read, &origin, &mut findings);
    check::files(&mut config, base, read, &origin, &mut findings);
    (config, effective, findings)
}

/// JSON Schema of the configuration file.
pub fn schema() -> Value {
    let mut schema = <Config as Setting>::schema();
    if let Some(fields) = schema.as_object_mut() {
        fields.insert("$schema".into(), "https://json-schema.org/draft/2020-12/schema".into());
        fields.insert("title".into(), "SpanMQ configuration".into());
    }
    schema
}

fn read_file(
    file: &Path,
    env: &[(String, String)],
    read: &dyn Fn(&Path) -> io::Result<String>,
) -> Result<Document, Vec<ConfigError>> {
    let unreadable = |error: io::Error| ConfigError {
        origin: Origin::Flag("--config"),
        problem: Problem::Unreadable { path: file.to_owned(), reason: error.to_string() },
    };
    let text = read(file).map_err(|error| vec![unreadable(error)])?;
    load_document(file, &text, env, read)
}

fn first(errors: Vec<ConfigError>) -> ConfigError {
    errors.into_iter().next().expect("a failed load has at least one error")
}

/// Whether the `dev` setting is true. It is read before the other settings, because it changes
/// their defaults.
fn wants_dev(tree: &Node) -> bool {
    let variables = Variables::default();
    let mut reader = Reader::new(Path::new(""), &variables);
    tree.get(&["dev".to_owned()])
        .is_some_and(|node| bool::read(Some(node), false, &KeyPath::of("dev"), &mut reader))
}

fn origin_of(effective: &[Effective], key: &KeyPath) -> Origin {
    effective
        .iter()
        .find(|value| value.key == *key)
        .map_or(Origin::Default, |value| value.origin.clone())
}

/// Sorts errors in file order, with those from other sources last, and removes duplicates.
fn sorted(mut errors: Vec<ConfigError>) -> Vec<ConfigError> {
    // Drop value errors on lines with a syntax error, such as missing quotes: they are only a
    // consequence.
    let line = |error: &ConfigError| match &error.origin {
        Origin::File { file, line, .. } => Some((Arc::clone(file), *line)),
        _ => None,
    };
    let is_syntax = |error: &&ConfigError| matches!(error.problem, Problem::Syntax { .. });
    let unread: Vec<_> = errors.iter().filter(is_syntax).filter_map(line).collect();
    errors.retain(|error| {
        !matches!(error.problem, Problem::BadValue { .. })
            || line(error).is_none_or(|line| !unread.contains(&line))
    });
    errors.sort_by_cached_key(|error| order(&error.origin));
    errors.dedup();
    errors
}

/// The sort key of an origin: files by position, then the environment, flags and defaults.
fn order(origin: &Origin) -> (u8, PathBuf, u32, u32) {
    match origin {
        Origin::File { file, line, column } => (0, file.to_path_buf(), *line, *column),
        Origin::Env(_) => (1, PathBuf::new(), 0, 0),
        Origin::Flag(_) => (2, PathBuf::new(), 0, 0),
        Origin::Default => (3, PathBuf::new(), 0, 0),
    }
}
