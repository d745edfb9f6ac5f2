//! Converts the rules of EMQX's built-in database to the `bootstrap_file` of ours.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spanmq_access::RuleOwner;
use spanmq_config::emqx_rules::literal_topic;

use super::draft::{Draft, Level};
use super::mnesia::Term;

pub(super) const FILE: &str = "built-in-rules.json";

#[derive(Default)]
pub(super) struct RuleSets {
    clients: BTreeMap<String, Vec<Value>>,
    users: BTreeMap<String, Vec<Value>>,
    all: Vec<Value>,
}

impl RuleSets {
    pub(super) fn push(&mut self, owner: RuleOwner<'_>, rule: Value) {
        match owner {
            RuleOwner::Client(id) => self.clients.entry(id.to_owned()).or_default().push(rule),
            RuleOwner::User(name) => self.users.entry(name.to_owned()).or_default().push(rule),
            RuleOwner::All => self.all.push(rule),
        }
    }

    /// Adds a row of an EMQX 5 export. Returns `None` if any part of it is unknown, because leaving
    /// that out could widen a rule.
    pub(super) fn push_row(&mut self, row: &[Term]) -> Option<()> {
        let [owner, Term::List(rules)] = row else { return None };
        let owner = match (owner, owner.fields()) {
            (_, [Term::Int(2), id]) => RuleOwner::Client(string(id)?),
            (_, [Term::Int(1), name]) => RuleOwner::User(string(name)?),
            (Term::Int(0), _) => RuleOwner::All,
            _ => return None,
        };
        for term in rules {
            self.push(owner, rule(term)?);
        }
        Some(())
    }

    /// Adds the file to the draft, and returns its name.
    pub(super) fn write(mut self, draft: &mut Draft) -> String {
        // An empty name cannot be part of a REST path, so its rules become conditional ones.
        let nameless =
            [("clientid_re", self.clients.remove("")), ("username_re", self.users.remove(""))];
        for (field, rules) in nameless.into_iter().rev() {
            let mut rules = rules.unwrap_or_default();
            rules.iter_mut().for_each(|rule| rule[field] = "^$".into());
            self.all.splice(..0, rules);
        }
        let list = |field: &str, sets: BTreeMap<_, _>| {
            Value::from_iter(
                sets.into_iter().map(|(name, rules)| json!({ field: name, "rules": rules })),
            )
        };
        let mut file = json!({});
        file["clients"] = list("clientid", self.clients);
        file["users"] = list("username", self.users);
        if !self.all.is_empty() {
            file["all"] = json!({ "rules": self.all });
        }
        let advice = "is stored in the cluster at the first start; from then on, change these rules over REST";
        draft.note(Level::Differs, FILE, advice);
        draft.add_file(FILE, format!("{file:#}\n"))
    }
}

fn string(term: &Term) -> Option<&str> {
    let (Term::Binary(bytes) | Term::Bytes(bytes)) = term else { return None };
    str::from_utf8(bytes).ok()
}

fn rule(term: &Term) -> Option<Value> {
    let (permission, who, action, topic) = match term.fields() {
        [permission, action, topic] => (permission, None, action, topic),
        [permission, who, action, topic] => (permission, Some(who), action, topic),
        _ => return None,
    };
    let (action, options) = match action.fields() {
        [action, Term::List(options)] => (action, &options[..]),
        _ => (action, &[][..]),
    };
    let topic = match topic.fields() {
        [eq, text] if eq.text() == Some("eq") => format!("eq {}", string(text)?),
        _ => string(topic).map(|text| literal_topic(text).unwrap_or_else(|| text.to_owned()))?,
    };
    let mut rule =
        json!({ "permission": permission.text()?, "action": action.text()?, "topic": topic });
    options.iter().chain(who).try_for_each(|condition| narrow(&mut rule, condition))?;
    Some(rule)
}

/// Adds an option of the action, or a condition on the client, to a rule.
fn narrow(rule: &mut Value, condition: &Term) -> Option<()> {
    let [name, value] = condition.fields() else {
        return (condition.text()? == "all").then_some(());
    };
    let name = name.text()?;
    let (suffix, value) = match (name, value, value.fields()) {
        ("and", Term::List(parts), _) => return parts.iter().try_for_each(|it| narrow(rule, it)),
        ("qos", Term::Bytes(levels), _) => ("", json!(levels)),
        ("qos", Term::Int(level), _) => ("", json!([level])),
        ("retain", Term::Atom(word), _) => {
            ("", word.parse().map_or_else(|_| json!(word), Value::Bool))
        }
        ("clientid" | "username" | "listener" | "zone", _, [re, text])
            if re.text() == Some("re") =>
        {
            ("_re", json!(string(text)?))
        }
        ("ipaddr" | "listener" | "zone", ..) => ("", json!(string(value)?)),
        _ => return None,
    };
    rule.as_object_mut()?.insert(format!("{name}{suffix}"), value).is_none().then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_conditions_convert_and_unknown_ones_fail() {
        let (atom, text) = (|it: &str| Term::Atom(it.into()), |it: &str| Term::Binary(it.into()));
        let pair = |name: &str, value| Term::Tuple(vec![atom(name), value]);
        let with = |who| rule(&Term::Tuple(vec![atom("allow"), who, atom("all"), text("t")]));
        let both = vec![pair("username", pair("re", text("^a"))), pair("ipaddr", text("10.0.0.7"))];
        let converted = with(pair("and", Term::List(both))).unwrap();
        assert_eq!([&converted["username_re"], &converted["ipaddr"]], ["^a", "10.0.0.7"]);
        assert!(with(atom("all")).is_some());
        assert_eq!(with(pair("planet", text("mars"))), None);
    }

    #[test]
    fn percent_levels_of_emqx_5_stay_literal() {
        let atom = |it: &str| Term::Atom(it.into());
        let term = Term::Tuple(vec![atom("allow"), atom("all"), Term::Binary("a/%u/#".into())]);
        assert_eq!(rule(&term).unwrap()["topic"], "a/${%}u/#");
    }
}
