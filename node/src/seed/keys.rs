//! Syncs the API keys of `api_key.bootstrap_file`. A key is valid as long as the file of at least
//! one member lists it.
//!
//! Each node stores a *note* in the replicated state with the keys that its file listed when it
//! started. The note is a record in the user table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use spanmq_access::{ApiKey, ApiKeyLine, COMMENT};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Command, SecretText, State, markers};

/// Prefix of the record that lists the keys in a node's file. The node name follows it.
const NOTE: &str = "key_file/";

/// The API keys that one node's file listed.
#[derive(Serialize, Deserialize)]
#[serde(tag = "v")]
enum FileKeys {
    #[serde(rename = "1")]
    V1 { keys: BTreeSet<String> },
}

/// The changes that bring the stored API keys in line with the members' files.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    pub(super) commands: Vec<Command>,
    /// Keys that are revoked.
    pub(super) removed: Vec<String>,
    /// Keys that were removed from this node's file but stay valid, each with the node whose file
    /// still lists it.
    pub(super) elsewhere: Vec<(String, String)>,
}

/// Returns the commands that bring the stored API keys in line with the key file of `node`. Once
/// they are applied, another call returns none, unless another node has changed the keys.
pub(super) fn plan(
    state: &State,
    node: &str,
    lines: &[ApiKeyLine],
    mut salts: impl FnMut() -> [u8; 16],
) -> Plan {
    let mut plan = Plan::default();
    for line in lines {
        let stored = state.access().get(AccessKind::ApiKey, &line.key);
        let stored = stored.and_then(|stored| ApiKey::from_record(stored.record.reveal()).ok());
        if !stored.as_ref().is_some_and(|stored| line.is(stored)) {
            if stored.is_some() {
                plan.commands.extend(markers::delete(AccessKind::ApiKey, &line.key));
            }
            let record = line.hashed(salts()).to_record();
            plan.commands.push(put(AccessKind::ApiKey, &line.key, record));
        }
    }
    let keys: BTreeSet<String> = lines.iter().map(|line| line.key.clone()).collect();
    let notes = notes(state);
    let mut members: BTreeSet<&str> =
        state.cluster().members().map(|member| &*member.name).collect();
    members.insert(node);
    let others = || notes.iter().filter(|(name, _)| **name != node && members.contains(*name));
    // Revoke keys that no file lists only if every member has stored its key list, because the file
    // of one that has not may still list them. 0.1.0 stored keys without a list.
    let all_reported = members.iter().all(|name| *name == node || notes.contains_key(name));
    let before = notes.get(node);

    for ((kind, name), record) in state.access().iter() {
        if *kind != AccessKind::ApiKey || keys.contains(&**name) {
            continue;
        }
        let was_ours = before.is_some_and(|before| before.contains(&**name));
        let holder = others().find(|(_, theirs)| theirs.contains(&**name));
        // Tell keys from a file by their record format; keys created over REST do not parse here.
        let of_a_file = ApiKey::from_record(record.record.reveal()).is_ok();
        // Always revoke keys that start with `#`: 0.1.0 stored comment lines as keys.
        let is_comment = of_a_file && name.starts_with(COMMENT);
        if let (Some((holder, _)), false) = (holder, is_comment) {
            if was_ours {
                plan.elsewhere.push((name.to_string(), (*holder).to_owned()));
            }
        } else if is_comment || was_ours || of_a_file && all_reported {
            plan.removed.push(name.to_string());
            plan.commands.extend(markers::delete(AccessKind::ApiKey, name));
        }
    }
    if before != Some(&keys) {
        let note =
            serde_json::to_string(&FileKeys::V1 { keys }).expect("the note has string keys only");
        plan.commands.push(put(AccessKind::User, &format!("{NOTE}{node}"), note));
    }
    let gone = notes.keys().filter(|name| !members.contains(*name));
    plan.commands.extend(gone.map(|name| delete(AccessKind::User, &format!("{NOTE}{name}"))));
    plan
}

/// Returns the stored key list of each node. An unreadable list counts as empty.
fn notes(state: &State) -> BTreeMap<&str, BTreeSet<String>> {
    let notes = state.access().iter().filter_map(|((kind, name), record)| {
        let node = name.strip_prefix(NOTE).filter(|_| *kind == AccessKind::User)?;
        let keys = match serde_json::from_str(record.record.reveal()) {
            Ok(FileKeys::V1 { keys }) => keys,
            Err(_) => BTreeSet::new(),
        };
        Some((node, keys))
    });
    notes.collect()
}

fn put(kind: AccessKind, name: &str, record: String) -> Command {
    Command::Access(AccessCommand::Put {
        kind,
        name: name.into(),
        record: SecretText::new(record),
        create_only: false,
        expected: None,
    })
}

fn delete(kind: AccessKind, name: &str) -> Command {
    Command::Access(AccessCommand::Delete { kind, name: name.into(), expected: None })
}

#[cfg(test)]
mod tests {
    use spanmq_access::parse_api_keys;
    use spanmq_state::command::{ClusterCommand, Member};
    use spanmq_state::{Batch, Changes};

    use super::*;

    /// A simulated cluster whose nodes start one after the other.
    #[derive(Default)]
    struct Cluster(State, u64);

    impl Cluster {
        fn of(members: &[&str]) -> Self {
            let mut cluster = Self::default();
            for (id, name) in (1..).zip(members) {
                let member = Member {
                    id,
                    name: (*name).into(),
                    disk_id: id.into(),
                    incarnation: 1,
                    cluster_addr: "a:1".into(),
                    api_addr: "".into(),
                    mqtt_addrs: vec![],
                    version: "1".into(),
                    features: spanmq_state::command::FEATURES,
                };
                cluster.apply(vec![Command::Cluster(ClusterCommand::PutMember(member))]);
            }
            cluster
        }

        fn apply(&mut self, commands: Vec<Command>) {
            self.1 += 1;
            self.0.apply(self.1, &Batch::new(commands), &mut Changes::default());
        }

        /// Stores keys as 0.1.0 did: without a key list, and with comment lines as keys.
        fn store_unlisted(&mut self, lines: &[(&str, &str)]) {
            for (key, secret) in lines {
                let mut line = parse_api_keys("k:s").unwrap().remove(0);
                (line.key, line.secret) = ((*key).to_owned(), (*secret).into());
                let record = line.hashed([9; 16]).to_record();
                self.apply(vec![put(AccessKind::ApiKey, key, record)]);
            }
        }

        /// Simulates the start of `node` with this key file, and returns the revoked keys.
        fn start(&mut self, node: &str, file: &str) -> Vec<String> {
            let mut removed = Vec::new();
            for _ in 0..3 {
                let plan = self.plan(node, file);
                if plan.commands.is_empty() {
                    return removed;
                }
                removed.extend(plan.removed);
                self.apply(plan.commands);
            }
            panic!("the plan does not converge");
        }

        fn plan(&self, node: &str, file: &str) -> Plan {
            plan(&self.0, node, &parse_api_keys(file).unwrap(), || [1; 16])
        }

        fn keys(&self) -> Vec<&str> {
            let keys = self.0.access().iter().filter(|((kind, _), _)| *kind == AccessKind::ApiKey);
            keys.map(|((_, name), _)| &**name).collect()
        }
    }

    #[test]
    fn api_key_is_revoked_when_its_line_is_removed_from_the_key_file() {
        let mut cluster = Cluster::of(&["n1"]);
        assert!(cluster.start("n1", "ops:a\nme:b").is_empty());
        assert_eq!(cluster.keys(), ["me", "ops"]);
        assert_eq!(cluster.start("n1", "#ops:a\nme:b"), ["ops"]);
        assert_eq!(cluster.start("n1", ""), ["me"]);
        assert!(cluster.keys().is_empty());
    }

    #[test]
    fn stored_keys_that_are_stale_or_commented_out_are_revoked() {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.store_unlisted(&[("#ops", "a"), ("old", "b"), ("me", "c")]);
        assert_eq!(cluster.start("n1", "#ops:a\nme:c"), ["#ops", "old"]);
        assert_eq!(cluster.keys(), ["me"]);
    }

    #[test]
    fn api_key_stays_valid_while_the_key_file_of_any_member_lists_it() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.start("n1", "both:a\none:a");
        cluster.start("n2", "both:a\ntwo:a");
        assert_eq!(cluster.keys(), ["both", "one", "two"]);
        let elsewhere = [("both".to_owned(), "n2".to_owned())];
        assert_eq!(cluster.plan("n1", "one:a").elsewhere, elsewhere);
        assert!(cluster.start("n1", "one:a").is_empty());
        assert_eq!(cluster.start("n2", "two:a"), ["both"]);
    }

    #[test]
    fn api_key_removed_from_the_files_of_two_nodes_concurrently_is_revoked() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.start("n1", "k:a");
        cluster.start("n2", "k:a");
        let both = [cluster.plan("n1", ""), cluster.plan("n2", "")];
        both.into_iter().for_each(|plan| cluster.apply(plan.commands));
        assert_eq!(cluster.start("n2", ""), ["k"]);
    }

    #[test]
    fn unlisted_api_key_stays_until_every_member_has_stored_its_list() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.store_unlisted(&[("two", "a"), ("#old", "b")]);
        assert_eq!(cluster.start("n1", "one:a"), ["#old"]);
        assert_eq!(cluster.keys(), ["one", "two"]);
        cluster.start("n2", "two:a");
        cluster.apply(vec![Command::Cluster(ClusterCommand::RemoveMember { id: 2 })]);
        assert_eq!(cluster.start("n1", "one:a"), ["two"]);
        assert_eq!(notes(&cluster.0).len(), 1);
    }

    #[test]
    fn changing_a_secret_in_the_file_leaves_keys_created_over_rest_intact() {
        let mut cluster = Cluster::of(&["n1"]);
        let named = r#"{"named":"1","name":"n","desc":"","enable":true,"key":"…"}"#.to_owned();
        cluster.apply(vec![put(AccessKind::ApiKey, "#rest", named)]);
        cluster.start("n1", "me:a");
        cluster.start("n1", "me:b");
        assert_eq!(cluster.keys(), ["#rest", "me"]);
        let stored = cluster.0.access().get(AccessKind::ApiKey, "me").unwrap();
        assert!(ApiKey::from_record(stored.record.reveal()).unwrap().secret.verify("b"));
    }
}
