//! Removes what may be a secret from the files of a support bundle.
//!
//! Its sources already mask passwords and keys. A bundle leaves the operator's hands, so this also
//! masks what the API shows to its own users. It goes by names and shapes, not by the values of
//! known secrets: masking every `admin` would reveal that this is a password.

use serde_json::Value;
use spanmq_link_protocol::config::REDACTED;

/// Fields in which every value is masked. Many devices send a token as their username.
const SECRET_FIELDS: [&str; 7] =
    ["body", "headers", "password", "secret", "token", "username", "verify_claims"];
/// The templates of a Kafka record, which can hold a fixed key like an HTTP body.
const KAFKA_TEMPLATES: [&str; 2] = ["key", "value"];
/// Fields that hold a URL or a part of one.
const ADDRESS_FIELDS: [&str; 5] = ["endpoint", "issuer", "server", "url", "websocket_path"];
/// How a link's reason begins, and what then introduces a text of the remote. That text may repeat
/// a login, a URL or a payload. Both have three characters between them.
const REMOTE_TEXTS: [(&str, &str); 2] = [("reason code 0", ": "), ("status ", ", to ")];
/// What precedes a username: in the name of a user's rule set, and in the rule that a link advises.
const BEFORE_USERNAME: [&str; 2] = ["built_in_database/users/", "{username, "];
/// How invitations, join tokens, cluster secrets and JSON Web Tokens begin.
const TOKEN_PREFIXES: [&str; 4] = ["spanmq-link-", "spanmq-join-", "spanmq-secret-", "eyJ"];
/// A word is a token if it has one of those prefixes and at least this length. Names are shorter.
const TOKEN_BYTES_MIN: usize = 40;

pub(super) fn scrub(value: &mut Value) {
    scrub_field("", value, false);
}

/// `key` is the name of the field, or the dotted key of a setting.
fn scrub_field(key: &str, value: &mut Value, is_secret: bool) {
    let is_secret = is_secret || key.split('.').any(|name| SECRET_FIELDS.contains(&name));
    let is_address = key.rsplit('.').next().is_some_and(|name| ADDRESS_FIELDS.contains(&name));
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let is_template = key == "kafka" && KAFKA_TEMPLATES.contains(&name.as_str());
                scrub_field(name, field, is_secret || is_template);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| scrub_field(key, item, is_secret)),
        Value::String(_) | Value::Number(_) if is_secret => *value = REDACTED.into(),
        Value::String(text) if is_address => *text = addresses(text),
        Value::String(text) => *text = sentence(text),
        _ => {}
    }
}

fn sentence(text: &str) -> String {
    let after = |&(start, end): &(&str, &str)| {
        let mut ends = text.match_indices(start).map(|(at, _)| at + start.len() + 3);
        let at = ends.find(|at| text.get(*at..).is_some_and(|rest| rest.starts_with(end)))?;
        Some(at + end.len())
    };
    let username = BEFORE_USERNAME.iter().filter_map(|it| Some(text.find(it)? + it.len()));
    let cuts = REMOTE_TEXTS.iter().filter_map(after).chain(text.find("-----BEGIN"));
    let cut = cuts.chain(username).min();
    let words: Vec<_> = text[..cut.unwrap_or(text.len())].split(' ').map(word).collect();
    words.join(" ") + cut.map_or("", |_| REDACTED)
}

fn word(word: &str) -> String {
    let has_token =
        |start: &&str| word.find(*start).is_some_and(|at| word.len() - at >= TOKEN_BYTES_MIN);
    if TOKEN_PREFIXES.iter().any(has_token) {
        REDACTED.to_owned()
    } else if word.contains("://") {
        addresses(word)
    } else {
        word.to_owned()
    }
}

/// Keeps the schemes, hosts and ports of a list of addresses, up to the first path or query.
fn addresses(text: &str) -> String {
    let is_end = |&(at, found): &(usize, &str)| {
        let is_scheme =
            text[..at].ends_with(":/") || text[..at].ends_with(':') && text[at..].starts_with("//");
        found != "/" || !is_scheme
    };
    let end = text.match_indices(['/', '?', '#']).find(is_end).map_or(text.len(), |(at, _)| at);
    match text.split_at(end) {
        // A login may itself contain a slash, so its start looks like a host.
        (_, rest) if rest.contains('@') => REDACTED.to_owned(),
        (hosts, rest) => {
            let rest = if rest.len() > 1 { format!("/{REDACTED}") } else { rest.to_owned() };
            match hosts.rsplit_once('@') {
                Some((_, host)) => format!("{REDACTED}@{host}{rest}"),
                None => format!("{hosts}{rest}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_lose_their_login_path_and_query() {
        for (given, kept) in [
            ("a:1883, b:1883", "a:1883, b:1883"),
            ("mqtts://a:1,mqtts://[::1]:2/", "mqtts://a:1,mqtts://[::1]:2/"),
            ("https://h/hooks/T0/secret?a=1,b", "https://h/******"),
            ("h?token=secret", "h/******"),
            ("https://ann:secret@h:1", "******@h:1"),
            ("https://ann:sec/ret@h", "******"),
        ] {
            assert_eq!(addresses(given), kept);
        }
    }

    #[test]
    fn sentences_lose_urls_tokens_keys_and_texts_of_remotes() {
        let token = format!("client \"spanmq-link-{}\" left", "a".repeat(60));
        for (given, kept) in [
            ("cannot reach http://h/?key=1 again", "cannot reach http://h/****** again"),
            ("refused (reason code 0x87: secret is wrong)", "refused (reason code 0x87: ******"),
            (
                "refused (reason code 0x87) by spanmq-link-1",
                "refused (reason code 0x87) by spanmq-link-1",
            ),
            ("moved (status 302, to /secret/)", "moved (status 302, to ******"),
            ("key -----BEGIN PRIVATE KEY-----\nsecret", "key ******"),
            ("status üü", "status üü"),
            ("built_in_database/users/a token:1: mistaken", "built_in_database/users/******"),
            (token.as_str(), "client ****** left"),
        ] {
            assert_eq!(sentence(given), kept);
        }
    }

    #[test]
    fn secret_fields_keep_only_their_names() {
        let mut file = json!([{
            "http": { "headers": { "x-tenant": 7 }, "body": "a", "method": "POST" },
            "kafka": { "value": "a", "topic": "t" },
            "authentication.1.url": "h/a",
            "authentication.1.headers.x": "a",
            "username": null,
        }]);
        scrub(&mut file);
        let expected = json!([{
            "http": { "headers": { "x-tenant": REDACTED }, "body": REDACTED, "method": "POST" },
            "kafka": { "value": REDACTED, "topic": "t" },
            "authentication.1.url": "h/******",
            "authentication.1.headers.x": REDACTED,
            "username": null,
        }]);
        assert_eq!(file, expected);
    }
}
