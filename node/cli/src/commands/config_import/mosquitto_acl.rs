//! Converts mosquitto's `acl_file` to a rule file.
//!
//! mosquitto checks a client's own `topic` lines before the `pattern` lines, and within each group the
//! denials first. Here the first matching rule wins, so the rules are sorted that way.

use anyhow::{bail, ensure};
use spanmq_topic::TopicFilter;

use super::draft::{Draft, Level, quoted};
use super::{first_word, lines};

pub(super) fn convert(draft: &mut Draft, text: &str) -> anyhow::Result<String> {
    let (mut user, mut rules) = ("anonymous".to_owned(), Vec::new());
    for (number, line) in lines(text) {
        let (is_pattern, rest) = match first_word(line) {
            ("user", name) if !name.is_empty() => {
                user = format!("{{username, {}}}", quoted(name));
                continue;
            }
            ("topic", rest) => (false, rest),
            ("pattern", rest) => (true, rest),
            _ => bail!("line {number}: expected `user NAME`, `topic …` or `pattern …`"),
        };
        let (permission, action, topic) = match first_word(rest) {
            (topic, "") | ("readwrite", topic) => ("allow", "all", topic),
            ("read", topic) => ("allow", "subscribe", topic),
            ("write", topic) => ("allow", "publish", topic),
            ("deny", topic) => ("deny", "all", topic),
            _ => bail!("line {number}: the access must be read, write, readwrite or deny"),
        };
        if let Some((level, advice)) = shared_filter_note(topic) {
            draft.note(level, format!("acl_file:{number}"), advice);
            continue;
        }
        ensure!(TopicFilter::new(topic).is_ok(), "line {number}: {topic:?} is not a topic filter");
        // Replace with `+` the levels that mosquitto reads literally but a rule file would not.
        let is_special = |level: &str| {
            !is_pattern && matches!(level, "%u" | "%c")
                || level.contains("${")
                || level.starts_with("eq ")
        };
        let widened = Vec::from_iter(
            topic.split('/').map(|level| if is_special(level) { "+" } else { level }),
        )
        .join("/");
        if widened != topic {
            let advice = "mosquitto reads %u, %c and ${ literally here. A grant is left out, and a denial covers any text in that \
                          level; in acl.conf, ${username} and ${clientid} stand for the client's names";
            draft.note(Level::Action, format!("acl_file:{number}"), advice);
            if permission == "allow" {
                continue;
            }
        }
        let topic = &*widened;
        let (who, topic) = match is_pattern {
            true => ("all", topic.replace("%u", "${username}").replace("%c", "${clientid}")),
            false => (user.as_str(), topic.to_owned()),
        };
        rules.push((
            (is_pattern, permission == "allow"),
            format!("{{{permission}, {who}, {action}, [{}]}}.\n", quoted(&topic)),
        ));
    }
    rules.sort_by_key(|(rank, _)| *rank);
    let rules: String = rules.into_iter().map(|(_, rule)| rule).collect();
    Ok(format!(
        "%% From mosquitto's acl_file. The first matching rule wins.\n{rules}{{deny, all}}.\n"
    ))
}

/// Why a line is left out if its topic is that of a shared subscription.
fn shared_filter_note(topic: &str) -> Option<(Level, &'static str)> {
    match topic.split_once('/')?.0 {
        "$share" => Some((
            Level::Dropped,
            "has no effect in mosquitto either: the rules for FILTER also apply to \
             $share/GROUP/FILTER",
        )),
        "$queue" => Some((
            Level::Action,
            "left out, because $queue/FILTER is a shared subscription here, to which the rules \
             for FILTER apply; rename topics that begin with $queue/",
        )),
        _ => None,
    }
}
