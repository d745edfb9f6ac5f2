use super::advice::{acl_rule, counterpart_link};
use super::*;

fn context() -> AdviceContext<'static> {
    AdviceContext {
        local_cluster: "us-east",
        remote_cluster: "eu-west",
        clientid: "clink-us-east",
        username: Some("us-east"),
        server: "mqtt.eu.example:1883",
        holder: None,
        holder_prefix: None,
    }
}

#[test]
fn control_and_bidi_characters_in_remote_text_are_escaped() {
    let planted = "\u{1b}[31mred\r\nlog line\u{202e}evil\u{7f}\u{9b}";
    let text = bounded(planted);
    assert!(text.chars().all(|c| !c.is_control() && !is_invisible(c)), "{text:?}");
    assert!(text.contains("red") && text.contains("log line"));
}

#[test]
fn long_error_text_from_the_remote_is_truncated() {
    let text = bounded(&"ä".repeat(10_000));
    assert_eq!(text.chars().count(), REMOTE_TEXT_CHARS_MAX + 1);
    assert!(text.ends_with('…'));
}

#[test]
fn link_failure_reasons_have_unique_codes() {
    let mut words: Vec<_> = ReasonWord::ALL.iter().map(|word| word.as_str()).collect();
    words.sort_unstable();
    words.dedup();
    assert_eq!(words.len(), ReasonWord::ALL.len());
}

/// Whether the problem may go away through retries alone, without user action.
fn heals_by_itself(word: ReasonWord) -> bool {
    use ReasonWord as W;
    matches!(
        word,
        W::ConnectionRefused
            | W::ConnectTimeout
            | W::Unreachable
            | W::ConnectionLost
            | W::KeepAliveTimeout
            | W::ServerBusy
            | W::BatchTimeout
            | W::UnackedTooLong
            | W::SessionEnded
            | W::SyncOverflow
            | W::NoQuorum
            | W::ClusterBusy
            | W::NodeUnreachable
            | W::Starting
    )
}

#[test]
fn every_link_failure_reason_that_needs_user_action_has_advice() {
    for word in ReasonWord::ALL {
        let advice = Reason::new(*word).advice(&context());
        assert!(heals_by_itself(*word) || !advice.is_empty(), "{}", word.as_str());
    }
}

#[test]
fn missing_connack_is_not_blamed_on_a_firewall() {
    let advice =
        |detail| Reason::with_detail(ReasonWord::ConnectTimeout, detail).advice(&context());
    let silent = format!("h:1 {NO_CONNACK}");
    assert!(advice("h:1: no answer within 5s").contains("firewalls"));
    assert!(advice(&silent).contains("MQTT listener") && !advice(&silent).contains("firewalls"));
}

#[test]
fn acl_denied_advice_contains_the_documented_acl_rule() {
    assert_eq!(acl_rule(r#"a.b"c\"#), r#"{allow, {username, "a.b\"c\\"}, all, ["$LINK/#"]}."#);
    for reason in [ReasonWord::AclDenied, ReasonWord::RespSubscriptionDenied].map(Reason::new) {
        let rule = r#": {allow, {username, "us-east"}, all, ["$LINK/#"]}."#;
        assert!(reason.advice(&context()).ends_with(rule));
        let anonymous = AdviceContext { username: None, ..context() };
        assert!(reason.advice(&anonymous).contains(r#"{username, "USERNAME"}"#));
    }
}

#[test]
fn advice_for_an_unknown_cluster_contains_the_link_to_create_as_valid_json() {
    let link: serde_json::Value = serde_json::from_str(&counterpart_link(&context())).unwrap();
    assert_eq!(link["name"], "us-east");
    let advice = Reason::new(ReasonWord::UnknownCluster).advice(&context());
    assert!(advice.contains("\"name\":\"us-east\""));
}

#[test]
fn handshake_refusal_codes_map_to_link_failure_reasons() {
    for (text, word) in [
        ("unknown_cluster", ReasonWord::UnknownCluster),
        ("bad_remote_cluster_link_name", ReasonWord::BadRemoteClusterName),
        ("cluster_link_disabled", ReasonWord::LinkDisabledAtRemote),
    ] {
        assert_eq!(Reason::from_refusal(text).word, word);
    }
    let odd = Reason::from_refusal("too\nodd");
    assert_eq!(odd.word, ReasonWord::Refused);
    assert_eq!(odd.to_string(), "The remote refuses the link handshake. (too\\u{a}odd)");
}

#[test]
fn invalid_topic_filter_is_blamed_on_the_limits_of_the_remote() {
    let advice = |word, detail| Reason::with_detail(word, detail).advice(&context());
    let of_cluster_link = advice(ReasonWord::RespSubscriptionDenied, "SUBACK 0x8f");
    assert!(of_cluster_link.contains("topic levels") && !of_cluster_link.contains("acl.conf"));
    assert!(
        advice(ReasonWord::SubscriptionDenied, "a/b: reason code 0x8F").contains("topic levels")
    );
    assert!(advice(ReasonWord::RespSubscriptionDenied, "SUBACK 0x87").contains("acl.conf"));
}

#[test]
fn failed_attempt_of_the_owner_is_not_blamed_on_this_node() {
    let reason = Reason::with_detail(ReasonWord::ConnectTimeout, &format!("n2, {OWNS_LINK}"));
    assert!(!reason.advice(&context()).contains("this node"));
}
