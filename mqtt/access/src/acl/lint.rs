//! Finds rules that are valid but probably mistaken. Such a rule fails silently: a deny rule that
//! matches nothing protects nothing.

use std::collections::BTreeMap;

use super::pattern::TopicPattern;
use super::rule::{ActionMatcher, ClientMatcher, Rule, Text, Topics};
use super::{Permission, is_reserved};

/// Maximum number of warnings listed; the rest are only counted.
const WARNINGS_MAX: usize = 20;
/// Maximum number of earlier rules per client condition, and of topics in each, that a rule is
/// compared with. This keeps the check of a long file linear.
const COMPARED_MAX: usize = 100;
/// Maximum number of characters quoted from a rule.
const QUOTED_MAX: usize = 80;

pub(super) fn warnings(rules: &[Rule]) -> Vec<String> {
    let (mut found, mut earlier) = (Vec::new(), BTreeMap::<String, Vec<&Rule>>::new());
    // Regular expressions cannot be compared, so conditions are grouped by their debug text.
    let everyone = format!("{:?}", ClientMatcher::All);
    for rule in rules.iter().filter(|rule| !matches!(rule.who, ClientMatcher::Nobody)) {
        let mut problems = name_problems(&rule.who);
        if let Topics::List(patterns) = &rule.topics {
            problems.extend(patterns.iter().filter_map(topic_problem));
        }
        let who = format!("{:?}", rule.who);
        let candidates = [&who, &everyone].map(|it| earlier.get(it));
        let first = candidates.into_iter().flatten().flatten().find(|first| covers(first, rule));
        match first {
            Some(first) if first.permission != rule.permission => problems.push(format!(
                "this rule is never reached, because the rule at {} matches first; move it above that rule",
                place(first)
            )),
            // A rule that repeats an earlier decision does no harm.
            Some(_) => {}
            None => {
                let group = earlier.entry(who).or_default();
                if group.len() < COMPARED_MAX || matches!(rule.topics, Topics::All) {
                    group.push(rule);
                }
            }
        }
        found.extend(problems.iter().map(|problem| format!("{}: {problem}", place(rule))));
    }
    if let more @ 1.. = found.len().saturating_sub(WARNINGS_MAX) {
        found.truncate(WARNINGS_MAX);
        found.push(format!("{more} more warnings about rules are not shown"));
    }
    found
}

pub(super) fn place(rule: &Rule) -> String {
    format!("{}:{}", rule.file, rule.line)
}

pub(super) fn is_catch_all(rule: &Rule) -> bool {
    let all = ActionMatcher { publish: true, subscribe: true, qos: [true; 3], retain: None };
    matches!((&rule.who, &rule.topics), (ClientMatcher::All, Topics::All)) && rule.actions == all
}

/// Whether `first` matches all actions and topics of `later`.
fn covers(first: &Rule, later: &Rule) -> bool {
    let (wide, narrow) = (&first.actions, &later.actions);
    wide.publish >= narrow.publish
        && wide.subscribe >= narrow.subscribe
        && wide.qos.iter().zip(&narrow.qos).all(|(wide, narrow)| wide >= narrow)
        && (wide.retain.is_none() || wide.retain == narrow.retain || !narrow.publish)
        && match (&first.topics, &later.topics) {
            (Topics::All, Topics::List(patterns)) if first.permission == Permission::Allow => {
                !patterns.iter().all(|pattern| is_reserved(&pattern.sample("x")))
            }
            (Topics::All, _) => true,
            (Topics::List(_), Topics::All) => false,
            (Topics::List(wide), Topics::List(narrow)) => narrow
                .iter()
                .all(|narrow| wide.iter().take(COMPARED_MAX).any(|it| it.covers(narrow))),
        }
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_MAX).collect::<String>())
}

fn has_false_placeholder(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    ["$user", "$client", "{username", "{clientid", "%u", "%c"].iter().any(|it| text.contains(it))
}

fn topic_problem(pattern: &TopicPattern) -> Option<String> {
    let text = pattern.sample("${…}");
    let advice = match &text {
        _ if pattern.is_shared() => {
            "neither allows nor denies a subscription, because $share/GROUP/FILTER and \
             $queue/FILTER are checked as FILTER; write the rule for FILTER"
        }
        _ if pattern.is_literal() => return None,
        text if text.contains([',', ';']) => {
            "is one topic, not a list; give each topic its own string"
        }
        text if text.contains('*') => {
            "has a *, which is not a wildcard; use + for one level or # for all the rest"
        }
        text if has_false_placeholder(text) => {
            "is matched as written; the placeholders are ${username} and ${clientid}"
        }
        text if text.trim() != text => {
            "begins or ends with a space, which is part of the topic; remove it"
        }
        _ => return None,
    };
    Some(format!("{} {advice}", quoted(&text)))
}

/// The problem with a name that is compared exactly but looks like a pattern.
pub(super) fn name_problem(name: &str) -> Option<String> {
    let advice = "matches only a name with exactly these characters; use a regular expression, or a rule for all clients";
    (name.contains('*') || has_false_placeholder(name))
        .then(|| format!("{} {advice}", quoted(name)))
}

fn name_problems(who: &ClientMatcher) -> Vec<String> {
    match who {
        ClientMatcher::Username(Text::Equal(name))
        | ClientMatcher::ClientId(Text::Equal(name))
        | ClientMatcher::Listener(Text::Equal(name))
        | ClientMatcher::Zone(Text::Equal(name))
        | ClientMatcher::Attribute(_, Text::Equal(name)) => Vec::from_iter(name_problem(name)),
        ClientMatcher::Every(parts) | ClientMatcher::Any(parts) => {
            parts.iter().flat_map(name_problems).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use crate::Acl;

    fn warnings(text: &str) -> Vec<String> {
        Acl::parse("f", text).unwrap().warnings()
    }

    #[test]
    fn each_likely_mistake_gets_one_warning() {
        for (rules, expected) in [
            (r#"{deny, all, all, ["a, b"]}."#, "not a list"),
            (r#"{deny, all, all, ["a/*"]}."#, "not a wildcard"),
            (r#"{deny, all, all, ["a/$username/#"]}."#, "as written"),
            (r#"{deny, all, all, ["a/dev-%c"]}."#, "as written"),
            (r#"{deny, all, all, [" a"]}."#, "space"),
            (r#"{allow, all, all, ["$share/+/a/#"]}."#, "checked as FILTER"),
            (r#"{deny, all, all, [{eq, "$queue/a"}]}."#, "checked as FILTER"),
            (r#"{deny, {'or', [{user, "truck-*"}]}, all, all}."#, "exactly"),
            (r#"{deny, all}. {allow, {user, "a"}, all, ["a"]}."#, "never reached"),
            (r#"{allow, all, all, ["a/#"]}. {deny, all, publish, ["a/%u"]}."#, "never reached"),
            (r#"{allow, {user, "a"}, all, all}. {deny, {user, "a"}, all, ["b"]}."#, "never"),
        ] {
            let found = warnings(rules);
            assert!(matches!(&found[..], [one] if one.contains(expected)), "{rules}: {found:?}");
        }
    }

    #[test]
    fn reachable_and_deliberate_rules_get_no_warning() {
        for rules in [
            r#"{deny, all, all, [{eq, "a,*"}, "%u/${clientid}"]}. {allow, all}."#,
            r#"{allow, all}. {deny, all, all, ["$SYS/#"]}."#,
            r#"{deny, all, all, ["+/#"]}. {allow, all, all, ["$SYS/#"]}."#,
            r#"{deny, all, all, [{eq, "a/#"}]}. {allow, all, all, ["a/#"]}."#,
            r#"{allow, all, all, ["a/%u"]}. {deny, all, all, ["a/%c"]}."#,
            r#"{deny, all, {publish, [{qos, 2}]}, all}. {allow, all, publish, ["a"]}."#,
            r#"{deny, {user, {re, "a.*"}}, all, all}. {allow, {user, {re, "b"}}, all, all}."#,
        ] {
            assert_eq!(warnings(rules), [""; 0], "{rules}");
        }
    }

    #[test]
    fn warnings_beyond_the_limit_are_counted() {
        let found = warnings(&r#"{deny, all, all, ["*"]}. "#.repeat(25));
        assert!(found.len() == 21 && found[20].starts_with("5 more"), "{found:?}");
    }
}
