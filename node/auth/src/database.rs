//! This node's index of the rules per user and client (decision 45). A check costs two hash lookups
//! and the client's own rules, however many other clients have rules.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use spanmq_access::{Action, Decision, Inquiry, RuleOwner, RuleSet, Subject};
use spanmq_state::{Access, AccessKind, AccessRecord, CowMap};

/// A stored rule set. It is compiled at its first use, so sets of absent clients cost little.
struct Entry {
    stored: AccessRecord,
    compiled: OnceLock<RuleSet>,
}

impl Entry {
    fn rules(&self, owner: RuleOwner<'_>) -> &RuleSet {
        self.compiled.get_or_init(|| {
            spanmq_api::rule_sets::compile(owner, self.stored.record.reveal()).unwrap_or_else(
                || {
                    tracing::error!(
                        ?owner,
                        "a rule set cannot be read here, and denies everything"
                    );
                    RuleSet::deny_all(owner)
                },
            )
        })
    }
}

/// The rule sets by owner. A clone shares all parts that do not change.
#[derive(Clone, Default)]
pub(crate) struct Database {
    clients: CowMap<Arc<Entry>>,
    users: CowMap<Arc<Entry>>,
    all: Option<Arc<Entry>>,
    /// The number of sets that were copied from another region.
    copies: usize,
}

/// The owners whose rule sets have changed.
#[derive(Default)]
pub(crate) struct Affected {
    clients: HashSet<String>,
    users: HashSet<String>,
    all: bool,
}

impl Affected {
    pub(crate) fn add(&mut self, owner: RuleOwner<'_>) {
        match owner {
            RuleOwner::Client(id) => drop(self.clients.insert(id.to_owned())),
            RuleOwner::User(name) => drop(self.users.insert(name.to_owned())),
            RuleOwner::All => self.all = true,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.all && self.clients.is_empty() && self.users.is_empty()
    }

    pub(crate) fn contains(&self, client_id: &str, username: Option<&str>) -> bool {
        self.all
            || self.clients.contains(client_id)
            || username.is_some_and(|it| self.users.contains(it))
    }
}

impl Database {
    pub(crate) fn len(&self) -> usize {
        self.clients.len() + self.users.len() + usize::from(self.all.is_some())
    }

    pub(crate) fn has_copies(&self) -> bool {
        self.copies > 0
    }

    fn get(&self, owner: RuleOwner<'_>) -> Option<&Arc<Entry>> {
        match owner {
            RuleOwner::Client(id) => self.clients.get(id),
            RuleOwner::User(name) => self.users.get(name),
            RuleOwner::All => self.all.as_ref(),
        }
    }

    /// Adds, replaces or removes a set. Returns whether that changed anything.
    pub(crate) fn set(&mut self, owner: RuleOwner<'_>, stored: Option<AccessRecord>) -> bool {
        if self.get(owner).map(|entry| &entry.stored.record) == stored.as_ref().map(|it| &it.record)
        {
            return false;
        }
        self.copies -= usize::from(self.get(owner).is_some_and(|entry| entry.stored.is_copy()));
        self.copies += usize::from(stored.as_ref().is_some_and(AccessRecord::is_copy));
        let entry = stored.map(|stored| Arc::new(Entry { stored, compiled: OnceLock::new() }));
        match (owner, entry) {
            (RuleOwner::Client(id), Some(entry)) => self.clients.insert(id.into(), entry),
            (RuleOwner::Client(id), None) => drop(self.clients.remove(id)),
            (RuleOwner::User(name), Some(entry)) => self.users.insert(name.into(), entry),
            (RuleOwner::User(name), None) => drop(self.users.remove(name)),
            (RuleOwner::All, entry) => self.all = entry,
        }
        true
    }

    /// The names of all records in which this index and `stored` may differ.
    pub(crate) fn names_with(&self, stored: &Access) -> Vec<Arc<str>> {
        let clients = self.clients.iter().map(|(id, _)| RuleOwner::Client(id));
        let users = self.users.iter().map(|(name, _)| RuleOwner::User(name));
        let known = clients.chain(users).chain([RuleOwner::All]).map(|it| it.to_string().into());
        let stored = stored.iter().filter(|((kind, _), _)| *kind == AccessKind::Acl);
        known.chain(stored.map(|((_, name), _)| name.clone())).collect()
    }

    /// The sets that apply to a client, in the order in which they are checked.
    fn sets_of<'a, 'b>(
        &'a self,
        client: &Subject<'b>,
    ) -> impl Iterator<Item = (RuleOwner<'b>, &'a Arc<Entry>)> + use<'a, 'b> {
        [
            Some(RuleOwner::Client(client.client_id)),
            client.username.map(RuleOwner::User),
            Some(RuleOwner::All),
        ]
        .into_iter()
        .filter_map(|owner| Some((owner?, self.get(owner?)?)))
    }

    /// The decision of the first matching rule. `topic` is a valid name or plain filter.
    pub(crate) fn check(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
        skips_copies: bool,
    ) -> Option<Decision<&str>> {
        if client.is_superuser {
            return None;
        }
        self.sets(client, skips_copies).find_map(|set| set.check(client, action, topic))
    }

    /// The compiled sets of a client, in the order in which they are checked.
    pub(crate) fn sets<'a, 'b>(
        &'a self,
        client: &Subject<'b>,
        skips_copies: bool,
    ) -> impl Iterator<Item = &'a RuleSet> + use<'a, 'b> {
        self.sets_of(client)
            .filter(move |(_, entry)| !(skips_copies && entry.stored.is_copy()))
            .map(|(owner, entry)| entry.rules(owner))
    }

    /// Adds the client's sets to an inquiry. If its username is unknown, any user's set may apply.
    pub(crate) fn inquire(&self, inquiry: &mut Inquiry<'_>, skips_copies: bool) {
        let add = |inquiry: &mut Inquiry<'_>, owner: RuleOwner<'_>| {
            if let Some(entry) = self.get(owner).filter(|it| !(skips_copies && it.stored.is_copy()))
            {
                inquiry.add_set(entry.rules(owner));
            }
        };
        let client = inquiry.client();
        add(inquiry, RuleOwner::Client(client.client_id));
        match client.username {
            Some(name) => add(inquiry, RuleOwner::User(name)),
            None if !self.users.is_empty() => inquiry.add_unknown(),
            None => {}
        }
        add(inquiry, RuleOwner::All);
    }

    /// Whether one of the client's rules depends on the listener or certificate of its connection.
    pub(crate) fn needs_connection(&self, client: &Subject<'_>) -> bool {
        self.sets_of(client).any(|(owner, entry)| entry.rules(owner).needs_connection())
    }

    /// The revisions of the client's sets.
    pub(crate) fn revisions<'a>(
        &'a self,
        client: &Subject<'a>,
    ) -> impl Iterator<Item = u64> + use<'a> {
        self.sets_of(client).map(|(_, entry)| entry.stored.revision)
    }
}

#[cfg(test)]
mod tests {
    use spanmq_state::SecretText;

    use super::*;

    const ALLOW: &str = r#"{"v":1,"rules":[{"permission":"allow","action":"all","topic":"t"}]}"#;
    const OWNERS: [RuleOwner<'_>; 3] =
        [RuleOwner::Client("c"), RuleOwner::User("ann"), RuleOwner::All];

    fn record(text: &str) -> Option<AccessRecord> {
        Some(AccessRecord { record: SecretText::new(text), revision: 1 })
    }

    fn check(database: &Database) -> Option<Decision<&str>> {
        let ann = Subject {
            client_id: "c",
            username: Some("ann"),
            peer_ip: [10, 0, 0, 7].into(),
            cert_common_name: None,
            client_attrs: None,
            listener: "tcp:default",
            zone: "default",
            is_superuser: false,
        };
        database.check(&ann, Action::Subscribe { qos: 0 }, "t", false)
    }

    #[test]
    fn client_id_decides_before_username_and_all() {
        let mut database = Database::default();
        assert!(OWNERS.iter().all(|owner| database.set(*owner, record(ALLOW))));
        assert_eq!(database.names_with(&Access::default()), OWNERS.map(|it| it.to_string().into()));
        for owner in OWNERS {
            assert_eq!(
                check(&database).unwrap().cause.to_string(),
                format!("the rule at {owner}:1")
            );
            assert!(!database.set(owner, record(ALLOW)) && database.set(owner, None));
        }
        assert_eq!(check(&database), None);
    }

    #[test]
    fn check_compiles_only_the_sets_of_its_client() {
        let mut database = Database::default();
        for name in (0..1_000).map(|number| number.to_string()).chain(["ann".into()]) {
            database.set(RuleOwner::User(&name), record(ALLOW));
        }
        assert!(check(&database).unwrap().is_allowed());
        assert_eq!(database.users.iter().filter_map(|(_, it)| it.compiled.get()).count(), 1);
    }

    #[test]
    fn unreadable_set_denies_everything() {
        let mut database = Database::default();
        database.set(RuleOwner::User("ann"), record("{}"));
        database.set(RuleOwner::All, record(ALLOW));
        assert!(!check(&database).unwrap().is_allowed());
    }
}
