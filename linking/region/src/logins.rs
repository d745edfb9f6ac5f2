//! Which logins cross, and how the source finds those that differ. The comparison is that of retained
//! sync, with record names for topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::ids::belongs_to_link;
use spanmq_link_protocol::retained::digest::{Content, Entry, Query, Remembered, Search, Version};
use spanmq_state::region::logins::{LoginChange, table_of};
use spanmq_state::{Access, AccessKind, Command, Revision, markers};

/// The interval between two comparisons.
pub const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// Copies count as stale after two missed comparisons.
pub const STALE_AFTER: Duration = Duration::from_secs(150);
/// The limits of a query and of its answer, in bytes.
pub const QUERY_LIMITS: (usize, usize) = (32 << 10, 128 << 10);

const OF_USERS: [&str; 3] = ["mqtt/", "built_in_database/users/", "ban/username/"];
const OF_CLIENTS: [&str; 2] = ["built_in_database/clients/", "ban/clientid/"];

/// Keeps the logins of a cluster's links out of the copy, on both sides. Otherwise a source would hand
/// out the credentials of its links, and could replace or lock out those of the other cluster.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    link_users: BTreeSet<String>,
    /// Those with which a remote logs in here.
    inbound_users: BTreeSet<String>,
}

impl Filter {
    pub fn new<'a>(links: impl IntoIterator<Item = &'a LinkConfig>) -> Self {
        let mut filter = Self::default();
        for link in links {
            let own = link.username.as_ref().filter(|_| link.is_cluster_link());
            filter.link_users.extend(link.inbound.username.iter().chain(own).cloned());
            filter.inbound_users.extend(link.inbound.username.clone());
        }
        filter
    }

    /// The commands that make local users of the copies with which remotes log in. They must precede
    /// the source's changes, which would delete those copies and lock the links out.
    pub fn adopt(&self, access: &Access) -> impl Iterator<Item = Command> {
        self.inbound_users
            .iter()
            .filter_map(move |user| access.adopt_user(user))
            .map(Command::Access)
    }

    /// Whether the access record with this name is copied.
    #[must_use]
    pub fn allows(&self, name: &str) -> bool {
        let after = |prefixes: &[&str]| prefixes.iter().find_map(|it| name.strip_prefix(it));
        let is_link_user = |user: &str| self.link_users.contains(user) || belongs_to_link(user);
        table_of(name).is_some()
            && !after(&OF_USERS).is_some_and(is_link_user)
            && !after(&OF_CLIENTS).is_some_and(belongs_to_link)
    }

    /// The source's record of this name, or its deletion.
    #[must_use]
    pub fn change(&self, access: &Access, name: &Arc<str>) -> LoginChange {
        let record = access.login(name).filter(|_| self.allows(name));
        LoginChange { name: name.clone(), record: record.map(|it| it.original()) }
    }

    /// Like [`Self::change`], but a user that was deleted after the Raft index `shared` and added again
    /// is deleted first. Otherwise the other region would see only a new password, which ends no
    /// connection.
    pub fn changes(
        &self,
        access: &Access,
        name: &Arc<str>,
        shared: Revision,
    ) -> impl Iterator<Item = LoginChange> + use<> {
        let change = self.change(access, name);
        let is_replaced = change.record.is_some()
            && name.starts_with("mqtt/")
            && markers::deleted_at(access, AccessKind::User, name) > Some(shared);
        let deletion = is_replaced.then(|| LoginChange { name: name.clone(), record: None });
        deletion.into_iter().chain([change])
    }

    /// Turns the changes that this cluster does not allow into deletions, which affect only copies.
    pub fn restrict(&self, changes: &mut [LoginChange]) {
        changes.iter_mut().filter(|it| !self.allows(&it.name)).for_each(|it| it.record = None);
    }

    /// The commands of [`Access::hand_over`] for all logins. It reads them all.
    pub fn hand_over(&self, access: &Access, shared: Revision) -> impl Iterator<Item = Command> {
        let local = access.logins().filter(|(name, it)| !it.is_copy() && self.allows(name));
        local.flat_map(move |(name, _)| access.hand_over(name, shared)).map(Command::Access)
    }

    /// Begins a comparison at the source. It reads all logins.
    #[must_use]
    pub fn search(&self, access: &Access, salt: u64) -> Search {
        let ours = access.logins().map(|(name, record)| (name.clone(), record.checksum()));
        Search::new(
            salt,
            entries(ours.filter(|(name, _)| self.allows(name))),
            &Remembered::default(),
        )
    }

    /// Answers the source's query about the copies. It reads all logins.
    #[must_use]
    pub fn answer(&self, access: &Access, query: &str) -> Option<Vec<u8>> {
        // A copy that a link has since made its login must differ, so that `restrict` deletes it.
        let checksums = access.copied_checksums().map(|(name, checksum)| {
            let checksum = if self.allows(&name) { checksum } else { !checksum };
            (name, checksum)
        });
        Some(Query::parse(query)?.answer(entries(checksums)))
    }
}

fn entries(checksums: impl Iterator<Item = (Arc<str>, u32)>) -> Vec<Entry> {
    let version = |checksum| Version { content: Content::Checksum(checksum), written_ms: 0 };
    checksums.map(|(name, checksum)| (name, version(checksum))).collect()
}

/// The names that differ, the most urgent last: a user must not appear before its rules and bans.
#[must_use]
pub fn differences(search: Search) -> Vec<Arc<str>> {
    let mut names = Vec::from_iter(search.into_differences().map(|(name, _)| name));
    names.sort_unstable_by(|a, b| (!a.starts_with("mqtt/"), a).cmp(&(!b.starts_with("mqtt/"), b)));
    names
}

/// Whether the change of this record locks a client out: a ban is set, or a user is deleted.
#[must_use]
pub fn is_revocation(access: &Access, name: &str) -> bool {
    match access.login(name) {
        Some(_) => name.starts_with("ban/"),
        None => name.starts_with("mqtt/"),
    }
}

/// The size of a change in a note.
#[must_use]
pub fn bytes_of(access: &Access, name: &str) -> usize {
    name.len() + access.login(name).map_or(0, |it| it.record.reveal().len()) + 8
}

#[cfg(test)]
mod tests {
    use spanmq_link_protocol::config::{ParseContext, parse_stored};
    use spanmq_state::command::{AccessCommand, Batch, RegionCommand};
    use spanmq_state::region::logins::LoginSource;
    use spanmq_state::{Changes, SecretText, State};

    use super::*;

    fn apply(state: &mut State, commands: Vec<Command>) {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

    fn put(name: &str, text: &str) -> Command {
        let (kind, record) = (table_of(name).unwrap(), SecretText::new(text));
        let (name, create_only, expected) = (name.into(), false, None);
        Command::Access(AccessCommand::Put { kind, name, record, create_only, expected })
    }

    /// Compares and repairs. Returns the names that differed, and the bytes that found them.
    fn sync(source: &State, copy: &mut State) -> (Vec<Arc<str>>, usize) {
        sync_with(source, copy, &Filter::default())
    }

    fn sync_with(source: &State, copy: &mut State, of_copy: &Filter) -> (Vec<Arc<str>>, usize) {
        let (filter, mut bytes) = (Filter::default(), 0);
        let adoptions = of_copy.adopt(copy.access()).collect();
        apply(copy, adoptions);
        let mut search = filter.search(source.access(), 7);
        while let Some(query) = search.query(QUERY_LIMITS) {
            let answer = of_copy.answer(copy.access(), &query).unwrap();
            bytes += query.len() + answer.len();
            search.answered(&answer).unwrap();
        }
        let names = differences(search);
        let mut changes = Vec::from_iter(names.iter().map(|it| filter.change(source.access(), it)));
        of_copy.restrict(&mut changes);
        let source =
            LoginSource { region: "us".into(), cluster_id: 1, revision: 1, compared_ms: 1 };
        apply(copy, vec![Command::Region(RegionCommand::Copy { source, changes })]);
        (names, bytes)
    }

    #[test]
    fn comparison_of_100_000_unchanged_users_costs_less_than_a_kilobyte() {
        let (mut source, mut copy) = (State::default(), State::default());
        let users = (0..100_000).map(|it| put(&format!("mqtt/truck-{it}"), r#"{"v":"1"}"#));
        apply(&mut source, users.collect());
        assert_eq!(sync(&source, &mut copy).0.len(), 100_000);
        let (names, bytes) = sync(&source, &mut copy);
        assert!(names.is_empty() && bytes < 1_000, "{bytes}");
    }

    #[test]
    fn user_that_was_added_again_is_deleted_first_until_that_is_shared() {
        let (mut source, name) = (State::default(), Arc::from("mqtt/ann"));
        apply(&mut source, spanmq_state::deleted_users::delete("ann"));
        apply(&mut source, vec![put("mqtt/ann", r#"{"v":1}"#)]);
        let has_records = |shared| {
            let changes = Filter::default().changes(source.access(), &name, shared);
            Vec::from_iter(changes.map(|it| it.record.is_some()))
        };
        assert_eq!(has_records(0), [false, true]);
        assert_eq!(has_records(source.applied()), [true]);
    }

    #[test]
    fn local_record_is_no_difference_until_it_is_deleted() {
        let (mut source, mut copy) = (State::default(), State::default());
        apply(&mut source, vec![put("mqtt/ann", r#"{"v":1}"#), put("rules", r#"{"v":1}"#)]);
        apply(&mut copy, vec![put("mqtt/ann", r#"{"v":2}"#), put("mqtt/bob", r#"{"v":2}"#)]);
        assert_eq!(sync(&source, &mut copy).0, ["mqtt/ann".into(), "rules".into()]);
        assert_eq!((sync(&source, &mut copy).0.len(), copy.access().conflicts().1), (0, 1));
        apply(&mut copy, spanmq_state::deleted_users::delete("ann"));
        assert_eq!(sync(&source, &mut copy).0, ["mqtt/ann".into()]);
        assert!(copy.access().login("mqtt/ann").unwrap().is_copy());
        assert!(copy.access().login("mqtt/bob").is_some() && copy.access().conflicts().1 == 0);
    }

    #[test]
    fn former_source_keeps_only_the_logins_of_its_links_and_those_that_it_has_not_shared() {
        let (mut former, mut successor) = (State::default(), State::default());
        let shared = ["mqtt/changed", "mqtt/deleted", "mqtt/from-eu"];
        apply(&mut former, shared.map(|it| put(it, r#"{"v":1}"#)).into());
        let revision = former.applied();
        apply(&mut former, vec![put("mqtt/later", r#"{"v":1}"#)]);
        apply(&mut successor, vec![put("mqtt/changed", r#"{"v":2}"#)]);
        let filter = Filter { link_users: ["from-eu".to_owned()].into(), ..Filter::default() };
        sync_with(&successor, &mut former, &filter);
        let commands = filter.hand_over(former.access(), revision).collect();
        apply(&mut former, commands);
        assert_eq!(filter.hand_over(former.access(), revision).count(), 0);
        sync_with(&successor, &mut former, &filter);
        let left = former.access().logins().map(|(name, it)| (&**name, it.record.reveal()));
        let expected = [
            ("mqtt/changed", r#"{"copy":true,"v":2}"#),
            ("mqtt/from-eu", r#"{"v":1}"#),
            ("mqtt/later", r#"{"v":1}"#),
        ];
        assert_eq!(Vec::from_iter(left), expected);
        assert_eq!(Vec::from_iter(former.access().conflicts().0), ["mqtt/later"]);
    }

    #[test]
    fn unshared_login_is_a_conflict_until_it_is_deleted_or_saved_again() {
        let (mut former, mut successor) = (State::default(), State::default());
        apply(&mut former, ["mqtt/deleted", "mqtt/kept"].map(|it| put(it, r#"{"v":1}"#)).into());
        apply(&mut successor, vec![put("mqtt/deleted", r#"{"v":2}"#)]);
        let commands = Filter::default().hand_over(former.access(), 0).collect();
        apply(&mut former, commands);
        for _ in 0..2 {
            assert_eq!(sync(&successor, &mut former).0, ["mqtt/deleted".into()]);
            assert_eq!(
                (sync(&successor, &mut former).0.len(), former.access().conflicts().1),
                (0, 2)
            );
            apply(&mut successor, spanmq_state::deleted_users::delete("deleted"));
        }
        apply(&mut former, spanmq_state::deleted_users::delete("deleted"));
        apply(&mut former, vec![put("mqtt/kept", r#"{"v":1}"#)]);
        sync(&successor, &mut former);
        assert_eq!((former.access().logins().count(), former.access().conflicts().1), (1, 0));
    }

    #[test]
    fn copy_becomes_local_if_a_remote_logs_in_with_it_and_is_deleted_if_this_cluster_does() {
        let (mut source, mut copy) = (State::default(), State::default());
        apply(&mut source, ["mqtt/from-us", "mqtt/to-us"].map(|it| put(it, r#"{"v":1}"#)).into());
        sync(&source, &mut copy);
        let link = serde_json::json!({
            "name": "us", "server": "localhost:1883", "topics": ["#"],
            "username": "to-us", "inbound": { "username": "from-us" },
        });
        let link = parse_stored(&link, ParseContext { local_cluster: "eu" }).unwrap();
        sync_with(&source, &mut copy, &Filter::new([&link]));
        let left = copy.access().logins().map(|(name, it)| (&**name, it.record.reveal()));
        assert_eq!(Vec::from_iter(left), [("mqtt/from-us", r#"{"v":1}"#)]);
    }

    #[test]
    fn logins_of_links_and_other_secrets_are_not_copied() {
        let link = serde_json::json!({
            "name": "eu", "server": "localhost:1883", "topics": ["#"],
            "username": "to-eu", "inbound": { "username": "from-eu" },
        });
        let filter =
            Filter::new([&parse_stored(&link, ParseContext { local_cluster: "us" }).unwrap()]);
        for name in ["mqtt/ann", "rules", "ban/username/ann", "built_in_database/clients/truck"] {
            assert!(filter.allows(name), "{name}");
        }
        for name in [
            "mqtt/to-eu",
            "mqtt/from-eu",
            "mqtt/spanmq-link:eu",
            "built_in_database/users/from-eu",
            "ban/username/from-eu",
            "ban/clientid/eu:routesync:2bd61c44",
            "dashboard/admin",
            "cluster/secret",
            "region/source",
        ] {
            assert!(!filter.allows(name), "{name}");
        }
    }
}
