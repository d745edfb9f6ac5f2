//! Which keys a reload applies, and which need a restart.

use std::collections::{BTreeMap, BTreeSet};

use crate::setting::Effective;

/// The keys that a reload applies, including all keys below them.
const RELOADABLE: &[&str] = &[
    "allow_anonymous",
    "api_key",
    "authentication",
    "authentication_settings",
    "authorization",
    "banned.bootstrap_file",
    "cluster.links",
    "limits.accept_rate",
    "limits.connections_per_address",
    "limits.filters_per_subscribe",
    "limits.idle_connection",
    "limits.max_connections",
    "limits.peer_spool_bytes",
    "limits.pending_connections",
    "limits.session_memory_bytes",
    "limits.session_stored_bytes",
    "limits.session_stored_messages",
    "limits.topic_bytes",
    "limits.will_bytes",
    "listeners",
    "log.console.level",
    "mqtt.cert_subject_format",
    "mqtt.idle_timeout",
    "mqtt.max_mqueue_len",
    "mqtt.max_packet_size",
    "mqtt.max_topic_levels",
    "mqtt.peer_cert_as_login",
    "mqtt.peer_cert_as_username",
    "mqtt.server_keepalive",
];
/// The keys that need a restart, although their parent is reloadable.
const EXCEPTIONS: &[&str] = &["authorization.denied_will", "authorization.deny_action"];

/// Whether a change of the dotted key takes effect only at the next start.
#[must_use]
pub fn needs_restart(key: &str) -> bool {
    let covers = |parent: &&str| {
        key.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    EXCEPTIONS.contains(&key) || !RELOADABLE.iter().any(covers)
}

/// The keys that have changed since the start, and that a reload does not apply.
#[must_use]
pub fn waiting_for_restart(at_start: &[Effective], now: &[Effective]) -> Vec<String> {
    let [before, now] = [at_start, now]
        .map(|all| BTreeMap::from_iter(all.iter().map(|it| (it.key.to_string(), &it.value))));
    let keys = BTreeSet::from_iter(before.keys().chain(now.keys())).into_iter();
    let replaces_links = before.get("cluster.links_source").is_some_and(|it| **it == "file");
    let is_fixed = |key: &str| needs_restart(key) || replaces_links && key == "cluster.links";
    keys.filter(|key| before.get(*key) != now.get(*key) && is_fixed(key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Inputs, load, schema};

    fn effective(text: &str) -> Vec<Effective> {
        let inputs = Inputs { file: Some("spanmq.conf".into()), ..Inputs::default() };
        load(&inputs, |_| Ok(text.to_owned())).unwrap().effective
    }

    #[test]
    fn every_listed_key_exists() {
        let schema = schema();
        for key in RELOADABLE.iter().chain(EXCEPTIONS) {
            let found = key.split('.').fold(&schema, |at, name| &at["properties"][name]);
            assert!(found.is_object(), "{key}");
        }
    }

    #[test]
    fn exceptions_in_a_reloadable_section_need_a_restart() {
        let now =
            "authorization { deny_action = disconnect, denied_will = drop, no_match = allow }";
        assert_eq!(waiting_for_restart(&effective(""), &effective(now)), EXCEPTIONS);
    }

    #[test]
    fn links_need_a_restart_only_if_the_file_replaces_them() {
        let link = "cluster.links = [{ name = eu, server = h, topics = [] }]";
        let waiting = |source: &str| {
            waiting_for_restart(&effective(source), &effective(&format!("{source}\n{link}")))
        };
        assert_eq!(waiting(""), [""; 0]);
        assert_eq!(waiting("cluster.links_source = file"), ["cluster.links"]);
    }

    #[test]
    fn changed_settings_that_need_a_restart_are_listed() {
        let before = effective("mqtt.max_inflight = 7\nlisteners.tcp.old.bind = 1884");
        let now = effective("log.console.level = debug\nallow_anonymous = true\nnode.workers = 2");
        assert_eq!(waiting_for_restart(&before, &now), ["mqtt.max_inflight", "node.workers"]);
        assert_eq!(waiting_for_restart(&now, &now), [""; 0]);
    }
}
