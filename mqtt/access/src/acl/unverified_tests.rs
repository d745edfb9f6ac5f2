//! Rules and a username that the client's token does not prove.

use serde_json::{Value, json};

use super::{Acl, Reader, RuleOwner, RuleSet};
use crate::client::{Action, Subject};
use crate::grant::Grant;

const ACTIONS: [Action; 2] =
    [Action::Publish { qos: 0, retain: false }, Action::Subscribe { qos: 0 }];

/// The results for the user `ann` if her name is verified, and if it is not.
fn results(is_allowed: impl Fn(&Subject<'_>, Action) -> bool) -> [bool; 2] {
    let verified = Grant::new(&Value::Null, &Value::Null, None).unwrap();
    [verified.clone(), verified.with_unverified_username()].map(|grant| {
        let ann = Subject {
            client_id: "c",
            username: Some("ann"),
            peer_ip: [10, 0, 0, 7].into(),
            cert_common_name: None,
            client_attrs: Some(grant.client_attrs()),
            listener: "tcp:default",
            zone: "default",
            is_superuser: false,
        };
        let [publish, subscribe] = ACTIONS.map(|action| is_allowed(&ann, action));
        assert_eq!(publish, subscribe);
        publish
    })
}

fn by_file(rules: &str) -> [bool; 2] {
    let acl = Acl::parse("acl.conf", rules).unwrap();
    results(|client, action| acl.check_subject(client, action, "t/ann").is_allowed())
}

#[test]
fn unverified_username_matches_no_allow_but_each_deny() {
    for rule in [
        r#"{username, "ann"}, all, all"#,
        r#"{username, {re, ".*"}}, all, all"#,
        r#"{'and', [{clientid, "c"}, {username, "ann"}]}, all, all"#,
        r#"all, all, ["t/${username}"]"#,
        r#"all, all, ["t/%u"]"#,
    ] {
        assert_eq!(by_file(&format!("{{allow, {rule}}}.")), [true, false], "{rule}");
        assert_eq!(by_file(&format!("{{deny, {rule}}}. {{allow, all}}.")), [false; 2], "{rule}");
    }
}

#[test]
fn allow_that_needs_no_username_still_matches() {
    for rule in [
        r#"{'or', [{username, "ann"}, {clientid, "c"}]}, all, all"#,
        r#"all, all, ["t/${username}", "t/+"]"#,
    ] {
        assert_eq!(by_file(&format!("{{allow, {rule}}}.")), [true; 2], "{rule}");
    }
}

#[test]
fn unverified_username_does_not_evade_the_denial_of_anonymous_clients() {
    assert_eq!(by_file("{deny, anonymous, all, all}. {allow, all}."), [true, false]);
    assert_eq!(by_file("{allow, anonymous, all, all}."), [false; 2]);
}

#[test]
fn only_the_denials_of_a_users_rule_set_apply_to_an_unverified_username() {
    let rules =
        ["allow", "deny"].map(|it| json!({ "permission": it, "action": "all", "topic": "t" }));
    for (owner, expected) in [(RuleOwner::User("ann"), false), (RuleOwner::Client("c"), true)] {
        let set = RuleSet::compile(owner, &rules).unwrap();
        let found = results(|client, action| set.check(client, action, "t").unwrap().is_allowed());
        assert_eq!(found, [true, expected], "{owner}");
    }
}

#[test]
fn unverified_username_gets_no_exception_from_a_denial_below_a_wildcard() {
    for exception in [r#"{username, "ann"}, all, ["t/ann"]"#, r#"all, all, ["t/${username}"]"#] {
        let rules =
            format!(r#"{{allow, {exception}}}. {{deny, all, all, ["t/ann"]}}. {{allow, all}}."#);
        let acl = Acl::parse("acl.conf", &rules).unwrap();
        let reads = results(|client, _| {
            let mut reader = Reader::new(*client, 0);
            reader.add_acl(&acl);
            reader.narrowing("t/#", false).is_none() || reader.may_read(Some("t/#"), "t/ann")
        });
        assert_eq!(reads, [true, false], "{exception}");
    }
}
