//! The ACL of a single client, from a token or an HTTP response, in both of EMQX's JSON formats.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::pattern::TopicPattern;
use super::rule::{ActionMatcher, ClientMatcher, Rule, Topics};
use super::{Acl, Permission};
use crate::json_value::{boolean, plain};

/// The placeholder file name that access decisions show for a rule that came from the client's
/// token or HTTP login response. The rule's index is shown as its line number.
const ORIGIN: &str = "login ACL";

/// An invalid ACL in a login response or token. The login is refused, because the invalid rule
/// might be a deny rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadClientAcl {
    #[error("the ACL must be a list of rules, or an object with the lists pub, sub and all")]
    Format,
    #[error("rule {number} of the ACL: `{field}` is missing, invalid or unsupported")]
    Rule { number: u32, field: &'static str },
}

impl Acl {
    pub(crate) fn from_json(text: &str) -> Result<Self, BadClientAcl> {
        let file: Arc<str> = ORIGIN.into();
        let rules = match serde_json::from_str(text) {
            Ok(Value::Array(rules)) => {
                let rules = (1..).zip(&rules).map(|(number, json)| rule(&file, number, json));
                rules.collect::<Result<_, _>>()?
            }
            Ok(Value::Object(lists)) => allow_lists(&file, &lists)?,
            _ => return Err(BadClientAcl::Format),
        };
        Ok(Self::new(rules))
    }
}

/// Compiles EMQX's format with `pub`, `sub` and `all` lists, which denies all unlisted topics.
fn allow_lists(file: &Arc<str>, lists: &Map<String, Value>) -> Result<Vec<Rule>, BadClientAcl> {
    let rule = |line, permission, action, topics| {
        let actions = actions(action).ok_or(BadClientAcl::Format)?;
        Ok(Rule {
            file: file.clone(),
            line,
            permission,
            who: ClientMatcher::All,
            actions,
            topics,
            is_of_user: false,
        })
    };
    let mut rules = Vec::new();
    for (number, field) in (1..).zip(["pub", "sub", "all"]) {
        if let Some(list) = lists.get(field).filter(|list| !list.is_null()) {
            let topics = topics(list).ok_or(BadClientAcl::Rule { number, field })?;
            rules.push(rule(number, Permission::Allow, field, topics)?);
        }
    }
    rules.push(rule(4, Permission::Deny, "all", Topics::All)?);
    Ok(rules)
}

fn rule(file: &Arc<str>, number: u32, json: &Value) -> Result<Rule, BadClientAcl> {
    let bad = |field| BadClientAcl::Rule { number, field };
    // Reject unsupported conditions, because ignoring them would widen the rule.
    let conditions =
        ["clientid_re", "username_re", "ipaddr", "zone", "zone_re", "listener", "listener_re"];
    if let Some(field) = conditions.into_iter().find(|field| !json[field].is_null()) {
        return Err(bad(field));
    }
    unconditional_rule(file, number, json).map_err(bad)
}

/// Compiles the permission, action and topics of a rule. The error is the name of an invalid field.
pub(super) fn unconditional_rule(
    file: &Arc<str>,
    number: u32,
    json: &Value,
) -> Result<Rule, &'static str> {
    let permission = match json["permission"].as_str() {
        Some("allow") => Permission::Allow,
        Some("deny") => Permission::Deny,
        _ => return Err("permission"),
    };
    let mut actions = json["action"].as_str().and_then(actions).ok_or("action")?;
    if !json["qos"].is_null() {
        actions.qos = qos(&json["qos"]).ok_or("qos")?;
    }
    if !json["retain"].is_null() && json["retain"] != "all" {
        actions.retain = Some(boolean(&json["retain"]).ok_or("retain")?);
    }
    let topics = json.get("topic").or(json.get("topics")).and_then(topics).ok_or("topic")?;
    Ok(Rule {
        file: file.clone(),
        line: number,
        permission,
        who: ClientMatcher::All,
        actions,
        topics,
        is_of_user: false,
    })
}

fn actions(action: &str) -> Option<ActionMatcher> {
    let (publish, subscribe) = match action {
        "publish" | "pub" => (true, false),
        "subscribe" | "sub" => (false, true),
        "all" => (true, true),
        _ => return None,
    };
    Some(ActionMatcher { publish, subscribe, qos: [true; 3], retain: None })
}

fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn qos(value: &Value) -> Option<[bool; 3]> {
    let mut levels = [false; 3];
    for item in one_or_many(value) {
        for level in plain(item).split(',') {
            *levels.get_mut(level.trim().parse::<usize>().ok()?)? = true;
        }
    }
    Some(levels)
}

fn topics(value: &Value) -> Option<Topics> {
    let pattern = |topic: &Value| match topic.as_str()?.strip_prefix("eq ") {
        Some(text) => Some(TopicPattern::verbatim(text)),
        None => TopicPattern::parse(topic.as_str()?, false).ok(),
    };
    let mut patterns: Vec<_> = one_or_many(value).iter().map(pattern).collect::<Option<_>>()?;
    patterns.shrink_to_fit();
    Some(Topics::List(patterns))
}
