//! Puts validation errors into words. Their JSON keeps EMQX's codes and Erlang types, which
//! programs read; people get this text.

use serde_json::Value;

use super::ValidationError;

impl ValidationError {
    /// What is wrong, without the path.
    pub fn explain(&self) -> String {
        let field = self.path.iter().flatten().last().map_or("", String::as_str);
        problem(field, &Value::Object(self.body.clone()))
    }
}

/// Formats an error message of the API as one line. A message that is not a JSON array or object is
/// returned unchanged.
pub fn explain_errors(message: &str) -> String {
    let errors = match serde_json::from_str(message) {
        Ok(Value::Array(errors)) => errors,
        Ok(error @ Value::Object(_)) => vec![error],
        _ => return message.to_owned(),
    };
    let sentence = |error: &Value| {
        let path = error["path"].as_str().unwrap_or_default();
        let path = path.trim_start_matches("root").trim_start_matches('.');
        let problem = problem(path.rsplit('.').next().unwrap_or_default(), error);
        if path.is_empty() { problem } else { format!("{path}: {problem}") }
    };
    errors.iter().map(sentence).collect::<Vec<_>>().join("; ")
}

/// Omits the value, which may be a secret.
fn problem(field: &str, error: &Value) -> String {
    let reason = &error["reason"];
    let what = match reason.as_str() {
        // The advice says all that a code such as `invalid_method` would.
        Some(_) if error["advice"].is_string() => return list(&error["advice"]),
        Some("unknown_fields") => {
            let [unknown, valid] =
                ["unknown", "unmatched"].map(|it| list(&error[it]).replace(',', ", "));
            let valid =
                if valid.is_empty() { valid } else { format!("; other valid fields: {valid}") };
            format!("unknown fields (unknown: {unknown}{valid})")
        }
        Some(code) => words(code) + &details(error),
        None if error["expected_data_type"] == "array" => "expected a list in brackets".to_owned(),
        None => match (reason["expected"].as_str(), reason.as_object()) {
            (Some(types), _) => format!("expected {}", expected(field, types)),
            (None, Some(parts)) => {
                let details = parts.iter().filter(|(name, _)| *name != "reason");
                let details = Vec::from_iter(details.map(|(_, value)| list(value))).join("; ");
                format!("{}: {details}", words(reason["reason"].as_str().unwrap_or("invalid")))
            }
            (None, None) => "the value is not valid".to_owned(),
        },
    };
    error["advice"].as_str().map_or_else(|| what.clone(), |advice| format!("{what}. {advice}"))
}

/// The further fields of an error, such as the `cause` of an unusable TLS file and its `node`.
fn details(error: &Value) -> String {
    const OMITTED: [&str; 6] = ["kind", "path", "reason", "value", "expected", "got"];
    let fields = error.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| !OMITTED.contains(&name.as_str()));
    let texts = Vec::from_iter(fields.map(|(name, value)| format!("{name}: {}", list(value))));
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join("; ")) }
}

/// Formats a text, a list of names, or names with the code of each one's problem.
fn list(value: &Value) -> String {
    let cause = |(name, code): (&String, &Value)| format!("{name} ({})", words(&list(code)));
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(list)).join(", "),
        Value::Object(causes) => Vec::from_iter(causes.iter().map(cause)).join(", "),
        other => other.to_string(),
    }
}

/// Translates Erlang types such as `pos_integer() | infinity`.
fn expected(field: &str, types: &str) -> String {
    let one = |name: &str| match (name, field, name.split_once("..")) {
        // EMQX's types for these two lack the upper limit.
        ("pos_integer()", "pool_size", _) => "a whole number from 1 to 1024".to_owned(),
        ("non_neg_integer()", "depth", _) => "a whole number from 0 to 255".to_owned(),
        ("pos_integer()", ..) => "a whole number above 0".to_owned(),
        ("non_neg_integer()", ..) => "a whole number, 0 or more".to_owned(),
        ("string()", ..) => "text".to_owned(),
        (.., Some((least, most))) => format!("a whole number from {least} to {most}"),
        _ => format!("`{name}`"),
    };
    Vec::from_iter(types.split(" | ").map(one)).join(" or ")
}

fn words(code: &str) -> String {
    let words = match code {
        "required_field" => "this field is required",
        "not_a_enum_symbol" => "this is not one of the allowed values",
        "bad_value_for_struct" => "expected a section in braces",
        "Unable to parse boolean value" => "expected true or false",
        "cluster_link_to_self" => "this is the name of this cluster; give that of the remote",
        "mqtts_requires_ssl_enable" => "an address with TLS needs ssl.enable = true",
        "duplicated_cluster_links" => "several links have the same name",
        "duplicated_server_and_clientid" => "these links have the same server and clientid",
        "several_login_sources" => {
            "a cluster copies logins from one link; change the former one first"
        }
        "invalid_topics" => "invalid topic filters",
        "redundant_topics" => "other filters already cover these",
        "topic_invalid_#" => "# must be the last level",
        "topic_invalid_char" => "a wildcard must be a whole level, and NUL is not allowed",
        "topic_not_allowed" => "it overlaps $LINK/#",
        "share_not_allowed" => "it is a shared subscription",
        sentence if sentence.contains(' ') => sentence,
        code => return code.replace('_', " "),
    };
    words.to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::{ParseContext, PathBase, all_errors_text, merge, parse_create};

    fn refusal(fields: &Value) -> String {
        let mut link = json!({ "name": "eu", "server": "h:1", "topics": [] });
        merge(&mut link, fields);
        let errors = parse_create(&link, ParseContext { local_cluster: "us" }).unwrap_err();
        explain_errors(&all_errors_text(&errors, PathBase::Create))
    }

    #[test]
    fn refused_links_are_explained_without_codes_or_erlang_types() {
        for (fields, text) in [
            (json!({ "max_inflight": -1 }), "max_inflight: expected a whole number, 0 or more"),
            (json!({ "pool_size": 1_025 }), "pool_size: expected a whole number from 1 to 1024"),
            (
                json!({ "ssl": { "depth": 256 } }),
                "ssl.depth: expected a whole number from 0 to 255",
            ),
            (json!({ "clientid": [] }), "clientid: expected text"),
            (json!({ "topics": "a" }), "topics: expected a list in brackets"),
            (json!({ "ssl": 1 }), "ssl: expected a section in braces"),
            (
                json!({ "topics": ["a/#", "a/b_c"] }),
                "topics: other filters already cover these: a/b_c",
            ),
            (
                json!({ "topics": ["#/a"] }),
                "topics: invalid topic filters: #/a (# must be the last level)",
            ),
            (
                json!({ "ssl": { "verify": "x" } }),
                "ssl.verify: this is not one of the allowed values",
            ),
            (
                json!({ "buffer": { "replay_rate": 0 } }),
                "buffer.replay_rate: expected a whole number above 0 or `infinity`",
            ),
            (
                json!({ "resource_opts": { "worker_pool_size": 0 } }),
                "resource_opts.worker_pool_size: expected a whole number from 1 to 1024",
            ),
        ] {
            assert_eq!(refusal(&fields), text);
        }
    }

    #[test]
    fn errors_are_formatted_with_their_path_and_without_their_value() {
        let errors = json!([
            { "path": "cluster.links.2", "reason": "unknown_fields", "unknown": "pass_word", "unmatched": "a,b_c" },
            { "path": "root.server", "reason": "bad_port_number", "value": "secret" },
            { "path": "http.method", "reason": "invalid_method", "advice": "Use POST." },
        ]);
        let expected = "cluster.links.2: unknown fields (unknown: pass_word; other valid fields: a, b_c); \
                        server: bad port number; http.method: Use POST.";
        assert_eq!(explain_errors(&errors.to_string()), expected);
        let tls = json!({ "path": "ssl", "reason": "bad_ssl_config", "cause": "no /c.pem" });
        assert_eq!(explain_errors(&tls.to_string()), "ssl: bad ssl config (cause: no /c.pem)");
        assert_eq!(explain_errors("no JSON"), "no JSON");
    }
}
