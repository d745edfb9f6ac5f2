//! The route IDs that a remote has announced for one filter, each with the numbers (slots) of the
//! actors that announced it. Most filters have a single ID, which equals the filter
//! (docs/dev/link-protocol.md#routes).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::changes::Wanted;
use crate::slots::SlotSet;

/// The beginning of the IDs of routes that ask only for retained messages.
const RETAINED_ONLY: &str = "$r/";

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Ids {
    /// A single route ID and the remote actors that announced it. `None` means that the ID equals
    /// the topic filter.
    One(Option<Arc<str>>, SlotSet),
    /// Several route IDs. This is a tree because a hostile remote may send two million IDs for one
    /// filter (K6).
    Many(BTreeMap<Arc<str>, SlotSet>),
}

impl Ids {
    pub(crate) fn one(filter: &Arc<str>, id: &Arc<str>, slot: u16) -> Self {
        Self::One((id != filter).then(|| id.clone()), SlotSet::of([slot]))
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::One(_, slots) => slots.is_empty(),
            Self::Many(all) => all.is_empty(),
        }
    }

    pub(crate) fn wanted(&self) -> Option<Wanted> {
        let is_narrow = |id: &Arc<str>| id.starts_with(RETAINED_ONLY);
        let is_narrow = match self {
            Self::One(id, _) => id.as_ref().is_some_and(is_narrow),
            // The IDs with one beginning are neighbours.
            Self::Many(all) => all.keys().take(1).chain(all.keys().next_back()).all(is_narrow),
        };
        (!self.is_empty()).then_some(if is_narrow { Wanted::Retained } else { Wanted::All })
    }

    pub(crate) fn contains(&self, filter: &Arc<str>, id: &Arc<str>) -> bool {
        match self {
            Self::One(one, _) => one.as_ref().unwrap_or(filter) == id,
            Self::Many(all) => all.contains_key(id),
        }
    }

    /// The route IDs in order, each with the set of remote actors that announced it.
    pub(crate) fn iter<'a>(
        &'a self,
        filter: &'a Arc<str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a SlotSet)> {
        let (one, many) = match self {
            Self::One(id, slots) => (Some((id.as_ref().unwrap_or(filter), slots)), None),
            Self::Many(all) => (None, Some(all.iter())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Applies `change` to the set of actors that announced route `id`. Returns 1 if the route was
    /// created, -1 if it was removed, and otherwise 0.
    pub(crate) fn change(
        &mut self,
        filter: &Arc<str>,
        id: &Arc<str>,
        change: impl FnOnce(&mut SlotSet),
    ) -> i8 {
        if let Self::One(one, slots) = self {
            if one.as_ref().unwrap_or(filter) == id {
                change(slots);
                return -i8::from(slots.is_empty());
            }
            let mut new = SlotSet::default();
            change(&mut new);
            if new.is_empty() {
                return 0;
            }
            let first = one.clone().unwrap_or_else(|| filter.clone());
            let all = BTreeMap::from([(first, slots.clone()), (id.clone(), new)]);
            *self = Self::Many(all);
            return 1;
        }
        let Self::Many(all) = self else { return 0 };
        let is_new = !all.contains_key(id);
        if is_new {
            let mut new = SlotSet::default();
            change(&mut new);
            if new.is_empty() {
                return 0;
            }
            all.insert(id.clone(), new);
            return 1;
        }
        let Some(slots) = all.get_mut(id) else { return 0 };
        change(slots);
        if !slots.is_empty() {
            return 0;
        }
        all.remove(id);
        if all.len() == 1
            && let Some((last, slots)) = all.pop_first()
        {
            *self = Self::One((last != *filter).then_some(last), slots);
        }
        -1
    }
}
