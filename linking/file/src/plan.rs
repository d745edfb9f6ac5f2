//! The commands that bring the stored links and a node's record in line with its file.

use serde_json::Value;
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, all_errors_text, explain_errors, parse_stored,
};
use spanmq_state::command::{LinkFileCommand, LinkSpec};
use spanmq_state::{Link, NodeId, SecretText, State};

use crate::merge::{Merged, merge};
use crate::record::Record;
use crate::settings::Settings;

/// One link of a configuration file.
#[derive(Clone)]
pub struct FileLink {
    /// The link as it is written, with its secrets.
    pub written: Value,
    /// Its parsed form.
    pub config: LinkConfig,
}

/// The configuration file of one node.
pub struct File<'a> {
    pub node: NodeId,
    pub context: ParseContext<'a>,
    pub links: &'a [FileLink],
    /// A random number for the digests in new records.
    pub salt: u64,
    /// Converts a link to the form in which it is stored.
    pub spec: fn(&LinkConfig) -> LinkSpec,
}

/// What happens to one link. Settings are given by name only, because their values may be secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The stored links stay as they are.
    Recorded,
    Created,
    /// The `kept` settings were edited too, but have also been changed in the stored link.
    Merged {
        applied: Vec<String>,
        kept: Vec<String>,
    },
    /// The link has left the file.
    Dropped,
}

/// One change, or the reason why a link's edit cannot be applied. That edit stays unrecorded, so the next
/// start or reload tries it again.
#[derive(Debug)]
pub struct Step {
    /// The name of the link; empty if the step is about the whole file.
    pub link: String,
    pub change: Result<(LinkFileCommand, Outcome), String>,
}

/// The configuration of a stored link, unless this release cannot read it.
#[must_use]
pub fn stored_config(link: &Link, context: ParseContext<'_>) -> Option<LinkConfig> {
    let json = serde_json::from_str(link.config.reveal()).ok()?;
    Some(LinkConfig { enable: link.enable, ..parse_stored(&json, context).ok()? })
}

impl File<'_> {
    /// The next steps, in order. Each is safe to stop after. Call it again once they are applied, until it
    /// returns none that can be.
    #[must_use]
    pub fn plan(&self, state: &State) -> Vec<Step> {
        let (files, node) = (state.link_files(), self.node);
        let recorded = Step {
            link: String::new(),
            change: Ok((LinkFileCommand::Recorded { node }, Outcome::Recorded)),
        };
        // A new cluster begins with an empty record, so that all links count as new in the file.
        if files.is_empty() && state.links().revision() == 0 {
            return vec![recorded];
        }
        let is_gone = |name: &&str| self.links.iter().all(|link| link.config.name != *name);
        let dropped = files.links_of(node).filter(is_gone).map(|name| Step {
            link: name.to_owned(),
            change: Ok((LinkFileCommand::Dropped { node, name: name.into() }, Outcome::Dropped)),
        });
        let present = self.links.iter().filter_map(|link| {
            let change = self.change(state, link).transpose()?;
            Some(Step { link: link.config.name.clone(), change })
        });
        let steps = Vec::from_iter(dropped.chain(present));
        if steps.is_empty() && !files.is_recorded(node) { vec![recorded] } else { steps }
    }

    fn change(
        &self,
        state: &State,
        link: &FileLink,
    ) -> Result<Option<(LinkFileCommand, Outcome)>, String> {
        let (files, node, name) = (state.link_files(), self.node, link.config.name.as_str());
        let (written, stored) = (Settings::written(&link.written), state.links().get(name));
        let recorded = files.record(node, name).and_then(Record::parse);
        if recorded.as_ref().is_some_and(|it| it.written == it.digests(&written)) {
            return Ok(None);
        }
        let has = |record: &Record, changed: Option<&LinkConfig>, outcome| {
            let (record, spec) = (SecretText::new(record.to_text()), changed.map(self.spec));
            let (name, expected) = (name.into(), stored.map(|link| link.revision));
            Ok(Some((LinkFileCommand::Has { node, name, record, spec, expected }, outcome)))
        };
        let fresh = Record::new(self.salt, &written, &Settings::of(&link.config));
        let is_new = !files.may_have(node, name);
        let stored = match stored {
            _ if !files.is_recorded(node) => return has(&fresh, None, Outcome::Recorded),
            Some(stored) => stored_config(stored, self.context),
            None if is_new && !files.is_deleted(name) => {
                return has(&fresh, Some(&link.config), Outcome::Created);
            }
            None => return has(&fresh, None, Outcome::Recorded),
        };
        let mut stored = stored.ok_or("the stored link cannot be read")?;
        let returns = is_new && files.have_disabled(name);
        stored.enable |= returns;
        let Some(before) = recorded.or_else(|| Record::parse(files.former_record(node, name)?))
        else {
            // A link that no other file has must not resume with the settings of a former one.
            return match returns {
                true => has(&fresh, Some(&link.config), Outcome::Created),
                false => has(&fresh, None, Outcome::Recorded),
            };
        };
        let Merged { link, record, applied, kept } =
            merge(&before, (&written, &link.config), &stored, self.context).map_err(|errors| {
                let text = explain_errors(&all_errors_text(&errors, PathBase::Create));
                format!("the edit does not fit the stored settings: {text}")
            })?;
        let changed = (returns || !applied.is_empty()).then_some(&link);
        has(&record, changed, Outcome::Merged { applied, kept })
    }
}
