//! Remembers the logins that a cluster had when it was upgraded to a release with stricter checks. They
//! stay lenient until their setting is written (decision 85).
//!
//! Only a node knows its configuration, so each member has a mark for each check among the settings.
//! The upgrade marks all members as *pending*. A member's mark is *kept* while it has such logins, and
//! *ended* otherwise. Any kept mark applies to all nodes, also to those that join later.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, LENIENCY_MARKS, LENIENCY_PENDING as PENDING};
use crate::command::{ClusterCommand, Command};
use crate::types::NodeId;

const KEPT: &str = "\"kept\"";
const ENDED: &str = "\"ended\"";

/// A check of logins that could lock out a running fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// A token must prove its username and its audience.
    Claims,
    /// A login by client ID does not prove a username.
    Usernames,
    /// A certificate that does not supply the username needs a password.
    Certificates,
}

impl Check {
    pub const ALL: [Self; 3] = [Self::Claims, Self::Usernames, Self::Certificates];

    fn prefix(self) -> &'static str {
        LENIENCY_MARKS[self as usize]
    }
}

/// A node's logins that a check concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concerned {
    Absent,
    /// All have the check's setting.
    WithSetting,
    /// At least one lacks it.
    WithoutSetting,
}

fn marks(cluster: &Cluster, check: Check) -> impl Iterator<Item = (NodeId, &str)> {
    cluster.settings_below(check.prefix()).filter_map(move |(key, setting)| {
        Some((key.strip_prefix(check.prefix())?.parse().ok()?, &*setting.value))
    })
}

/// Whether `node` skips the check for logins that lack its setting.
#[must_use]
pub fn applies(cluster: &Cluster, check: Check, node: NodeId) -> bool {
    marks(cluster, check).any(|(id, mark)| mark == KEPT || id == node && mark == PENDING)
}

/// The commands that bring the marks of a check up to date with the configuration of `node`.
#[must_use]
pub fn update(cluster: &Cluster, check: Check, node: NodeId, logins: Concerned) -> Vec<Command> {
    let before = BTreeMap::from_iter(marks(cluster, check));
    let mut after = before.clone();
    // The mark of a removed member waits for a node with such logins, which may be its replacement.
    after.retain(|id, mark| {
        cluster.member(*id).is_some() || *mark == KEPT && logins == Concerned::Absent
    });
    match logins {
        Concerned::WithoutSetting if applies(cluster, check, node) => {
            after.insert(node, KEPT);
        }
        // These logins are newer than the upgrade, so a member that returns with them must be strict too.
        Concerned::WithoutSetting if before.contains_key(&node) => after.clear(),
        _ if before.contains_key(&node) => drop(after.insert(node, ENDED)),
        _ => {}
    }
    if after.values().all(|mark| *mark == ENDED) {
        after.clear();
    }
    let removed = before.keys().filter(|id| !after.contains_key(id)).map(|id| (id, None));
    let changed = after.iter().filter(|&(id, mark)| before.get(id) != Some(mark));
    let put = |(id, mark): (&NodeId, Option<&str>)| {
        let (key, value) = (format!("{}{id}", check.prefix()).into(), mark.map(Into::into));
        Command::Cluster(ClusterCommand::PutSetting { key, value })
    };
    removed.chain(changed.map(|(id, mark)| (id, Some(*mark)))).map(put).collect()
}

#[cfg(test)]
mod tests {
    use Concerned::{Absent, WithSetting, WithoutSetting};

    use super::*;
    use crate::command::{FEATURES, Member};

    fn join(cluster: &mut Cluster, id: NodeId) {
        let member = Member {
            id,
            name: format!("n{id}").into(),
            disk_id: id.into(),
            incarnation: 1,
            cluster_addr: "".into(),
            api_addr: "".into(),
            mqtt_addrs: Vec::new(),
            version: "".into(),
            features: FEATURES,
        };
        cluster.apply(1, &ClusterCommand::PutMember(member));
    }

    /// The members 1 and 2, after they have come from the feature level `from`.
    fn upgraded(from: u32) -> Cluster {
        let mut cluster = Cluster::default();
        join(&mut cluster, 1);
        join(&mut cluster, 2);
        for level in [from, FEATURES] {
            cluster.apply(2, &ClusterCommand::RaiseFeatures { level });
        }
        cluster
    }

    /// Starts or reloads a node, and returns whether it is lenient by default.
    fn run(cluster: &mut Cluster, node: NodeId, logins: Concerned) -> bool {
        for command in update(cluster, Check::Claims, node, logins) {
            let Command::Cluster(command) = command else { panic!("{command:?}") };
            cluster.apply(3, &command);
        }
        assert_eq!(update(cluster, Check::Claims, node, logins), []);
        applies(cluster, Check::Claims, node)
    }

    #[test]
    fn only_an_upgraded_cluster_is_lenient() {
        let lenient = [0, 4, 11].map(|from| run(&mut upgraded(from), 1, WithoutSetting));
        assert_eq!(lenient, [false, true, true]);
    }

    #[test]
    fn each_check_has_its_own_marks() {
        let mut cluster = upgraded(11);
        run(&mut cluster, 1, Absent);
        assert_eq!(Check::ALL.map(|check| applies(&cluster, check, 1)), [false, true, true]);
    }

    #[test]
    fn member_is_lenient_although_one_without_tokens_has_started_first() {
        let mut cluster = upgraded(11);
        run(&mut cluster, 1, Absent);
        assert!(run(&mut cluster, 2, WithoutSetting));
    }

    #[test]
    fn logins_from_after_the_upgrade_are_strict_also_on_a_member_that_was_down() {
        let mut cluster = upgraded(11);
        run(&mut cluster, 1, Absent);
        assert!(!run(&mut cluster, 1, WithoutSetting) && !run(&mut cluster, 2, WithoutSetting));
    }

    #[test]
    fn node_that_joins_during_the_upgrade_follows_the_members() {
        let mut cluster = upgraded(11);
        join(&mut cluster, 3);
        run(&mut cluster, 3, WithoutSetting);
        assert!(run(&mut cluster, 1, WithoutSetting) && run(&mut cluster, 3, WithoutSetting));
    }

    #[test]
    fn leniency_outlasts_the_members_that_were_upgraded() {
        let mut cluster = upgraded(11);
        run(&mut cluster, 1, WithoutSetting);
        cluster.apply(4, &ClusterCommand::RemoveMember { id: 1 });
        run(&mut cluster, 2, Absent);
        join(&mut cluster, 3);
        assert!(run(&mut cluster, 3, WithoutSetting));
        assert_eq!(Vec::from_iter(marks(&cluster, Check::Claims)), [(2, ENDED), (3, KEPT)]);
    }

    #[test]
    fn upgrade_is_forgotten_once_all_members_have_the_setting() {
        let mut cluster = upgraded(11);
        assert!(run(&mut cluster, 1, WithoutSetting) && run(&mut cluster, 2, WithoutSetting));
        run(&mut cluster, 1, WithSetting);
        assert!(run(&mut cluster, 2, WithoutSetting));
        run(&mut cluster, 2, WithSetting);
        assert_eq!(marks(&cluster, Check::Claims).count(), 0);
    }
}
