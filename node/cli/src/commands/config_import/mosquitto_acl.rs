//! mosquitto's `acl_file` as a rule file.
//!
//! mosquitto checks a client's own `topic` lines before the `pattern` lines, and within each group the
//! denials first. Here the first matching rule wins, so the rules are sorted that way.

use anyhow::{bail, ensure};
use spanmq_topic::TopicFilter;

use super::draft::quoted;
use super::{first_word, lines};

pub(super) fn convert(text: &str) -> anyhow::Result<String> {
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
        ensure!(TopicFilter::new(topic).is_ok(), "line {number}: {topic:?} is not a topic filter");
        let has_placeholder =
            !is_pattern && topic.split('/').any(|level| matches!(level, "%u" | "%c"));
        ensure!(
            !has_placeholder && !topic.contains("${") && !topic.starts_with("eq "),
            "line {number}: mosquitto reads {topic:?} literally and SpanMQ would not; remove the line, or make it a `pattern` with %u or %c"
        );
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
