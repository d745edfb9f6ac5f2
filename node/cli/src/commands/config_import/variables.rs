//! Applies EMQX's environment variables and `emqx.env` to a draft, with the code that a node uses.

use std::path::Path;

use anyhow::anyhow;
use serde_json::Value;
use spanmq_config::{Environment, Warning, with_environment};

use super::draft::{Draft, Level};

const IMPORTED: &str = "variables are imported if they are in emqx.env, or set for this command. Do \
    not set them for the new node, where they would override spanmq.conf";
const UNKNOWN: &str = "names no key, and is not imported";

/// The variables of this process, and those of `emqx.env` in `folder`.
pub(super) fn environment(folder: &Path) -> anyhow::Result<Environment> {
    let mut environment = Environment::new(&crate::commands::start::environment());
    environment.add_file(folder, spanmq_text::read).map_err(|error| anyhow!("{error}"))?;
    Ok(environment)
}

/// Returns `files` with the variables applied, and reports what was left out or converted.
pub(super) fn apply(
    draft: &mut Draft,
    files: Value,
    environment: &Environment,
) -> anyhow::Result<Value> {
    let (config, warnings) = with_environment(files, environment)?;
    for warning in warnings {
        match warning {
            Warning::Ignored { keys, reason, .. } => {
                keys.iter().for_each(|key| draft.note(Level::Dropped, key, reason));
            }
            Warning::Advice { key, message, .. } => draft.note(Level::Action, key, &message),
            Warning::UnknownEnvironment { name, .. } => {
                // Names without `__` come from Kubernetes or a start script.
                let level = if name.contains("__") { Level::Action } else { Level::Differs };
                draft.note(level, name, UNKNOWN);
            }
            Warning::EnvironmentAlias { .. } => {}
        }
    }
    draft.note(Level::Differs, "EMQX_*", IMPORTED);
    Ok(config)
}
