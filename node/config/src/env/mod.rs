//! Applies environment variables to the configuration (docs/configuration.md, D-1).
//!
//! `SPANMQ_A__B` and `EMQX_A__B` set the key `a.b`; list indexes start at 1. This module decides only
//! whether SpanMQ or EMQX knows the key, and puts the value into the tree. All checks come later, so
//! they cannot tell a variable from a line of the file.

mod file;
mod value;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde_json::Value;

use crate::emqx_keys;
use crate::error::{ConfigError, Problem, Warning, closest};
use crate::findings::Findings;
use crate::model::Config;
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::overlay::{LISTS_OF_SECTIONS, PutError, make_lists, put};
use crate::setting::Setting;
use value::Kind;

const PREFIX: &str = "SPANMQ_";
const ALIAS: &str = "EMQX_";
/// The variables that select EMQX's security profile, which has no key. The first one wins.
const PROFILE: [&str; 2] = ["SPANMQ_SECURITY_PROFILE", "EMQX_SECURITY_PROFILE"];
/// The file with variables that EMQX reads at its start, in the folder of `emqx.conf`.
const FILE: &str = "emqx.env";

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

/// The variables of the process, and those of an `emqx.env`.
#[derive(Clone, Default)]
pub struct Environment {
    variables: Vec<(String, String)>,
    /// The names that `emqx.env` has set.
    from_file: BTreeSet<String>,
}

impl Environment {
    #[must_use]
    pub fn new(variables: &[(String, String)]) -> Self {
        Self { variables: variables.to_vec(), from_file: BTreeSet::new() }
    }

    /// Adds the variables of `emqx.env` in `folder`, if it exists. As in EMQX, they override those
    /// of the process.
    ///
    /// # Errors
    /// The file cannot be read, or needs a shell to be understood.
    pub fn add_file(
        &mut self,
        folder: &Path,
        read: impl Fn(&Path) -> io::Result<String>,
    ) -> Result<(), ConfigError> {
        let path = folder.join(FILE);
        let at = |line| Origin::File { file: path.as_path().into(), line, column: 1 };
        let text = match read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                let problem = Problem::Unreadable { path: path.clone(), reason: error.to_string() };
                return Err(ConfigError { origin: at(1), problem });
            }
        };
        let assigned = file::read(&text, &self.variables, is_for_spanmq);
        let assigned = assigned.map_err(|(line, message)| ConfigError {
            origin: at(line),
            problem: Problem::Syntax { message: message.to_owned() },
        })?;
        self.variables.retain(|(name, _)| !assigned.contains_key(name));
        self.from_file.extend(assigned.keys().cloned());
        self.variables.extend(assigned);
        Ok(())
    }

    /// Selects EMQX's hardened security profile, whatever the variables say.
    pub fn harden(&mut self) {
        self.variables.retain(|(name, _)| name != PROFILE[0]);
        self.variables.push((PROFILE[0].into(), "hardened".into()));
    }

    /// Whether EMQX's hardened security profile is selected.
    #[must_use]
    pub fn is_hardened(&self) -> bool {
        matches!(self.hardened_by(), Ok(Some(_)))
    }

    /// The variable that selects the hardened security profile, if one does.
    pub(crate) fn hardened_by(&self) -> Result<Option<Origin>, ConfigError> {
        let set = |name| self.variables.iter().find(|it| it.0 == name && !it.1.is_empty());
        let Some((name, profile)) = PROFILE.into_iter().find_map(set) else { return Ok(None) };
        match profile.as_str() {
            "hardened" => Ok(Some(self.origin(name))),
            "legacy" => Ok(None),
            _ => {
                let message = "the security profile must be legacy or hardened".to_owned();
                Err(ConfigError {
                    origin: self.origin(name),
                    problem: Problem::Conflict { message },
                })
            }
        }
    }

    /// All variables, for the `${…}` substitutions of a file.
    #[must_use]
    pub fn variables(&self) -> &[(String, String)] {
        &self.variables
    }

    fn origin(&self, name: &str) -> Origin {
        match self.from_file.contains(name) {
            true => Origin::Env(format!("{name} in {FILE}").into()),
            false => Origin::Env(name.into()),
        }
    }

    /// The dotted key and the text of each variable that sets a key, for the flat format of EMQX 4.
    #[must_use]
    pub fn keys(&self) -> Vec<(String, String)> {
        let schema = <Config as Setting>::schema();
        let set = self.in_order().into_iter().filter(|it| !it.text.is_empty());
        let known = set.filter(|it| kind(&schema, &it.path).is_ok());
        known.map(|it| (it.path.to_string(), it.text.to_owned())).collect()
    }

    /// `EMQX_` variables come first so that `SPANMQ_` ones win, parents before children, and list
    /// elements by index.
    fn in_order(&self) -> Vec<Variable<'_>> {
        let mut variables =
            Vec::from_iter(self.variables.iter().filter_map(|(name, text)| variable(name, text)));
        variables.sort_by_cached_key(|variable| {
            let segments = variable.path.segments().iter();
            let order: Vec<_> =
                segments.map(|segment| (segment.parse::<u64>().ok(), segment.clone())).collect();
            (!variable.alias, order)
        });
        variables
    }

    /// Puts the variables into `tree`.
    pub(crate) fn overlay(&self, tree: &mut Node, findings: &mut Findings) {
        let schema = <Config as Setting>::schema();
        for variable in self.in_order() {
            let name = variable.name.to_owned();
            let kind = match kind(&schema, &variable.path) {
                Ok(kind) => kind,
                Err(nearest) => {
                    let nearest = nearest.map(|path| variable_name(path.segments()));
                    findings.warnings.push(Warning::UnknownEnvironment { name, nearest });
                    continue;
                }
            };
            // Treat empty as unset, because Docker Compose passes unset variables as empty ones.
            if variable.text.is_empty() {
                continue;
            }
            if variable.alias {
                let ours = variable_name(variable.path.segments());
                findings.warnings.push(Warning::EnvironmentAlias { name, ours });
            }
            let origin = self.origin(variable.name);
            if let Err(problem) = apply(tree, &variable, kind, &origin) {
                findings.error(origin, problem);
            }
        }
    }
}

struct Variable<'a> {
    name: &'a str,
    text: &'a str,
    path: KeyPath,
    /// The list of sections that contains the key, if any.
    list: Option<KeyPath>,
    /// Whether the name leaves out the index, as the file may for a list with a single section.
    lacks_index: bool,
    alias: bool,
}

fn variable<'a>(name: &'a str, text: &'a str) -> Option<Variable<'a>> {
    let (rest, alias) = match name.strip_prefix(PREFIX) {
        Some(rest) => (rest, false),
        None => (name.strip_prefix(ALIAS)?, true),
    };
    if RESERVED_ENVIRONMENT.contains(&name) || PROFILE.contains(&name) {
        return None;
    }
    let mut path = Vec::from_iter(rest.split("__").map(str::to_ascii_lowercase));
    let mut lists = LISTS_OF_SECTIONS.into_iter().map(KeyPath::of);
    let list = lists.find(|list| path.starts_with(list.segments()) && path != list.segments());
    let place = list.as_ref().map(|list| list.segments().len());
    let lacking = place.filter(|place| path[*place].parse::<u64>().is_err());
    if let Some(place) = lacking {
        path.insert(place, "1".into());
    }
    let (path, lacks_index) = (KeyPath::from_segments(path), lacking.is_some());
    Some(Variable { name, text, path, list, lacks_index, alias })
}

/// How the value of a key is read, if SpanMQ or EMQX knows the key. The error is as for [`find`].
fn kind(schema: &Value, key: &KeyPath) -> Result<Kind, Option<KeyPath>> {
    match find(schema, key.segments()) {
        Err(_) if emqx_keys::is_known(key) => Ok(Kind::of_emqx(key)),
        found => found.map(|schema| Kind::of(key, schema)),
    }
}

fn variable_name(segments: &[String]) -> String {
    format!("{PREFIX}{}", segments.join("__").to_ascii_uppercase())
}

fn apply(
    tree: &mut Node,
    variable: &Variable<'_>,
    kind: Kind,
    origin: &Origin,
) -> Result<(), Problem> {
    let refused = |error| {
        let message = match error {
            PutError::NotAnIndex => "a list index must be a number, starting at 1".to_owned(),
            PutError::Hole { len } => {
                format!("the list has {len} elements, so the next one is number {}", len + 1)
            }
        };
        Problem::Conflict { message: format!("`{}`: {message}", variable.path) }
    };
    let node = Node::from_json(kind.read(variable.text)?, &variable.path, &|_| origin.clone());
    if let Some(list) = &variable.list {
        match tree.get(list.segments()).map(|list| &list.value) {
            Some(NodeValue::List(items)) if variable.lacks_index && items.len() > 1 => {
                return Err(refused(PutError::NotAnIndex));
            }
            Some(_) => {}
            None => {
                let empty = Node { origin: origin.clone(), value: NodeValue::List(vec![]) };
                put(tree, list.segments(), empty, origin).map_err(refused)?;
            }
        }
    }
    put(tree, variable.path.segments(), node, origin).map_err(refused)?;
    make_lists(tree);
    Ok(())
}

/// Returns the schema of the key, or `None` for a key in a section that accepts any. The error
/// contains the most similar existing key, if any.
fn find<'a>(schema: &'a Value, path: &[String]) -> Result<Option<&'a Value>, Option<KeyPath>> {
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
            return if value::has_type(at, "object") { Ok(None) } else { Err(None) };
        };
        at = next;
    }
    Ok(Some(at))
}
