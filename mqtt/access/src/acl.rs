//! Access rules (ACL) for publishing and subscribing (A-5…A-7).
//!
//! The first matching rule wins. `$SYS/#` and `$LINK/#` are denied unless an allow rule names them
//! explicitly: `{allow, all}`, a placeholder and `no_match = allow` do not grant access to them.
//!
//! After `{deny, all, subscribe, ["a/b"]}.` a client may still be allowed `a/#`. That subscription is
//! *narrowed*: a [`Reader`] decides on each of its messages.

mod compile;
mod error;
mod expression;
mod inquiry;
mod json;
mod lexer;
mod lint;
mod pattern;
mod reader;
mod rule;
mod set;
mod term;

use std::sync::Arc;

use spanmq_topic::{Subscription, matches};

use crate::client::{Action, ClientInfo, Subject};
pub use error::{AclError, Place};
pub use inquiry::Inquiry;
pub use json::BadClientAcl;
pub use reader::Reader;
use rule::Rule;
pub use set::{BadRule, RuleOwner, RuleSet};

/// Maximum size of a rule file.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Reserved topics, which only a rule that names them explicitly can allow (A-7, A4).
const RESERVED: [&str; 2] = ["$SYS/#", "$LINK/#"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Allow,
    Deny,
}

/// The result of an access check, and its cause. `F` is the name of a rule's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision<F = Arc<str>> {
    pub permission: Permission,
    pub cause: Cause<F>,
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Cause<F = Arc<str>> {
    /// The rule that starts at this file and line matched.
    #[display("the rule at {file}:{line}")]
    Rule { file: F, line: u32 },
    #[display("a superuser may do everything")]
    Superuser,
    /// The topic is under `$SYS/` or `$LINK/`, and no rule allows it explicitly.
    #[display("it needs a rule that explicitly names $SYS/ or $LINK/")]
    Reserved,
    /// No rule matched; `no_match` decided.
    #[display("no rule allows it")]
    NoMatch,
    /// The topic is not a valid topic name or filter.
    #[display("it is not a valid topic")]
    Malformed,
    /// The client is the remote of a cluster link that does not let the topic leave.
    #[display("the send of this client's cluster link does not cover it")]
    LinkSend,
}

impl Decision<&str> {
    /// Copies the name of the rule's file.
    pub fn into_owned(self) -> Decision {
        let cause = match self.cause {
            Cause::Rule { file, line } => Cause::Rule { file: file.into(), line },
            Cause::Superuser => Cause::Superuser,
            Cause::Reserved => Cause::Reserved,
            Cause::NoMatch => Cause::NoMatch,
            Cause::Malformed => Cause::Malformed,
            Cause::LinkSend => Cause::LinkSend,
        };
        Decision { permission: self.permission, cause }
    }
}

impl<F> Decision<F> {
    pub fn is_allowed(&self) -> bool {
        self.permission == Permission::Allow
    }

    /// Returns false if no rule matched, in which case the next rule source may decide.
    pub fn is_final(&self) -> bool {
        !matches!(self.cause, Cause::NoMatch | Cause::Reserved)
    }

    /// The line number of the matching rule, if any.
    #[cfg(test)]
    pub fn rule(&self) -> Option<u32> {
        match self.cause {
            Cause::Rule { line, .. } => Some(line),
            _ => None,
        }
    }
}

/// An ordered list of rules, with a default permission for requests that match none.
#[derive(Debug, Clone)]
pub struct Acl {
    rules: Vec<Rule>,
    /// The rules that can apply to a publish on a topic without a leading `$`. Most checks need no
    /// others.
    for_messages: Vec<Rule>,
    no_match: Permission,
}

impl Acl {
    fn new(rules: Vec<Rule>) -> Self {
        let for_messages = rules.iter().filter(|rule| rule.is_for_messages()).cloned().collect();
        Self { rules, for_messages, no_match: Permission::Deny }
    }

    /// Parses a rule file. `file` is the name shown in errors and decisions. Requests that match no
    /// rule are denied.
    ///
    /// # Errors
    /// [`AclError`] for the first invalid rule, or if the file has no rules (A8).
    pub fn parse(file: &str, text: &str) -> Result<Self, AclError> {
        let file: Arc<str> = file.into();
        if text.len() > FILE_BYTES_MAX {
            return Err(AclError::TooLarge { file, bytes: text.len(), bytes_max: FILE_BYTES_MAX });
        }
        let terms = term::parse_terms(&file, text)?;
        let rules = terms.iter().map(compile::compile_rule).collect::<Result<Vec<_>, _>>()?;
        if rules.is_empty() {
            return Err(AclError::Empty { file });
        }
        Ok(Self::new(rules))
    }

    /// Creates an empty ACL, which applies `no_match` to every topic except the reserved ones.
    pub fn without_rules(no_match: Permission) -> Self {
        Self::new(Vec::new()).with_no_match(no_match)
    }

    /// Sets the permission that applies when no rule matches. It never allows reserved topics.
    #[must_use]
    pub fn with_no_match(mut self, no_match: Permission) -> Self {
        self.no_match = no_match;
        self
    }

    /// Appends the rules of `next`. The `no_match` of `next` is ignored.
    pub fn append(&mut self, next: Self) {
        self.rules.extend(next.rules);
        self.for_messages.extend(next.for_messages);
    }

    /// Describes the rules that are valid but probably do not mean what their author intended.
    pub fn warnings(&self) -> Vec<String> {
        lint::warnings(&self.rules)
    }

    /// The place of the first rule that matches every request, such as `{deny, all}`.
    pub fn catch_all(&self) -> Option<String> {
        self.rules.iter().find(|rule| lint::is_catch_all(rule)).map(lint::place)
    }

    pub fn rule_count(&self) -> usize {
        self.rules.len()
    }

    /// Checks one publish or subscribe request. A shared subscription `$share/G/F` is checked by
    /// its inner filter `F` (A5).
    pub fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision {
        self.check_subject(&client.subject(), action, topic).into_owned()
    }

    /// Like [`Self::check`], but borrows the client and the cause.
    #[inline]
    pub fn check_subject(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
    ) -> Decision<&str> {
        match action {
            Action::Publish { .. } => match spanmq_topic::check_name(topic) {
                Ok(()) => self.decide(client, action, topic),
                Err(_) => Decision { permission: Permission::Deny, cause: Cause::Malformed },
            },
            Action::Subscribe { .. } => match Subscription::parse(topic) {
                Ok(subscription) => self.decide(client, action, subscription.filter()),
                Err(_) => Decision { permission: Permission::Deny, cause: Cause::Malformed },
            },
        }
    }

    /// Whether a rule depends on the listener or the certificate of a connection.
    pub fn needs_connection(&self) -> bool {
        self.rules.iter().any(Rule::needs_connection)
    }

    fn decide(&self, client: &Subject<'_>, action: Action, topic: &str) -> Decision<&str> {
        if client.is_superuser {
            return Decision { permission: Permission::Allow, cause: Cause::Superuser };
        }
        let reserved = is_reserved(topic);
        let is_message = matches!(action, Action::Publish { .. }) && !topic.starts_with('$');
        let rules = if is_message { &self.for_messages } else { &self.rules };
        match rules.iter().find(|rule| rule.applies(client, action, topic, reserved)) {
            Some(rule) => rule.decision(),
            None if reserved => Decision { permission: Permission::Deny, cause: Cause::Reserved },
            None => Decision { permission: self.no_match, cause: Cause::NoMatch },
        }
    }
}

/// Whether a topic name or filter is under `$SYS/` or `$LINK/`.
pub fn is_reserved(topic: &str) -> bool {
    topic.starts_with('$') && RESERVED.iter().any(|reserved| matches(topic, reserved))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod unverified_tests;
