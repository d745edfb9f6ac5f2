//! The actors of one remote cluster and the routes that they have announced (W-15).
//!
//! Each actor incarnation has a slot number, and each route stores the set of slots that announced
//! it. An actor that returns with a higher incarnation gets a new slot and keeps the old one as its
//! *stale* slot, so marking its old routes takes constant time. A sweep then removes the stale slot
//! from all routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::changes::Wanted;
use crate::cow_map::CowMap;
use crate::digest::EntryHash;
use crate::remote::ids::Ids;
use crate::shards::{SHARDS, Shards};
use crate::slots::{SlotSet, lowest_free};
use crate::smallest::Smallest;
use crate::types::{Incarnation, Millis};

/// One actor of a remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// The current incarnation; operations of other incarnations are refused (W-13, W-16).
    pub incarnation: Incarnation,
    /// When the actor was last seen alive, by a proposer's clock. For display only.
    pub last_seen_ms: Millis,
    /// Number of routes announced by the current incarnation.
    pub routes: u64,
    /// Number of routes of earlier incarnations that have not been announced again.
    pub stale_routes: u64,
    pub(crate) slot: u16,
    pub(crate) stale_slot: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RemoteShard {
    pub(crate) filters: CowMap<Ids>,
    digest: u64,
}

/// What this cluster knows about one remote cluster: its actors and the routes that they announced.
#[derive(Debug, Clone, PartialEq)]
pub struct RemoteCluster {
    pub(crate) view_slot: u16,
    pub(crate) actors: BTreeMap<Arc<str>, Actor>,
    pub(crate) held_since_ms: Option<Millis>,
    pub(crate) shards: Shards<RemoteShard>,
    routes: u64,
    /// The authenticated identity that last completed a handshake as this remote. Recorded only if
    /// no access rule says who may connect as the remote.
    pub(crate) principal: Option<Arc<str>>,
}

/// One learnt route, in a form for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LearntRoute {
    /// The topic filter that the remote wants.
    pub filter: Arc<str>,
    /// The route ID, which names the route's source (docs/dev/link-protocol.md#routes).
    pub id: Arc<str>,
    /// The actors that announced the route.
    pub actors: Vec<Arc<str>>,
    /// Whether only earlier incarnations of those actors announced the route.
    pub stale: bool,
}

/// A filter, and what this remote now wants of it.
pub(crate) type FilterChange = (Arc<str>, Option<Wanted>);

impl RemoteCluster {
    pub(crate) fn new(view_slot: u16) -> Self {
        Self {
            view_slot,
            actors: BTreeMap::new(),
            held_since_ms: None,
            shards: Shards::default(),
            routes: 0,
            principal: None,
        }
    }

    /// Number of learnt routes, counted as (filter, ID) pairs.
    #[must_use]
    pub fn routes(&self) -> u64 {
        self.routes
    }

    /// The remote's actors, ordered by name.
    pub fn actors(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Actor)> {
        self.actors.iter()
    }

    /// The time since which none of the remote's actors has been alive, or `None` if one is. The
    /// remote's routes are kept meanwhile, marked stale.
    #[must_use]
    pub fn held_since_ms(&self) -> Option<Millis> {
        self.held_since_ms
    }

    /// The authenticated identity that is connected as this remote; `None` if no actor is alive.
    #[must_use]
    pub fn holder(&self) -> Option<&Arc<str>> {
        self.principal.as_ref().filter(|_| self.is_alive())
    }

    /// Whether the remote has a live actor.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.held_since_ms.is_none() && !self.actors.is_empty()
    }

    /// Up to `limit` routes whose filter contains `part`, after the first `skip`. The order is by
    /// hash shard, filter and route ID. Only the shards up to the page's end are read, and those
    /// before its start are only counted.
    #[must_use]
    pub fn page(&self, part: &str, mut skip: usize, limit: usize) -> Vec<LearntRoute> {
        let mut found = Vec::new();
        for shard in self.shards.iter() {
            let room = limit - found.len();
            if room == 0 {
                break;
            }
            let matching = || shard.filters.iter().filter(|(filter, _)| filter.contains(part));
            if skip > 0 {
                let count: usize = matching().map(|(filter, ids)| ids.iter(filter).count()).sum();
                if count <= skip {
                    skip -= count;
                    continue;
                }
            }
            // Each filter has at least one route.
            let mut first = Smallest::new(skip.saturating_add(room));
            matching().for_each(|(filter, ids)| first.insert(filter, ids));
            let routes = first.into_sorted().into_iter().flat_map(|(filter, ids)| {
                ids.iter(filter).map(move |(id, slots)| (filter, id, slots))
            });
            let routes = routes.skip(std::mem::take(&mut skip)).take(room);
            found.extend(routes.map(|(filter, id, slots)| self.learnt(filter, id, slots)));
        }
        found
    }

    /// Filters with at least one route, in no order.
    pub fn filters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.wanted().map(|(filter, _)| filter)
    }

    /// Like [`Self::filters`], each with what its routes ask for.
    pub fn wanted(&self) -> impl Iterator<Item = (&Arc<str>, Wanted)> {
        let filters = self.shards.iter().flat_map(|shard| shard.filters.iter());
        filters.filter_map(|(filter, ids)| Some((filter, ids.wanted()?)))
    }

    fn learnt(&self, filter: &Arc<str>, id: &Arc<str>, slots: &SlotSet) -> LearntRoute {
        let now = |actor: &Actor| slots.contains(actor.slot);
        let old = |actor: &Actor| actor.stale_slot.is_some_and(|slot| slots.contains(slot));
        let holders = self.actors.iter().filter(|(_, actor)| now(actor) || old(actor));
        LearntRoute {
            filter: filter.clone(),
            id: id.clone(),
            actors: holders.map(|(name, _)| name.clone()).collect(),
            stale: !self.actors.values().any(now),
        }
    }

    pub(crate) fn digest(&self, name: &str) -> u64 {
        let mut hash =
            EntryHash::new(50).text(name).u64(u64::from(self.view_slot)).value(&self.held_since_ms);
        for (actor, record) in &self.actors {
            hash = hash.text(actor).value(record);
        }
        if let Some(principal) = &self.principal {
            hash = hash.text(principal);
        }
        self.shards.iter().fold(hash, |h, shard| h.u64(shard.digest)).finish()
    }

    pub(crate) fn free_slot(&self) -> u16 {
        let both = |actor: &Actor| [Some(actor.slot), actor.stale_slot];
        lowest_free(self.actors.values().flat_map(both).flatten())
    }

    /// Updates the set of remote actors that announce a route: adds the actor number `edit.add`,
    /// and removes those in `edit.remove`.
    pub(crate) fn edit(
        &mut self,
        filter: &Arc<str>,
        id: &Arc<str>,
        edit: Edit,
    ) -> (Edited, Option<FilterChange>) {
        let shard = self.shards.of_mut(filter);
        let base = EntryHash::new(51).text(filter).text(id);
        let hash = |slot: u16| base.u64(u64::from(slot)).finish();
        let mut done = Edited::default();
        let known = shard.filters.get_key_value(filter).map(|(key, _)| key.clone());
        let ids = match (shard.filters.get_mut(filter), edit.add) {
            (Some(ids), _) => ids,
            (None, None) => return (done, None),
            (None, Some(slot)) => {
                shard.digest = shard.digest.wrapping_add(hash(slot));
                let ids = Ids::one(filter, id, slot);
                let wanted = ids.wanted();
                shard.filters.insert(filter.clone(), ids);
                self.routes += 1;
                done = Edited { added: true, ..done };
                done.entry = 1;
                return (done, Some((filter.clone(), wanted)));
            }
        };
        let before = ids.wanted();
        let change = ids.change(filter, id, |slots| {
            done.removed = edit.remove.map(|slot| slot.is_some_and(|slot| slots.remove(slot)));
            done.added = edit.add.is_some_and(|slot| slots.insert(slot));
        });
        done.entry = change;
        if done.added {
            shard.digest = shard.digest.wrapping_add(edit.add.map_or(0, hash));
        }
        for (slot, removed) in edit.remove.iter().zip(done.removed) {
            if removed {
                shard.digest = shard.digest.wrapping_sub(slot.map_or(0, hash));
            }
        }
        self.routes = self.routes.wrapping_add_signed(i64::from(change));
        let wanted = ids.wanted();
        if wanted.is_none() {
            shard.filters.remove(filter);
        }
        (done, known.filter(|_| wanted != before).map(|filter| (filter, wanted)))
    }

    /// How many new routes these additions would create, not counting duplicates.
    pub(crate) fn would_add<'a>(
        &self,
        adds: impl Iterator<Item = (&'a Arc<str>, &'a Arc<str>)>,
    ) -> u64 {
        let unknown = |(filter, id): &(&Arc<str>, &Arc<str>)| {
            let ids = self.shards.of(filter).filters.get(filter);
            !ids.is_some_and(|ids| ids.contains(filter, id))
        };
        adds.filter(unknown).collect::<std::collections::HashSet<_>>().len() as u64
    }

    /// Removes the actor numbers `slots` from all routes, replacing them with `into` if given.
    /// Scans the remote's whole table and returns the number of routes removed.
    pub(crate) fn clear_slots(
        &mut self,
        slots: &[u16],
        into: Option<u16>,
        filter_changes: &mut Vec<FilterChange>,
    ) -> u64 {
        let before = self.routes;
        for number in 0..SHARDS {
            let Some(shard) = self.shards.at(number) else { break };
            let holds = |set: &SlotSet| slots.iter().any(|slot| set.contains(*slot));
            let mut keys = Vec::new();
            for (filter, ids) in shard.filters.iter() {
                let held = ids.iter(filter).filter(|(_, set)| holds(set));
                keys.extend(held.map(|(id, _)| (filter.clone(), id.clone())));
            }
            keys.sort_unstable();
            for (filter, id) in keys {
                for slot in slots {
                    let edit = Edit { add: into, remove: [Some(*slot), None] };
                    let (_, filter_change) = self.edit(&filter, &id, edit);
                    filter_changes.extend(filter_change);
                }
            }
        }
        before - self.routes
    }

    /// Every route with the numbers of the remote actors that announced it, in no particular order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, &SlotSet)> {
        let filters = self.shards.iter().flat_map(|shard| shard.filters.iter());
        filters
            .flat_map(|(filter, ids)| ids.iter(filter).map(move |(id, slots)| (filter, id, slots)))
    }

    /// Restores a route from a snapshot. The route must be new, and all actors that it lists must
    /// be known.
    pub(crate) fn restore(
        &mut self,
        filter: &Arc<str>,
        id: &Arc<str>,
        slots: &[u16],
    ) -> Result<(), &'static str> {
        for slot in slots {
            let holder = self
                .actors
                .values_mut()
                .find(|actor| actor.slot == *slot || actor.stale_slot == Some(*slot))
                .ok_or("a learnt route of an unknown actor")?;
            if holder.slot == *slot {
                holder.routes += 1;
            } else {
                holder.stale_routes += 1;
            }
            let (edited, _) =
                self.edit(filter, id, Edit { add: Some(*slot), remove: [None, None] });
            if !edited.added {
                return Err("learnt route twice");
            }
        }
        Ok(())
    }
}

/// The remote actors, by number, to add to and remove from the set that announces one route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Edit {
    pub(crate) add: Option<u16>,
    pub(crate) remove: [Option<u16>; 2],
}

/// Which actors an `Edit` actually added and removed, and whether it created or removed the route.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Edited {
    pub(crate) added: bool,
    pub(crate) removed: [bool; 2],
    /// +1 if the route was created, -1 if it was removed, otherwise 0.
    pub(crate) entry: i8,
}
