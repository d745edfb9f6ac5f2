//! Tests of the rules for single messages.

use super::*;

const ANN: Subject<'_> = Subject {
    client_id: "truck",
    username: Some("ann"),
    peer_ip: std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
    cert_common_name: None,
    client_attrs: None,
    listener: "tcp:default",
    zone: "default",
    is_superuser: false,
};

/// Runs `check` with these sources. `http` stands for a service.
fn with<T>(sources: &[&str], qos: u8, check: impl FnOnce(&Reader<'_>) -> T) -> T {
    let parse = |text: &&str| (*text != "http").then(|| Acl::parse("acl.conf", text).unwrap());
    let sources = Vec::from_iter(sources.iter().map(parse));
    let mut reader = Reader::new(ANN, qos);
    for source in &sources {
        match source {
            Some(acl) => reader.add_acl(acl),
            None => reader.add_service(),
        }
    }
    check(&reader)
}

/// Whether the subscription is narrowed, and whether each topic may be read through it.
fn read<const N: usize>(sources: &[&str], filter: &str, topics: [&str; N]) -> (bool, [bool; N]) {
    with(sources, 1, |it| {
        (
            it.narrowing(filter, false).is_some(),
            topics.map(|topic| it.may_read(Some(filter), topic)),
        )
    })
}

#[test]
fn only_an_earlier_denial_narrows_a_subscription() {
    let (deny, allow) =
        (r#"{deny, all, all, ["p/${username}/#"]}."#, r#"{allow, all, all, ["p/#"]}."#);
    assert_eq!(read(&[deny, allow], "p/#", ["p/ann/x", "p/bob/x"]), (true, [false, true]));
    assert_eq!(read(&[deny, allow], "p/+/x", ["p/ann/x", "p/bob/x"]), (true, [false, true]));
    assert_eq!(read(&[deny, allow], "p/bob/#", ["p/bob/x"]), (false, [true]));
    assert_eq!(read(&[allow, deny], "p/#", ["p/ann/x"]), (false, [true]));
    let exception = r#"{allow, {username, "ann"}, all, ["p/ann/#"]}."#;
    assert_eq!(read(&[exception, deny, allow], "p/#", ["p/ann/x"]), (false, [true]));
}

#[test]
fn denial_for_another_client_action_or_qos_narrows_nothing() {
    for deny in [
        r#"{deny, {username, "bob"}, all, ["a"]}."#,
        r#"{deny, all, publish, ["a"]}."#,
        r#"{deny, all, {subscribe, [{qos, [0, 2]}]}, ["a"]}."#,
    ] {
        assert_eq!(read(&[deny, "{allow, all}."], "#", ["a"]), (false, [true]), "{deny}");
    }
    let deny = r#"{deny, all, {subscribe, [{qos, 1}]}, ["a"]}."#;
    assert_eq!(read(&[deny, "{allow, all}."], "#", ["a"]), (true, [false]));
}

#[test]
fn eq_rule_concerns_only_its_text() {
    let usual = r##"{deny, all, subscribe, ["$SYS/#", {eq, "#"}]}. {allow, all}."##;
    assert_eq!(read(&[usual], "+/#", ["a", "a/b"]), (false, [true, true]));
    assert!(with(&[usual], 1, |it| it.narrowing("+/#", true).is_none()));
    let name = r#"{deny, all, subscribe, [{eq, "a"}]}. {allow, all}."#;
    assert_eq!(read(&[name], "#", ["a", "a/b"]), (true, [false, true]));
    let grant = r##"{deny, all, all, ["a"]}. {allow, all, all, [{eq, "#"}]}. {deny, all}."##;
    assert_eq!(read(&[grant], "#", ["a", "b"]), (true, [false, true]));
}

#[test]
fn denial_after_a_service_holds_unless_only_the_service_can_have_granted() {
    let deny = r#"{deny, all, all, ["p/x"]}."#;
    assert_eq!(read(&[deny, "http", "{deny, all}."], "p/#", ["p/x", "p/y"]), (true, [false, true]));
    assert_eq!(
        read(&["http", deny, "{allow, all}."], "p/#", ["p/x", "p/y"]),
        (true, [false, true])
    );
    assert_eq!(read(&["http", deny, "{deny, all}."], "p/#", ["p/x", "p/y"]), (false, [true, true]));
    assert_eq!(
        with(&["http", deny], 1, |it| ["p/x", "p/y"].map(|t| it.may_read(None, t))),
        [false, true]
    );
}

#[test]
fn wildcard_below_a_mountpoint_overlaps_dollar_topics() {
    let rules = r#"{allow, all, all, ["+/x"]}. {deny, all, all, ["$app/x"]}. {allow, all}."#;
    let is_narrowed = |is_mounted| with(&[rules], 1, |it| it.narrowing("#", is_mounted).is_some());
    assert_eq!([false, true].map(is_narrowed), [false, true]);
}

#[test]
fn subscription_that_is_not_narrowed_may_read_all_its_messages() {
    let filters = ["#", "+", "a", "a/#", "a/+", "a/b", "+/b", "+/#"];
    let patterns = filters.iter().flat_map(|it| [format!("{it:?}"), format!("{{eq, {it:?}}}")]);
    let rules =
        patterns.flat_map(|it| ["allow", "deny"].map(|p| format!("{{{p}, all, all, [{it}]}}.")));
    let rules = Vec::from_iter(rules);
    for (first, second) in rules.iter().flat_map(|a| rules.iter().map(move |b| (a, b))) {
        let acl = Acl::parse("acl.conf", &format!("{first} {second} {{allow, all}}.")).unwrap();
        let allows = |it| acl.check_subject(&ANN, Action::Subscribe { qos: 1 }, it).is_allowed();
        let mut reader = Reader::new(ANN, 1);
        reader.add_acl(&acl);
        for filter in filters.into_iter().filter(|it| allows(it)) {
            let topics = ["a", "c", "a/b", "a/c", "c/b", "a/b/c"];
            for topic in topics.into_iter().filter(|it| spanmq_topic::matches(it, filter)) {
                let is_read = reader.may_read(Some(filter), topic);
                let case = format!("{first} {second} {filter} {topic}");
                assert!(is_read || reader.narrowing(filter, false).is_some(), "{case}");
                assert!(is_read == allows(topic) || is_read && case.contains("eq"), "{case}");
            }
        }
    }
}
