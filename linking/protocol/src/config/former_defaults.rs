//! The limits whose defaults have been lifted since a link could store them (decision 92).
//!
//! A stored link does not record which of its values were defaults, so it keeps them all. One that
//! equals a former default gets a warning, until the operator lifts it.

use serde_json::{Value, json};

use super::{ByteSize, ConfigWarning, Span};

/// A limit that an earlier release stored in every link, unless the operator chose another.
#[derive(Debug, Clone, Copy)]
pub struct FormerDefault {
    pub section: &'static str,
    pub name: &'static str,
    pub former: &'static str,
    /// The present default, in words.
    pub present: &'static str,
    /// Reads a value as a number, so that its notation does not matter.
    amount: fn(&str) -> Option<u64>,
    /// The `buffer.mode` in which it limits a backlog, unless that does not matter.
    mode: Option<&'static str>,
}

const ALL: &[FormerDefault] = &[
    FormerDefault {
        section: "mqtt",
        name: "session_expiry",
        former: "1d",
        present: "30 days",
        amount: |text| Some(Span::parse(text)?.as_ms()),
        mode: None,
    },
    FormerDefault {
        section: "buffer",
        name: "disk_max_bytes",
        former: "1GB",
        present: "no fixed size",
        amount: |text| Some(ByteSize::parse(text)?.as_bytes()),
        mode: Some("disk"),
    },
    FormerDefault {
        section: "buffer",
        name: "memory_max_bytes",
        former: "64MB",
        present: "no fixed size",
        amount: |text| Some(ByteSize::parse(text)?.as_bytes()),
        mode: Some("memory"),
    },
];

impl FormerDefault {
    /// The limits of `link`, in its JSON form, that equal their former defaults.
    pub fn all_of(link: &Value) -> Vec<Self> {
        let mut kept = Self::stored_in(link);
        kept.retain(|it| it.mode.is_none_or(|mode| link["buffer"]["mode"] == mode));
        kept
    }

    /// Like [`Self::all_of`], with those that limit no backlog in the link's `buffer.mode`.
    pub fn stored_in(link: &Value) -> Vec<Self> {
        let is_kept = |it: &Self| {
            let stored = link[it.section][it.name].as_str().and_then(it.amount);
            stored.is_some() && stored == (it.amount)(it.former)
        };
        ALL.iter().copied().filter(is_kept).collect()
    }

    /// The dotted name of the limit. Its warning begins with it.
    pub fn setting(self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// The [`edit`](super::edit()) that gives the limit its present default.
    pub fn lift(self) -> Value {
        json!({ self.section: { self.name: null } })
    }

    pub fn warning(self) -> ConfigWarning {
        let Self { section, name, former, present, .. } = self;
        let message = format!(
            "{section}.{name} is {former}, the default of earlier releases; new links get {present}. Unless you chose that limit, run `spanmq link lift`."
        );
        ConfigWarning { code: "former_default", message }
    }
}
