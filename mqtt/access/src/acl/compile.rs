//! Compiles parsed Erlang terms into rules, following the grammar of A-5.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Permission;
use super::error::AclError;
use super::expression::Expression;
use super::pattern::{BadPattern, TopicPattern};
use super::rule::{ActionMatcher, ClientMatcher, Rule, Text, Topics};
use super::term::{Kind, Term};

const WHO: &str = "a client condition (Who): all, {username, X}, {clientid, X}, {ipaddr, \"CIDR\"}, {ipaddrs, [\"CIDR\"]}, \
    {client_attr, \"Name\", X}, {zone, X}, {listener, X}, anonymous, {'and', [Who]} or {'or', [Who]}";
const ACTION: &str =
    "an action: publish, subscribe, all, or {Action, [{qos, 0..2}, {retain, true|false|all}]}";
const TOPICS: &str = "topics: all, or a list of \"filter\", {eq, \"filter\"}";
const RULE: &str = "a rule: {allow|deny, Who, Action, Topics}, {allow|deny, all} or \
    {allow|deny, {security_profile, legacy|hardened}}";

pub(super) fn compile_rule(term: &Term) -> Result<Rule, AclError> {
    let everything = ActionMatcher { publish: true, subscribe: true, qos: [true; 3], retain: None };
    let items = term.tuple().ok_or_else(|| term.unexpected(RULE))?;
    let (permission, who, actions, topics) = match items {
        [permission, who] => (permission, short_who(who)?, everything, Topics::All),
        [permission, who, action, topics] => {
            (permission, compile_who(who)?, compile_action(action)?, compile_topics(topics)?)
        }
        _ => return Err(term.unexpected(RULE)),
    };
    let permission = match permission.atom() {
        Some("allow") => Permission::Allow,
        Some("deny") => Permission::Deny,
        _ => return Err(permission.unexpected("allow or deny")),
    };
    Ok(Rule {
        file: term.at.file.clone(),
        line: term.at.line,
        permission,
        who,
        actions,
        topics,
        is_of_user: false,
    })
}

/// Compiles the client condition of a two-element rule such as `{allow, all}`.
fn short_who(term: &Term) -> Result<ClientMatcher, AclError> {
    match (term.atom(), term.tuple()) {
        (Some("all"), _) => Ok(ClientMatcher::All),
        (_, Some([name, profile])) if name.atom() == Some("security_profile") => {
            match profile.atom() {
                // Match every client, because SpanMQ always behaves like EMQX's `hardened` security
                // profile.
                Some("hardened") => Ok(ClientMatcher::All),
                Some("legacy") => Ok(ClientMatcher::Nobody),
                _ => Err(profile.unexpected("legacy or hardened")),
            }
        }
        _ => Err(term
            .unexpected("all or {security_profile, legacy|hardened}; other rules have four parts")),
    }
}

fn compile_who(term: &Term) -> Result<ClientMatcher, AclError> {
    match term.atom() {
        Some("all") => return Ok(ClientMatcher::All),
        Some("anonymous") => return Ok(ClientMatcher::Anonymous),
        _ => {}
    }
    let items = term.tuple().ok_or_else(|| term.unexpected(WHO))?;
    let (name, values) = items.split_first().ok_or_else(|| term.unexpected(WHO))?;
    match (name.atom(), values) {
        (Some("username" | "user"), [text]) => Ok(ClientMatcher::Username(compile_text(text)?)),
        (Some("clientid" | "client"), [text]) => Ok(ClientMatcher::ClientId(compile_text(text)?)),
        (Some("zone"), [text]) => Ok(ClientMatcher::Zone(compile_text(text)?)),
        (Some("listener"), [text]) => Ok(ClientMatcher::Listener(compile_text(text)?)),
        (Some("client_attr"), [name, text]) => {
            let name = name.text("the name of a client attribute in double quotes")?;
            Ok(ClientMatcher::Attribute(name.to_owned(), compile_text(text)?))
        }
        (Some("ipaddr"), [net]) => Ok(ClientMatcher::Address(vec![compile_net(net)?])),
        (Some("ipaddrs"), [nets]) => {
            let nets = nets.list("a list of addresses such as [\"10.0.0.0/8\"]")?;
            Ok(ClientMatcher::Address(nets.iter().map(compile_net).collect::<Result<_, _>>()?))
        }
        (Some("and"), [members]) => Ok(ClientMatcher::Every(compile_operands(members)?)),
        (Some("or"), [members]) => Ok(ClientMatcher::Any(compile_operands(members)?)),
        _ => Err(term.unexpected(WHO)),
    }
}

/// Compiles the operands of `'and'` or `'or'`. An empty list is rejected: it would match all
/// clients or none, which is never intended.
fn compile_operands(term: &Term) -> Result<Vec<ClientMatcher>, AclError> {
    match term.list("a list of client conditions")? {
        [] => Err(term.unexpected("a list with at least one client condition")),
        members => members.iter().map(compile_who).collect(),
    }
}

fn compile_net(term: &Term) -> Result<IpNet, AclError> {
    const EXPECTED: &str = "an address such as \"10.0.0.0/8\", \"192.0.2.7\" or \"2001:db8::/32\"";
    let text = term.text(EXPECTED)?;
    parse_net(text).ok_or_else(|| term.unexpected(EXPECTED))
}

pub(super) fn parse_net(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

fn compile_text(term: &Term) -> Result<Text, AclError> {
    const EXPECTED: &str = "a text in double quotes or {re, \"regular expression\"}";
    if let Kind::Text(text) = &term.kind {
        return Ok(Text::Equal(text.clone()));
    }
    let Some([name, pattern]) = term.tuple() else { return Err(term.unexpected(EXPECTED)) };
    if name.atom() != Some("re") {
        return Err(term.unexpected(EXPECTED));
    }
    let text = pattern.text("a regular expression in double quotes")?;
    // Not the compact form: any client could make the node compile all rules of a file at once.
    match Expression::new(text) {
        Ok(regex) => Ok(Text::Like(regex)),
        Err(source) => {
            let (at, pattern) = (pattern.at.clone(), text.chars().take(200).collect());
            Err(if is_unsupported(text, &source) {
                AclError::UnsupportedPattern { at, pattern, source }
            } else {
                AclError::BadPattern { at, pattern, source }
            })
        }
    }
}

/// Whether the pattern is valid PCRE that the `regex` crate rejects because it needs backtracking.
fn is_unsupported(pattern: &str, error: &regex::Error) -> bool {
    let message = error.to_string();
    message.contains("look-around")
        || message.contains("backreference")
        || ["(?>", "(?(", "(?R", "(?&", "(?|", "*+", "++", "?+"]
            .iter()
            .any(|form| pattern.contains(form))
}

fn compile_action(term: &Term) -> Result<ActionMatcher, AclError> {
    let (action, options): (&Term, &[Term]) = match (&term.kind, term.tuple()) {
        (Kind::Atom(_), _) => (term, &[]),
        (_, Some([action, options])) => {
            (action, options.list("a list of {qos, …} and {retain, …}")?)
        }
        _ => return Err(term.unexpected(ACTION)),
    };
    let (publish, subscribe) = match action.atom() {
        Some("publish") => (true, false),
        Some("subscribe") => (false, true),
        // `pubsub` is the EMQX 4 name for `all`.
        Some("all" | "pubsub") => (true, true),
        _ => return Err(action.unexpected(ACTION)),
    };
    let mut actions = ActionMatcher { publish, subscribe, qos: [true; 3], retain: None };
    for option in options {
        const EXPECTED: &str = "{qos, 0..2 or a list of them} or {retain, true|false|all}";
        let Some([name, value]) = option.tuple() else { return Err(option.unexpected(EXPECTED)) };
        match name.atom() {
            Some("qos") => actions.qos = compile_qos(value)?,
            Some("retain") => {
                actions.retain = match value.atom() {
                    Some("true") => Some(true),
                    Some("false") => Some(false),
                    Some("all") => None,
                    _ => return Err(value.unexpected("true, false or all")),
                }
            }
            _ => return Err(option.unexpected(EXPECTED)),
        }
    }
    Ok(actions)
}

fn compile_qos(term: &Term) -> Result<[bool; 3], AclError> {
    let levels = match &term.kind {
        Kind::List(levels) if !levels.is_empty() => levels.as_slice(),
        _ => std::slice::from_ref(term),
    };
    let mut qos = [false; 3];
    for level in levels {
        let slot = match level.kind {
            Kind::Int(number) => usize::try_from(number).ok().and_then(|index| qos.get_mut(index)),
            _ => None,
        };
        *slot.ok_or_else(|| level.unexpected("a QoS: 0, 1 or 2"))? = true;
    }
    Ok(qos)
}

fn compile_topics(term: &Term) -> Result<Topics, AclError> {
    if term.atom() == Some("all") {
        return Ok(Topics::All);
    }
    match term.list(TOPICS)? {
        [] => Err(term.unexpected("a list with at least one topic, or all")),
        topics => Ok(Topics::List(topics.iter().map(compile_topic).collect::<Result<_, _>>()?)),
    }
}

fn compile_topic(term: &Term) -> Result<TopicPattern, AclError> {
    const EXPECTED: &str = "\"filter\" or {eq, \"filter\"}";
    let (text, literal) = match &term.kind {
        Kind::Text(text) => match text.strip_prefix("eq ") {
            Some(rest) => (rest, true),
            None => (text.as_str(), false),
        },
        Kind::Tuple(items) => match items.as_slice() {
            [name, text] if name.atom() == Some("eq") => {
                (text.text("a filter in double quotes")?, true)
            }
            _ => return Err(term.unexpected(EXPECTED)),
        },
        _ => return Err(term.unexpected(EXPECTED)),
    };
    TopicPattern::parse(text, literal).map_err(|bad| match bad {
        BadPattern::Filter(source) => AclError::BadFilter {
            at: term.at.clone(),
            filter: text.chars().take(200).collect(),
            source,
        },
        BadPattern::Placeholder(name) => AclError::Unexpected {
            at: term.at.clone(),
            found: format!("the placeholder {:?}", name.chars().take(40).collect::<String>()),
            expected:
                "${username}, ${clientid}, ${cert_common_name}, ${client_attrs.NAME} or ${zone}"
                    .to_owned(),
        },
    })
}
