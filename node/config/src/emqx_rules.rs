//! Finds the parts of an EMQX rule file that would mean something else in SpanMQ, and rewrites them.
//!
//! EMQX 4 and SpanMQ read the topic levels `%u` and `%c` as placeholders; EMQX 5 and 6 read them
//! literally. SpanMQ's rules know only the hardened security profile. The grammar of the file is
//! checked by `spanmq_access`.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::error::Problem;
use crate::findings::Findings;
use crate::model::{AclSourceType, Config};
use crate::origin::Origin;

const LITERAL: &str = "EMQX 5 and 6 read the levels %u and %c literally, but here they are \
    placeholders; write ${%}u and ${%}c for the text, or ${username} and ${clientid}";
const NEVER_DENIES: &str = "this rule denies everything with EMQX's legacy security profile, but \
    nothing here; write {deny, all}, or remove it";
const ALWAYS_ALLOWS: &str = "this rule allows nothing with EMQX's legacy security profile, but \
    everything here; remove it, or write {allow, all}";

/// A part of a rule file, and the text that has its meaning in SpanMQ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    pub line: u32,
    range: Range<usize>,
    replacement: String,
    advice: &'static str,
}

/// Returns the parts of a rule file of EMQX 5 or 6 that SpanMQ would read differently, so that it
/// could allow more.
#[must_use]
pub fn differences(text: &str, is_hardened: bool) -> Vec<Difference> {
    let differs = |Part { line, range, kind }| {
        let (replacement, advice) = match (kind, &text[Range::clone(&range)]) {
            (PartKind::Topic, topic) => (literal_topic(topic)?, LITERAL),
            (PartKind::Profile { denies: true }, "legacy") if !is_hardened => {
                ("hardened".into(), NEVER_DENIES)
            }
            (PartKind::Profile { denies: false }, "hardened") if !is_hardened => {
                ("legacy".into(), ALWAYS_ALLOWS)
            }
            (PartKind::Profile { .. }, _) => return None,
        };
        Some(Difference { line, range, replacement, advice })
    };
    parts(text).into_iter().filter_map(differs).collect()
}

/// Applies the [`differences`] of `text` to it. Lines keep their numbers.
#[must_use]
pub fn rewritten(text: &str, differences: &[Difference]) -> String {
    let (mut result, mut done) = (String::new(), 0);
    for Difference { range, replacement, .. } in differences {
        result.extend([&text[done..range.start], replacement]);
        done = range.end;
    }
    result + &text[done..]
}

/// Escapes the levels `%u` and `%c` of a rule's topic. Returns `None` if nothing needs it.
#[must_use]
pub fn literal_topic(topic: &str) -> Option<String> {
    let levels = topic.split('/').map(|level| match level {
        "%u" => "${%}u",
        "%c" => "${%}c",
        other => other,
    });
    Some(Vec::from_iter(levels).join("/")).filter(|it| it != topic && !topic.starts_with("eq "))
}

/// The topics of a rule file, without those in `{eq, …}`.
#[must_use]
pub fn topics(text: &str) -> Vec<&str> {
    let topics = parts(text).into_iter().filter(|part| part.kind == PartKind::Topic);
    topics.map(|part| &text[part.range]).collect()
}

/// Reports the differences in the rule files of a node that starts directly on EMQX's configuration.
pub(crate) fn check(
    config: &Config,
    is_hardened: bool,
    read: &dyn Fn(&Path) -> io::Result<String>,
    findings: &mut Findings,
) {
    let sources = config.authorization.sources.iter();
    let files = sources.filter(|it| it.enable && it.kind == AclSourceType::File);
    for path in files.filter_map(|it| it.path.as_deref()) {
        // An unreadable file is reported by `check::files`.
        for found in differences(&read(path).unwrap_or_default(), is_hardened) {
            let origin = Origin::File { file: path.into(), line: found.line, column: 1 };
            findings.error(origin, Problem::Conflict { message: found.advice.to_owned() });
        }
    }
}

struct Part {
    line: u32,
    range: Range<usize>,
    kind: PartKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartKind {
    /// A string in the list of topics, without its quotes.
    Topic,
    /// The name of a profile in the condition `{security_profile, NAME}`.
    Profile { denies: bool },
}

fn parts(text: &str) -> Vec<Part> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let (bytes, mut parts) = (text.as_bytes(), Vec::new());
    let (mut at, mut line, mut open) = (0, 1_u32, Vec::new());
    // The number of the rule's current element, from 0; whether the rule denies; the last atom.
    let (mut element, mut denies, mut last) = (0_usize, false, "");
    while let Some(&byte) = bytes.get(at) {
        let (start, rest) = (at, &bytes[at + 1..]);
        at += 1;
        let mut atom = None;
        match byte {
            b'%' => at += rest.iter().take_while(|next| **next != b'\n').count(),
            b'{' | b'[' => {
                element = if open.is_empty() { 0 } else { element };
                open.push(byte);
            }
            b'}' | b']' => drop(open.pop()),
            b',' if open.len() == 1 => element += 1,
            b'"' | b'\'' => {
                let Some(length) = quoted_length(rest, byte) else { break };
                let range = at..at + length;
                at += length + 1;
                if byte == b'\'' {
                    atom = Some(range);
                } else if element == 3 && open == b"{[" {
                    parts.push(Part { line, range, kind: PartKind::Topic });
                }
            }
            _ if is_word(&byte) => {
                at += rest.iter().take_while(|next| is_word(next)).count();
                atom = Some(start..at);
            }
            _ => {}
        }
        if let Some(range) = atom {
            let before = std::mem::replace(&mut last, &text[range.clone()]);
            if element == 0 {
                denies = last == "deny";
            } else if before == "security_profile" {
                parts.push(Part { line, range, kind: PartKind::Profile { denies } });
            }
        }
        let breaks = bytes[start..at].iter().filter(|it| **it == b'\n');
        line = breaks.fold(line, |line, _| line.saturating_add(1));
    }
    parts
}

/// The number of bytes before the closing `quote`.
fn quoted_length(bytes: &[u8], quote: u8) -> Option<usize> {
    let mut is_escaped = false;
    bytes.iter().position(|byte| {
        let is_end = !is_escaped && *byte == quote;
        is_escaped = !is_escaped && *byte == b'\\';
        is_end
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str, is_hardened: bool) -> String {
        rewritten(text, &differences(text, is_hardened))
    }

    #[test]
    fn only_whole_levels_of_topic_filters_are_escaped() {
        let same = r#"% {allow, all, all, ["%u"]}. it's "
            {allow, {'or', [{user, "%u"}, {client, "é\"%c"}]}, all, [{eq, "%u"}, "eq a/%u", "a%u"]}.
        "#;
        let text = format!(r#"{same}{{deny, all, {{all, [{{qos, 1}}]}}, ["%c/#", <<"a/%u">>]}}."#);
        let escaped = r#"{deny, all, {all, [{qos, 1}]}, ["${%}c/#", <<"a/${%}u">>]}."#;
        assert_eq!(converted(&text, true), format!("{same}{escaped}"));
        assert_eq!(differences(&text, true)[0].line, 3);
    }

    #[test]
    fn profile_conditions_never_allow_more_than_with_the_legacy_profile() {
        let rule =
            |permission, profile| format!("{{{permission}, {{security_profile, {profile}}}}}.");
        for profile in ["legacy", "hardened"] {
            assert_eq!(converted(&rule("deny", profile), false), rule("deny", "hardened"));
            assert_eq!(converted(&rule("allow", profile), false), rule("allow", "legacy"));
            assert_eq!(differences(&(rule("deny", profile) + &rule("allow", profile)), true), []);
        }
    }
}
