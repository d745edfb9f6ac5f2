//! API keys of `api_key.bootstrap_file`: a key is valid as long as the file of some member has its line.
//!
//! Each node notes in the replicated state which keys its file had when it started. The note is a record
//! in a table that releases without it pass over.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use spanmq_access::{ApiKey, ApiKeyLine, COMMENT};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Command, SecretText, State};

/// Names of the notes: this and the name of the node.
const NOTE: &str = "key_file/";

/// The keys that the file of one node had.
#[derive(Serialize, Deserialize)]
#[serde(tag = "v")]
enum FileKeys {
    #[serde(rename = "1")]
    V1 { keys: BTreeSet<String> },
}

/// What makes the stored keys those of the files.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    pub(super) commands: Vec<Command>,
    /// Keys that end.
    pub(super) removed: Vec<String>,
    /// Keys that end here but for the file of another node, and that node.
    pub(super) elsewhere: Vec<(String, String)>,
}

/// Compares the file of `node` with what is stored. Nothing is left to do when the plan is carried out
/// and no other node has changed the keys meanwhile.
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
        if !stored.is_some_and(|stored| line.is(&stored)) {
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
    // A member that has told nothing may run a release that does not, with keys of its own.
    let all_told = members.iter().all(|name| *name == node || notes.contains_key(name));
    let before = notes.get(node);

    for ((kind, name), record) in state.access().iter() {
        if *kind != AccessKind::ApiKey || keys.contains(&**name) {
            continue;
        }
        let was_ours = before.is_some_and(|before| before.contains(&**name));
        let holder = others().find(|(_, theirs)| theirs.contains(&**name));
        // What REST makes has a record of another form.
        let of_a_file = ApiKey::from_record(record.record.reveal()).is_ok();
        // No file can mean these any more.
        let is_comment = of_a_file && name.starts_with(COMMENT);
        if let (Some((holder, _)), false) = (holder, is_comment) {
            if was_ours {
                plan.elsewhere.push((name.to_string(), (*holder).to_owned()));
            }
        } else if is_comment || was_ours || of_a_file && all_told {
            plan.removed.push(name.to_string());
            plan.commands.push(delete(AccessKind::ApiKey, name));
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

/// By node; one that cannot be read names no key.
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

    /// A cluster whose nodes start one after the other.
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
                    features: 0,
                };
                cluster.apply(vec![Command::Cluster(ClusterCommand::PutMember(member))]);
            }
            cluster
        }

        fn apply(&mut self, commands: Vec<Command>) {
            self.1 += 1;
            self.0.apply(self.1, &Batch::new(commands), &mut Changes::default());
        }

        /// What a release without notes does with its file, comments included.
        fn start_former(&mut self, lines: &[(&str, &str)]) {
            for (key, secret) in lines {
                let mut line = parse_api_keys("k:s").unwrap().remove(0);
                (line.key, line.secret) = ((*key).to_owned(), (*secret).into());
                let record = line.hashed([9; 16]).to_record();
                self.apply(vec![put(AccessKind::ApiKey, key, record)]);
            }
        }

        /// Gives the keys that ended.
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
            panic!("it never ends");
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
    fn a_key_ends_with_its_line() {
        let mut cluster = Cluster::of(&["n1"]);
        assert!(cluster.start("n1", "ops:a\nme:b").is_empty());
        assert_eq!(cluster.keys(), ["me", "ops"]);
        assert_eq!(cluster.start("n1", "#ops:a\nme:b"), ["ops"]);
        assert_eq!(cluster.start("n1", ""), ["me"]);
        assert!(cluster.keys().is_empty());
    }

    #[test]
    fn what_a_former_release_made_of_comments_and_lines_that_are_gone_ends() {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.start_former(&[("#ops", "a"), ("old", "b"), ("me", "c")]);
        assert_eq!(cluster.start("n1", "#ops:a\nme:c"), ["#ops", "old"]);
        assert_eq!(cluster.keys(), ["me"]);
    }

    #[test]
    fn a_key_is_valid_while_the_file_of_some_member_has_it() {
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
    fn two_nodes_that_start_at_once_leave_no_key_behind() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.start("n1", "k:a");
        cluster.start("n2", "k:a");
        let both = [cluster.plan("n1", ""), cluster.plan("n2", "")];
        both.into_iter().for_each(|plan| cluster.apply(plan.commands));
        assert_eq!(cluster.start("n2", ""), ["k"]);
    }

    #[test]
    fn keys_of_members_that_have_not_told_theirs_stay_and_those_of_former_members_end() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.start_former(&[("two", "a"), ("#old", "b")]);
        assert_eq!(cluster.start("n1", "one:a"), ["#old"]);
        assert_eq!(cluster.keys(), ["one", "two"]);
        cluster.start("n2", "two:a");
        cluster.apply(vec![Command::Cluster(ClusterCommand::RemoveMember { id: 2 })]);
        assert_eq!(cluster.start("n1", "one:a"), ["two"]);
        assert_eq!(notes(&cluster.0).len(), 1);
    }

    #[test]
    fn keys_made_over_rest_are_left_alone_and_a_file_replaces_a_changed_secret() {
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
