//! The records that say which cluster the copies come from, which ones they came from before, and how
//! far a source has shared its own logins.

use super::Access;
use super::command::AccessCommand;
use crate::region::logins::{LoginSource, SourceLink};
use crate::types::{AccessKind, Revision, SecretText};

const SOURCE: &str = "region/source";
/// The source of copies that no link updates: the link has ended, or a restore has not created it yet.
/// Other clusters are still refused, but the copies can be changed.
const DORMANT: &str = "region/dormant";
/// The last cluster that was refused as the source, while its link tries to copy from it.
const REFUSED: &str = "region/refused";
/// The name prefix of the sources that were replaced.
const FORMER: &str = "region/former/";
/// The name prefix of a source's checkpoints, one for each region. Only their revision matters.
const CHECKPOINT: &str = "region/checkpoint/";
/// The name prefix of the Raft indexes up to which each region has confirmed all logins. A former source
/// keeps them until it has handed its logins over.
const SHARED: &str = "region/shared/";

impl LoginSource {
    /// The source of the copies. Without one, copies count as local records, and can be changed.
    #[must_use]
    pub fn find(access: &Access) -> Option<Self> {
        Self::read(access, SOURCE)
    }

    /// The source of copies that were restored or have lost their link, until it is heard again.
    #[must_use]
    pub fn dormant(access: &Access) -> Option<Self> {
        Self::read(access, DORMANT)
    }

    /// The cluster that stays refused as the source until an operator accepts it.
    #[must_use]
    pub fn refused(access: &Access) -> Option<Self> {
        Self::read(access, REFUSED)
    }

    /// The source against which the next one is checked.
    #[must_use]
    pub fn pinned(access: &Access) -> Option<Self> {
        Self::find(access).or_else(|| Self::dormant(access))
    }

    /// The source of the copies, or else the dormant one. Its revision is 0 until the first copy is
    /// complete.
    #[must_use]
    pub fn for_backup(access: &Access) -> Option<Self> {
        Self::dormant(access).or_else(|| {
            let source = Self::find(access)?;
            Some(if source.compared_ms > 0 { source } else { Self { revision: 0, ..source } })
        })
    }

    /// The last state of `region` that was copied before it ceased to be the source.
    #[must_use]
    pub fn former(access: &Access, region: &str) -> Option<Self> {
        Self::read(access, &[FORMER, region].concat())
    }

    /// All [former](Self::former) sources.
    pub fn all_former(access: &Access) -> impl Iterator<Item = Self> {
        let regions = access.below(AccessKind::User, FORMER, "");
        regions.filter_map(|(region, _)| Self::former(access, region))
    }

    /// The IDs of all clusters of whose logins this one has had a complete copy.
    #[must_use]
    pub fn origins(access: &Access) -> Vec<u128> {
        let all = Self::all_former(access).chain(Self::complete(access));
        all.map(|it| it.cluster_id).collect()
    }

    /// Whether this source takes the pinned one's place without an operator's consent. It does if its
    /// [`origins`](Self::origins) include that source, or this cluster (`own_id`) as its present source.
    #[must_use]
    pub fn is_successor(&self, access: &Access, own_id: u128, origins: &[u128]) -> bool {
        Self::pinned(access).filter(|known| !known.admits(self)).is_some_and(|known| {
            known.region != self.region && origins.contains(&known.cluster_id)
                || origins.contains(&own_id) && access.shared(&self.region).is_some()
        })
    }

    /// The commands that bring these records in line with the links. `link_of` returns `None` while it
    /// does not know a link's latest settings.
    ///
    /// The pin outlives its link. An operator ends it only by removing `logins_from` from a link whose
    /// remote has been refused, which accepts that one cluster.
    pub fn follow_links(
        access: &Access,
        link_of: impl Fn(&str) -> Option<SourceLink>,
    ) -> Vec<AccessCommand> {
        match Self::refused(access).map(|it| (link_of(&it.region), it)) {
            Some((Some(SourceLink::Unset), refused)) => {
                Self::forget(access).chain([refused.put(DORMANT)]).collect()
            }
            Some((Some(SourceLink::Ended), _)) => {
                [vec![delete(REFUSED)], Self::follow_own_link(access, link_of)].concat()
            }
            _ => Self::follow_own_link(access, link_of),
        }
    }

    /// Makes the pinned source active while its link copies, and otherwise dormant and a former one.
    fn follow_own_link(
        access: &Access,
        link_of: impl Fn(&str) -> Option<SourceLink>,
    ) -> Vec<AccessCommand> {
        let Some(source) = Self::for_backup(access) else { return Vec::new() };
        match (link_of(&source.region), Self::find(access).is_some()) {
            (None, _) | (Some(SourceLink::Copying), true) => Vec::new(),
            (Some(SourceLink::Copying), false) => vec![source.activate()],
            // Without copies there is nothing to protect, unless a restore is still bringing them.
            (_, true) if access.copies() == 0 && Self::dormant(access).is_none() => {
                Self::forget(access).collect()
            }
            (_, true) => Self::forget(access).chain([source.put(DORMANT)]).collect(),
            (_, false) => {
                let is_new = |it: &Self| Self::former(access, &it.region).as_ref() != Some(it);
                Vec::from_iter(Self::complete(access).filter(is_new).map(|it| it.remember()))
            }
        }
    }

    /// The commands after which any other cluster is refused. There are none if
    /// a source is known, unless that is another cluster, and has brought no copies.
    #[must_use]
    pub fn restore(&self, access: &Access) -> Vec<AccessCommand> {
        match Self::find(access) {
            Some(known) if known.cluster_id == self.cluster_id || access.copies() > 0 => Vec::new(),
            Some(_) => vec![delete(SOURCE), self.put(DORMANT)],
            None => vec![self.put(DORMANT)],
        }
    }

    /// The command that makes the copies of this dormant source read-only, unless a source is known.
    #[must_use]
    pub fn activate(&self) -> AccessCommand {
        put(SOURCE, self.text(), Some(0))
    }

    /// The commands after which any source is accepted. The present one becomes a former source, unless
    /// its first copy is incomplete.
    pub fn forget(access: &Access) -> impl Iterator<Item = AccessCommand> + use<> {
        let former = Self::complete(access).map(|it| it.remember());
        former.into_iter().chain([SOURCE, DORMANT, REFUSED].map(delete))
    }

    /// The source, if its first copy is complete.
    fn complete(access: &Access) -> Option<Self> {
        Self::for_backup(access).filter(|it| it.revision > 0)
    }

    /// The command that makes this a former source.
    #[must_use]
    pub fn remember(&self) -> AccessCommand {
        self.put(&[FORMER, &self.region].concat())
    }

    fn read(access: &Access, name: &str) -> Option<Self> {
        let text = access.get(AccessKind::User, name)?.record.reveal();
        let [cluster_id, revision, compared_ms, region] = *Vec::from_iter(text.splitn(4, ' '))
        else {
            return None;
        };
        Some(Self {
            region: region.into(),
            cluster_id: cluster_id.parse().ok()?,
            revision: revision.parse().ok()?,
            compared_ms: compared_ms.parse().ok()?,
        })
    }

    fn text(&self) -> String {
        let Self { region, cluster_id, revision, compared_ms } = self;
        format!("{cluster_id} {revision} {compared_ms} {region}")
    }

    fn put(&self, name: &str) -> AccessCommand {
        put(name, self.text(), None)
    }
}

impl AccessCommand {
    /// The command that replaces the [checkpoint](Access::checkpoint) `last` with one at its own index.
    #[must_use]
    pub fn next_checkpoint(region: &str, last: Revision) -> Self {
        put(&[CHECKPOINT, region].concat(), String::new(), Some(last))
    }

    /// The command that sets [`Access::shared`].
    #[must_use]
    pub fn set_shared(region: &str, revision: Revision) -> Self {
        put(&[SHARED, region].concat(), revision.to_string(), None)
    }
}

/// The expected revision 0 stands for a missing record.
fn put(name: &str, text: String, expected: Option<Revision>) -> AccessCommand {
    let (kind, name, record) = (AccessKind::User, name.into(), SecretText::new(text));
    let (create_only, expected) = (expected == Some(0), expected.filter(|it| *it > 0));
    AccessCommand::Put { kind, name, record, create_only, expected }
}

fn delete(name: &str) -> AccessCommand {
    AccessCommand::Delete { kind: AccessKind::User, name: name.into(), expected: None }
}

impl Access {
    /// The Raft index at which this cluster has last prepared to send logins to `region`, or 0. Unlike
    /// the index itself, it does not advance while that region is away or refuses this source.
    #[must_use]
    pub fn checkpoint(&self, region: &str) -> Revision {
        self.get(AccessKind::User, &[CHECKPOINT, region].concat()).map_or(0, |it| it.revision)
    }

    /// The Raft index up to which `region` has all logins of this cluster; `None` if it is no source
    /// of that region.
    #[must_use]
    pub fn shared(&self, region: &str) -> Option<Revision> {
        self.get(AccessKind::User, &[SHARED, region].concat())?.record.reveal().parse().ok()
    }

    /// The commands that end a hand-over. There are none unless this cluster has been a source since
    /// its last one.
    #[must_use]
    pub fn end_sharing(&self) -> Vec<AccessCommand> {
        let regions = self.below(AccessKind::User, SHARED, "");
        regions.map(|(region, _)| delete(&[SHARED, region].concat())).collect()
    }

    /// Makes `source` the source of the copies, or returns the known one that does not admit it.
    pub(super) fn pin(&mut self, index: u64, source: &LoginSource) -> Result<(), LoginSource> {
        let known = LoginSource::pinned(self);
        // An earlier checkpoint alone is not recorded, because a deposed leader may send one.
        let is_refused = source.is_rewound()
            || known
                .as_ref()
                .is_some_and(|it| it.cluster_id != source.cluster_id || it.is_rewound());
        let mut commands = Vec::new();
        if is_refused {
            commands
                .push(LoginSource { revision: 0, compared_ms: 0, ..source.clone() }.put(REFUSED));
        } else if LoginSource::refused(self).is_some_and(|it| it.region == source.region) {
            commands.push(delete(REFUSED));
        }
        let result = match known {
            Some(known) if !known.admits(source) => Err(known),
            known => {
                let compared_ms = known.map_or(0, |it| it.compared_ms).max(source.compared_ms);
                let pin = LoginSource { compared_ms, ..source.clone() };
                commands.extend([delete(DORMANT), pin.put(SOURCE)]);
                Ok(())
            }
        };
        for command in commands {
            self.apply(index, &command);
        }
        result
    }
}
