//! The name of a place where messages wait, for alarms, the log and metrics.

use std::fmt;
use std::sync::Arc;

/// Maximum number of characters of a name that is shown. Client IDs can have 64 KiB.
const NAME_CHARS_MAX: usize = 64;

/// What kind of place holds the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum HolderKind {
    Session,
    /// A shared group. Its messages wait in the sessions of its members.
    Group,
    /// The queue towards a home on another node.
    Spool,
    Link,
    /// All sessions of a home.
    Home,
}

/// A session, group, spool, link or home.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Holder {
    pub kind: HolderKind,
    pub name: Arc<str>,
}

impl HolderKind {
    /// The holder of this kind with the given name.
    pub fn named(self, name: impl Into<Arc<str>>) -> Holder {
        Holder { kind: self, name: name.into() }
    }
}

impl Holder {
    /// The name, or its beginning and a hash that tells long names apart.
    #[must_use]
    pub fn short_name(&self) -> String {
        match self.name.char_indices().nth(NAME_CHARS_MAX) {
            Some((end, _)) => {
                format!("{}…{:08x}", &self.name[..end], crate::lane_of(&self.name) as u32)
            }
            None => self.name.to_string(),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", <&str>::from(self.kind), self.short_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_cut_and_stay_distinct() {
        let long = |end| HolderKind::Session.named("ü".repeat(30_000) + end).short_name();
        assert_eq!(long("a").chars().count(), NAME_CHARS_MAX + 9);
        assert_ne!(long("a"), long("b"));
        assert_eq!(HolderKind::Link.named("a\nb").to_string(), r#"link "a\nb""#);
    }
}
