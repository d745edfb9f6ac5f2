//! The rule sets of the built-in database: the rules of one client ID, of one username, or of all
//! clients, in EMQX's JSON format (decision 45).

use std::sync::Arc;

use serde_json::Value;

use super::compile::parse_net;
use super::expression::Expression;
use super::json::unconditional_rule;
use super::rule::{ActionMatcher, ClientMatcher, Rule, Text, Topics};
use super::{Decision, Permission, is_reserved, lint};
use crate::client::{Action, Subject};

/// The clients that a rule set applies to. It displays as the name of the set's record, which
/// decisions also give as the rule's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum RuleOwner<'a> {
    #[display("built_in_database/clients/{_0}")]
    Client(&'a str),
    #[display("built_in_database/users/{_0}")]
    User(&'a str),
    #[display("built_in_database/all")]
    All,
}

impl<'a> RuleOwner<'a> {
    /// The owner of the record with this name, or `None` if the record is not a rule set.
    pub fn parse(name: &'a str) -> Option<Self> {
        let rest = name.strip_prefix("built_in_database/")?;
        match rest.split_once('/') {
            Some(("clients", id)) => Some(Self::Client(id)),
            Some(("users", name)) => Some(Self::User(name)),
            _ => (rest == "all").then_some(Self::All),
        }
    }

    /// The client ID or username.
    pub fn name(self) -> Option<&'a str> {
        match self {
            Self::Client(name) | Self::User(name) => Some(name),
            Self::All => None,
        }
    }
}

/// An invalid field of a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rules[{index}].{field}: expected {}", expected(field))]
pub struct BadRule {
    index: u32,
    field: &'static str,
}

fn expected(field: &str) -> &'static str {
    match field {
        "permission" => "allow or deny",
        "action" => "publish, subscribe or all",
        "qos" => "a list with one or more of 0, 1 and 2",
        "retain" => "true, false or all",
        "topic" => {
            "a topic filter, whose placeholders may be ${username}, ${clientid}, \
             ${cert_common_name}, ${client_attrs.NAME} and ${zone}"
        }
        "ipaddr" => "an address or a network, such as 10.0.0.0/8",
        "listener" | "zone" => "a name",
        _ => "a regular expression without look-around or backreferences",
    }
}

/// The compiled rules of one owner.
#[derive(Debug)]
pub struct RuleSet(Box<[Rule]>);

impl RuleSet {
    /// # Errors
    /// [`BadRule`] for the first invalid rule.
    pub fn compile(owner: RuleOwner<'_>, rules: &[Value]) -> Result<Self, BadRule> {
        let file: Arc<str> = owner.to_string().into();
        let compile = |(index, json)| {
            let rule = rule(&file, index + 1, json).map_err(|field| BadRule { index, field })?;
            Ok(Rule { is_of_user: matches!(owner, RuleOwner::User(_)), ..rule })
        };
        (0..).zip(rules).map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// A set that denies everything, to stand in for one that cannot be read (A3).
    pub fn deny_all(owner: RuleOwner<'_>) -> Self {
        Self(Box::new([Rule {
            file: owner.to_string().into(),
            line: 1,
            permission: Permission::Deny,
            who: ClientMatcher::All,
            actions: ActionMatcher { publish: true, subscribe: true, qos: [true; 3], retain: None },
            topics: Topics::All,
            is_of_user: matches!(owner, RuleOwner::User(_)),
        }]))
    }

    /// The decision of the first matching rule. `topic` must be a valid name, or a valid filter
    /// without `$share/GROUP/`. The caller exempts superusers.
    pub fn check(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
    ) -> Option<Decision<&str>> {
        let reserved = is_reserved(topic);
        self.0.iter().find(|rule| rule.applies(client, action, topic, reserved)).map(Rule::decision)
    }

    pub(super) fn rules(&self) -> &[Rule] {
        &self.0
    }

    /// Whether a rule depends on the listener or the certificate of a connection.
    pub fn needs_connection(&self) -> bool {
        self.0.iter().any(Rule::needs_connection)
    }

    /// Describes likely mistakes in the rules and in the name of their owner.
    pub fn warnings(&self, owner: RuleOwner<'_>) -> Vec<String> {
        owner
            .name()
            .and_then(lint::name_problem)
            .into_iter()
            .chain(lint::warnings(&self.0))
            .collect()
    }
}

/// Compiles one rule. The error is the name of an invalid field.
fn rule(file: &Arc<str>, number: u32, json: &Value) -> Result<Rule, &'static str> {
    let rule = unconditional_rule(file, number, json)?;
    if rule.actions.qos == [false; 3] {
        return Err("qos");
    }
    let conditions =
        ["clientid_re", "username_re", "ipaddr", "listener", "listener_re", "zone", "zone_re"]
            .into_iter()
            // Forms send an empty string for a condition that is not used.
            .filter(|field| !json[field].is_null() && json[field] != "")
            .map(|field| json[field].as_str().and_then(|text| condition(field, text)).ok_or(field))
            .collect::<Result<Vec<_>, _>>()?;
    Ok(if conditions.is_empty() {
        rule
    } else {
        Rule { who: ClientMatcher::Every(conditions), ..rule }
    })
}

fn condition(field: &str, text: &str) -> Option<ClientMatcher> {
    let like = || Expression::compact(text).ok().map(Text::Like);
    Some(match field {
        "clientid_re" => ClientMatcher::ClientId(like()?),
        "username_re" => ClientMatcher::Username(like()?),
        "listener_re" => ClientMatcher::Listener(like()?),
        "zone_re" => ClientMatcher::Zone(like()?),
        "listener" => ClientMatcher::Listener(Text::Equal(text.to_owned())),
        "zone" => ClientMatcher::Zone(Text::Equal(text.to_owned())),
        _ => ClientMatcher::Address(vec![parse_net(text)?]),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with(field: &str, value: Value) -> Result<RuleSet, BadRule> {
        let mut rule = json!({ "permission": "allow", "action": "all", "topic": "a/${username}" });
        rule[field] = value;
        RuleSet::compile(RuleOwner::All, &[rule])
    }

    #[test]
    fn each_condition_narrows_its_rule() {
        let ann = Subject {
            client_id: "truck-7",
            username: Some("ann"),
            peer_ip: [10, 0, 0, 7].into(),
            cert_common_name: None,
            client_attrs: None,
            listener: "tcp:default",
            zone: "default",
            is_superuser: false,
        };
        for (field, matching, other) in [
            ("clientid_re", "^truck-", "^ann"),
            ("username_re", "^ann", "^truck-"),
            ("ipaddr", "10.0.0.0/8", "10.0.0.8"),
            ("listener", "tcp:default", "tcp"),
            ("listener_re", "^tcp:", "^ssl:"),
            ("zone", "", "north"),
            ("zone_re", "^def", "^tcp"),
            ("retain", "false", "true"),
        ] {
            let publish = Action::Publish { qos: 1, retain: false };
            let applies = |text: &str| {
                with(field, text.into()).unwrap().check(&ann, publish, "a/ann").is_some()
            };
            assert!(applies(matching) && !applies(other), "{field}");
        }
    }

    #[test]
    fn expression_of_a_set_is_kept_in_its_compact_form() {
        let kept = condition("clientid_re", r"^truck-\w{12}$").unwrap();
        assert!(matches!(kept, ClientMatcher::ClientId(Text::Like(Expression::Compact { .. }))));
    }

    #[test]
    fn invalid_field_is_named() {
        for (field, value) in [
            ("topic", json!("a/${client_id}")),
            ("topic", json!("a/#/b")),
            ("qos", json!([])),
            ("qos", json!([3])),
            ("ipaddr", json!("10.*")),
            ("username_re", json!("(")),
        ] {
            assert_eq!(with(field, value).unwrap_err(), BadRule { index: 0, field });
        }
    }

    #[test]
    fn record_name_identifies_its_owner() {
        for owner in [RuleOwner::All, RuleOwner::User("all"), RuleOwner::Client("users/a")] {
            assert_eq!(RuleOwner::parse(&owner.to_string()), Some(owner));
        }
        assert_eq!(RuleOwner::parse("rules"), None);
    }
}
