//! Computes the steps of `link apply` by comparing the desired links with the existing ones. No
//! I/O.

use std::collections::BTreeSet;

use serde_json::Value;
use spanmq_link_protocol::config::{LinkConfig, REDACTED, Reveal, keep_ceiling, masked_url};

/// Optional fields of a link. Removing one of them also counts as a change.
const OPTIONAL: [&str; 16] = [
    "send",
    "classes",
    "cap",
    "dead_letter_topic",
    "username",
    "password",
    "tcp_opts",
    "inbound",
    "protocol",
    "local_prefix",
    "remote_prefix",
    "retained",
    "transit",
    "allow_trace",
    "compression",
    "region",
];
/// The link field that the node increments itself, and that comparisons therefore ignore.
const COUNTER: &str = "ps_actor_incarnation";

/// A link from the file, as raw JSON and as parsed configuration.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) body: Value,
    pub(crate) link: LinkConfig,
}

/// The planned action for one link.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Step {
    Delete {
        name: String,
        revision: u64,
    },
    Update {
        name: String,
        revision: u64,
        fields: Vec<String>,
    },
    Create {
        name: String,
    },
    Unchanged {
        name: String,
    },
    /// The link exists but is not in the file, and is kept.
    #[strum(serialize = "not in the file")]
    Extra {
        name: String,
    },
}

impl Step {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Delete { name, .. }
            | Self::Update { name, .. }
            | Self::Create { name }
            | Self::Unchanged { name }
            | Self::Extra { name } => name,
        }
    }

    pub(crate) fn word(&self) -> &'static str {
        self.into()
    }

    pub(crate) fn changes(&self) -> bool {
        !matches!(self, Self::Unchanged { .. } | Self::Extra { .. })
    }
}

/// Returns the steps in execution order. Deletions come first, so that old links cannot conflict
/// with new ones.
///
/// A plain-text password cannot be compared with the stored one. With `set_secrets`, links that
/// have a password are always updated.
pub(crate) fn plan(
    wanted: &[Wanted],
    present: &[Value],
    prune: bool,
    set_secrets: bool,
) -> Vec<Step> {
    let name_of = |link: &Value| link["name"].as_str().unwrap_or_default().to_owned();
    let revision_of = |link: &Value| link["revision"].as_u64().unwrap_or(0);
    let names: BTreeSet<&str> = wanted.iter().map(|wanted| wanted.link.name.as_str()).collect();
    let mut steps = Vec::new();
    for link in present.iter().filter(|link| !names.contains(name_of(link).as_str())) {
        let (name, revision) = (name_of(link), revision_of(link));
        steps.push(if prune { Step::Delete { name, revision } } else { Step::Extra { name } });
    }
    for Wanted { body, link } in wanted {
        let name = link.name.clone();
        let step = match present.iter().find(|present| name_of(present) == name) {
            None => Step::Create { name },
            Some(present) => {
                let fields = differing(body, link, present, set_secrets);
                match fields.is_empty() {
                    true => Step::Unchanged { name },
                    false => Step::Update { name, revision: revision_of(present), fields },
                }
            }
        };
        steps.push(step);
    }
    // The sort is stable, so steps of the same kind keep their file order.
    steps.sort_by_key(|step| match step {
        Step::Delete { .. } => 0,
        Step::Update { .. } => 1,
        Step::Create { .. } => 2,
        Step::Unchanged { .. } | Step::Extra { .. } => 3,
    });
    steps
}

fn differing(body: &Value, link: &LinkConfig, present: &Value, set_secrets: bool) -> Vec<String> {
    let mut want = link.to_json(Reveal::Redacted);
    keep_redacted(&mut want, body, present);
    keep_ceiling(&mut want, present);
    let names = want.as_object().into_iter().flat_map(|fields| fields.keys().map(String::as_str));
    let names: BTreeSet<&str> = names.chain(OPTIONAL).filter(|name| *name != COUNTER).collect();
    // A node hides the values of a URL's query, which are often no secrets, so send them each time.
    let has_query = |name: &str| {
        let url = if name == "mqtt" { &body[name]["websocket_path"] } else { &body[name] };
        ["server", "mqtt"].contains(&name) && url.as_str().is_some_and(|it| masked_url(it) != it)
    };
    let differs = |name: &&str| {
        want[*name] != present[*name]
            || has_query(name)
            || (set_secrets && holds_secret(&want[*name]))
    };
    names.into_iter().filter(differs).map(str::to_owned).collect()
}

/// Treats a redaction placeholder in the desired link as equal to the secret that the node has
/// stored. Placeholders occur in link files that were exported from a node.
fn keep_redacted(want: &mut Value, body: &Value, present: &Value) {
    let (Some(body), Value::Object(want)) = (body.as_object(), want) else { return };
    for (name, given) in body {
        match (want.get_mut(name), present.get(name)) {
            (None, Some(existing)) if given == REDACTED => {
                want.insert(name.clone(), existing.clone());
            }
            (Some(want), Some(existing)) => keep_redacted(want, given, existing),
            _ => {}
        }
    }
}

pub(super) fn holds_secret(value: &Value) -> bool {
    match value {
        Value::String(text) => text == REDACTED,
        Value::Object(fields) => fields.values().any(holds_secret),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use spanmq_link_protocol::config::{ParseContext, parse_create};

    fn wanted(name: &str, more: Value) -> Wanted {
        let mut body = json!({ "name": name, "server": "h:1883", "topics": ["t/#"] });
        for (field, value) in more.as_object().unwrap() {
            body[field] = value.clone();
        }
        let link = parse_create(&body, ParseContext { local_cluster: "here" }).unwrap();
        Wanted { body, link }
    }

    fn present(wanted: &Wanted, revision: u64) -> Value {
        let mut view = wanted.link.to_json(Reveal::Redacted);
        view["revision"] = json!(revision);
        view["status"] = json!("running");
        view["ps_actor_incarnation"] = json!(9);
        view
    }

    #[test]
    fn link_apply_skips_unchanged_links_and_lists_changed_fields() {
        let (a, b) = (wanted("a", json!({})), wanted("b", json!({ "username": "u" })));
        let existing = [present(&a, 3), present(&wanted("b", json!({ "pool_size": 3 })), 4)];
        let steps = plan(&[a, b, wanted("c", json!({}))], &existing, false, false);
        let fields = vec!["pool_size".to_owned(), "username".to_owned()];
        assert_eq!(
            steps,
            [
                Step::Update { name: "b".into(), revision: 4, fields },
                Step::Create { name: "c".into() },
                Step::Unchanged { name: "a".into() },
            ]
        );
    }

    #[test]
    fn links_missing_from_the_file_are_deleted_only_with_prune() {
        let existing = [present(&wanted("old", json!({})), 7)];
        let stays = plan(&[], &existing, false, false);
        assert_eq!(stays, [Step::Extra { name: "old".into() }]);
        assert!(!stays[0].changes());
        let goes = plan(&[wanted("new", json!({}))], &existing, true, false);
        assert_eq!(goes[0], Step::Delete { name: "old".into(), revision: 7 });
        assert_eq!(goes[1], Step::Create { name: "new".into() });
    }

    #[test]
    fn applying_links_exported_with_redacted_secrets_changes_nothing() {
        let ssl = json!({ "enable": true, "keyfile": "k", "password": "of the key" });
        let secrets = json!({ "username": "u", "password": "p", "ssl": ssl });
        let existing = [present(&wanted("a", secrets), 1)];
        let shown = wanted("a", existing[0].clone());
        assert_eq!(plan(&[shown], &existing, false, false), [Step::Unchanged { name: "a".into() }]);
    }

    #[test]
    fn link_apply_sends_a_hidden_query_and_the_removal_of_send() {
        let hook =
            |url: &str| json!({ "protocol": "http", "server": url, "send": ["t"], "topics": [] });
        let limited = json!({ "send": ["t"], "inbound": { "username": "u" } });
        for (old, new, field) in [
            (hook("http://h/?db=a"), hook("http://h/?db=b"), "server"),
            (limited, json!({ "inbound": { "username": "u" } }), "send"),
        ] {
            let steps = plan(&[wanted("a", new)], &[present(&wanted("a", old), 1)], false, false);
            assert!(matches!(&steps[0], Step::Update { fields, .. } if fields == &[field]));
        }
    }

    #[test]
    fn link_apply_resends_an_unchanged_password_only_with_the_set_secrets_flag() {
        let make = || wanted("a", json!({ "username": "u", "password": "p" }));
        let existing = [present(&make(), 1)];
        assert!(!plan(&[make()], &existing, false, false)[0].changes());
        let again = plan(&[make()], &existing, false, true);
        assert!(matches!(&again[0], Step::Update { fields, .. } if fields == &["password"]));
    }
}
