use spanmq_access::{ApiKey, ApiSecretHash, BanKind, HashScheme, Role};
use spanmq_state::backup::{Coverage, RECORDS, SETTINGS};
use spanmq_state::joining::TokenRecord;
use spanmq_state::{Batch, Changes};

use super::*;

/// A valid record of a kind in `RECORDS`, as the text for its `*` and its content.
fn sample(pattern: &str) -> (&'static str, String) {
    let (password, role) = (HashScheme::Plain.decoy(), Role::Viewer);
    let record = match pattern {
        "mqtt/*" => {
            User { user_id: "a".into(), password, is_superuser: false, namespace: None }.to_record()
        }
        "dashboard/*" => DashboardUser {
            username: "a".into(),
            password,
            role,
            description: String::new(),
            generated: false,
            initial: false,
        }
        .to_record(),
        "tls/self_signed" => json!({ "certificate": "", "key": "" }).to_string(),
        "site/*" | "link/*" => json!({
            "v": 1, "name": "a", "terms": { "is_cluster": pattern == "link/*" },
            "issued_ms": 1, "expires_ms": 2, "secret_digest": "",
        })
        .to_string(),
        "ban/*" => {
            let [who, by, reason] = ["a"; 3].map(String::from);
            let ban = Ban { kind: BanKind::Username, who, by, reason, at_s: 1, until_s: None };
            return ("username/a", ban.to_record());
        }
        "*" => {
            let secret = ApiSecretHash::new(&"s".into(), [0; 16]);
            ApiKey { key: "a".into(), secret, role, scopes: None }.to_record()
        }
        "rules" => ClusterRules::to_record("{deny, all}."),
        "built_in_database/*" => {
            return ("users/a", json!({ "v": 1, "rules": [] }).to_string());
        }
        _ => panic!("make the backup restore {pattern}, and add a sample here"),
    };
    ("a", record)
}

fn state_after(commands: Vec<Command>) -> State {
    let mut state = State::default();
    state.apply(1, &Batch::new(commands), &mut Changes::default());
    state
}

#[test]
fn every_covered_kind_of_record_and_setting_is_restored() {
    let is_covered = |coverage| !matches!(coverage, Coverage::Omitted(_));
    let mut commands = Vec::new();
    for (kind, pattern, _) in RECORDS.iter().filter(|it| is_covered(it.2)) {
        let (name, record) = sample(pattern);
        let put = put_command(*kind, pattern.replace('*', name), record, true, None);
        commands.push(Command::Access(put));
    }
    for (pattern, _) in SETTINGS.iter().filter(|it| is_covered(it.1)) {
        commands.extend(match *pattern {
            "join.token.*" => {
                vec![TokenRecord { serial: 7, expires_s: 0, is_revoked: true }.put()]
            }
            "join.only_recorded" => TokenRecord::revoke_all(&State::default()),
            // `spanmq restore` sets it through PUT `/cluster`.
            "cluster.description" => Vec::new(),
            _ => panic!("make the backup restore {pattern}, and add a sample here"),
        });
    }
    let saved = state_after(commands);
    let start = json!({ "records": cluster_records(&saved) });
    let text = Vec::from_iter(Chunks::new(&start, saved.access().clone()).unwrap().flatten());
    let records = serde_json::from_slice::<Value>(&text).unwrap()["records"].take();
    let records = serde_json::from_value(records).unwrap();
    let restored = state_after(plan(&State::default(), records, false).unwrap().commands);
    assert_eq!((restored.access(), restored.cluster()), (saved.access(), saved.cluster()));
}

#[test]
fn import_accepts_only_valid_records_with_matching_names() {
    let user = User {
        user_id: "u".into(),
        password: HashScheme::Plain.decoy(),
        is_superuser: true,
        namespace: None,
    };
    let record = |kind: &str, name: &str, text: &str| BackupRecord {
        kind: kind.into(),
        name: name.into(),
        secret_record: text.into(),
    };
    let text = user.to_record();
    assert_eq!(validated_kind(&record("user", "mqtt/u", &text)), Some(AccessKind::User));
    let rules = ClusterRules::to_record("{allow, all}.");
    assert_eq!(validated_kind(&record("acl", "rules", &rules)), Some(AccessKind::Acl));
    for bad in [
        record("user", "mqtt/other", &text),
        record("user", "dashboard/u", &text),
        record("user", "token/u", &text),
        record("acl", "mqtt/u", &text),
        record("acl", "rules", &text),
        record("acl", "rules", &ClusterRules::to_record("")),
        record("api_key", "u", &text),
        record("user", "mqtt/u", "{}"),
    ] {
        assert_eq!(validated_kind(&bad), None, "{bad:?}");
    }
}
