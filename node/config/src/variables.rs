//! Tracks the keys that a configuration file defines only as variables for its own `${…}`
//! substitutions.

use std::collections::HashSet;

use crate::origin::KeyPath;

/// The keys that the `${…}` substitutions of a configuration file refer to.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Variables {
    targets: HashSet<KeyPath>,
    parents: HashSet<KeyPath>,
}

impl Variables {
    pub(crate) fn add(&mut self, target: KeyPath) {
        let mut above = target.parent();
        while let Some(parent) = above.filter(|parent| self.parents.insert(parent.clone())) {
            above = parent.parent();
        }
        self.targets.insert(target);
    }

    /// Whether a substitution refers to this key, or to one of its ancestors or descendants.
    pub(crate) fn is_referenced(&self, path: &KeyPath) -> bool {
        let mut keys = std::iter::successors(Some(path.clone()), KeyPath::parent);
        self.parents.contains(path) || keys.any(|key| self.targets.contains(&key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_above_and_below_a_substituted_config_key_count_as_referenced() {
        let mut variables = Variables::default();
        variables.add(KeyPath::of("a.b.c"));
        variables.add(KeyPath::of("a.b.d"));
        let is_referenced = |path| variables.is_referenced(&KeyPath::of(path));
        assert!(
            is_referenced("a")
                && is_referenced("a.b")
                && is_referenced("a.b.c")
                && is_referenced("a.b.c.d")
        );
        assert!(!is_referenced("b") && !is_referenced("a.c") && !is_referenced("a.b.e"));
    }
}
