//! A compiled rule, and how it is matched against a request.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use spanmq_topic::{is_subset, matches};

use super::expression::Expression;
use super::pattern::TopicPattern;
use super::{Cause, Decision, Permission};
use crate::client::{Action, Subject};

#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) file: Arc<str>,
    pub(super) line: u32,
    pub(super) permission: Permission,
    pub(super) who: ClientMatcher,
    pub(super) actions: ActionMatcher,
    pub(super) topics: Topics,
    /// Whether the rule is in the rule set of one username.
    pub(super) is_of_user: bool,
}

#[derive(Debug, Clone)]
pub(super) enum ClientMatcher {
    All,
    /// Matches no client. Used for rules of EMQX's `legacy` security profile.
    Nobody,
    /// A client without a username.
    Anonymous,
    Username(Text),
    ClientId(Text),
    Attribute(String, Text),
    Zone(Text),
    Listener(Text),
    Address(Vec<IpNet>),
    Every(Vec<ClientMatcher>),
    Any(Vec<ClientMatcher>),
}

/// `"text"` or `{re, "regex"}`.
#[derive(Debug, Clone)]
pub(super) enum Text {
    Equal(String),
    /// A regular expression, which may match anywhere in the value (unanchored).
    Like(Expression),
}

impl Text {
    fn accepts(&self, value: Option<&str>) -> bool {
        value.is_some_and(|value| match self {
            Self::Equal(text) => text == value,
            Self::Like(regex) => regex.is_match(value),
        })
    }
}

impl ClientMatcher {
    fn needs_connection(&self) -> bool {
        match self {
            Self::Zone(_) | Self::Listener(_) => true,
            Self::Every(parts) | Self::Any(parts) => parts.iter().any(Self::needs_connection),
            _ => false,
        }
    }

    pub(super) fn is(&self, client: &Subject<'_>) -> bool {
        match self {
            Self::All => true,
            Self::Nobody => false,
            Self::Anonymous => client.username.is_none(),
            Self::Username(text) => text.accepts(client.username),
            Self::ClientId(text) => text.accepts(Some(client.client_id)),
            Self::Attribute(name, text) => text.accepts(client.attribute(name)),
            Self::Zone(text) => text.accepts(Some(client.zone)),
            Self::Listener(text) => text.accepts(Some(client.listener)),
            Self::Address(nets) => {
                // Convert IPv4-mapped addresses to IPv4, because a dual-stack socket shows IPv4
                // clients as ::ffff:a.b.c.d.
                let ip: IpAddr = client.peer_ip.to_canonical();
                nets.iter().any(|net| net.contains(&ip))
            }
            Self::Every(all) => all.iter().all(|who| who.is(client)),
            Self::Any(any) => any.iter().any(|who| who.is(client)),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ActionMatcher {
    pub(super) publish: bool,
    pub(super) subscribe: bool,
    /// Whether the rule matches each QoS level, indexed by QoS.
    pub(super) qos: [bool; 3],
    /// The required retain flag; `None` matches both. Applies to publishes only.
    pub(super) retain: Option<bool>,
}

impl ActionMatcher {
    pub(super) fn is(&self, action: Action) -> bool {
        let with = |qos: u8| self.qos.get(usize::from(qos)).copied().unwrap_or(false);
        match action {
            Action::Publish { qos, retain } => {
                self.publish && with(qos) && self.retain.is_none_or(|wanted| wanted == retain)
            }
            Action::Subscribe { qos } => self.subscribe && with(qos),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum Topics {
    All,
    List(Vec<TopicPattern>),
}

impl Rule {
    pub(super) fn decision(&self) -> Decision<&str> {
        Decision {
            permission: self.permission,
            cause: Cause::Rule { file: &self.file, line: self.line },
        }
    }

    pub(super) fn needs_connection(&self) -> bool {
        self.who.needs_connection()
            || matches!(&self.topics, Topics::List(all) if all.iter().any(TopicPattern::needs_connection))
    }

    /// Whether the rule can apply to a publish on a topic without a leading `$`.
    pub(super) fn is_for_messages(&self) -> bool {
        self.actions.publish
            && !matches!(&self.topics, Topics::List(all) if all.iter().all(TopicPattern::has_dollar))
    }

    /// Whether the rule matches this client, action and topic.
    pub(super) fn applies(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
        reserved: bool,
    ) -> bool {
        self.holds_for(client, |client| self.applies_as_named(client, action, topic, reserved))
    }

    /// Whether a condition of the rule holds for the client. An unverified username can only take
    /// rights away: the condition of an allow must also hold without it, and that of a deny may.
    #[inline]
    pub(super) fn holds_for(
        &self,
        client: &Subject<'_>,
        condition: impl Fn(&Subject<'_>) -> bool,
    ) -> bool {
        let holds = condition(client);
        if holds == (self.permission == Permission::Deny) || !client.has_unverified_username() {
            return holds;
        }
        !self.is_of_user && condition(&Subject { username: None, ..*client })
    }

    fn applies_as_named(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
        reserved: bool,
    ) -> bool {
        // Check an exact username first, because that is cheaper than matching topics. This speeds
        // up long files with rules per user.
        if matches!(self.who, ClientMatcher::Username(Text::Equal(_))) && !self.who.is(client) {
            return false;
        }
        // Check the client last, because regular expressions on client IDs and usernames cost the
        // most.
        self.actions.is(action)
            && self.matches_topic(client, action, topic, reserved)
            && self.who.is(client)
    }

    pub(super) fn matches_topic(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
        reserved: bool,
    ) -> bool {
        match (&self.topics, self.permission) {
            // a rule for all topics does not allow `$SYS` or `$LINK` topics; a rule must name
            // them explicitly.
            (Topics::All, Permission::Allow) => !reserved,
            (Topics::All, Permission::Deny) => true,
            (Topics::List(patterns), Permission::Deny) => patterns
                .iter()
                .any(|pattern| pattern.accepts(client, topic, |filter| matches(topic, filter))),
            (Topics::List(patterns), Permission::Allow) => patterns.iter().any(|pattern| {
                (!reserved || pattern.has_fixed_first_level())
                    && pattern.accepts(client, topic, |filter| match action {
                        Action::Publish { .. } => matches(topic, filter),
                        Action::Subscribe { .. } => grants(topic, filter),
                    })
                    && !pattern.is_shared()
            }),
        }
    }
}

/// Whether a rule for `filter` may grant the subscription `requested`.
///
/// A-5 matches the requested filter as if it were a topic name. By itself that would let a rule for
/// `a/+` grant `a/#`, so the rule's filter must also cover every topic of the request. `#` is
/// tested as `+/#`, which matches the same topics.
fn grants(requested: &str, filter: &str) -> bool {
    let widest = if requested == "#" { "+/#" } else { requested };
    matches(requested, filter) && is_subset(widest, filter)
}
