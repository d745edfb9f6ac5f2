//! EMQX's HTTP and Kafka actions. Each becomes a link, which sends the topics of the rules that use it.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use spanmq_link_protocol::config::{ParseContext, TopicList, parse_file};
use spanmq_link_protocol::topics::{CLIENT_CONNECTED, CLIENT_DISCONNECTED};

use super::draft::{Draft, Level};

const HTTP: &str = "http";
const KAFKA: &str = "kafka_producer";
const SSL_KEYS: [&str; 7] =
    ["enable", "verify", "cacertfile", "certfile", "keyfile", "password", "server_name_indication"];

/// The kind and name of an EMQX action.
type Action = (&'static str, String);

/// Converts EMQX's rules and its HTTP and Kafka connectors and actions into links, in the
/// configuration that is being imported (`draft`).
pub(super) fn convert(draft: &mut Draft) {
    let mut take = |section: &str, key: &str| {
        let object = draft.config.get_mut(section).and_then(Value::as_object_mut);
        object.and_then(|all| all.shift_remove(key)).unwrap_or_default()
    };
    let rules = take("rule_engine", "rules");
    let [connectors, actions] = ["connectors", "actions"]
        .map(|section| json!({ HTTP: take(section, HTTP), KAFKA: take(section, KAFKA) }));
    let mut filters = filters_by_action(draft, &rules);
    let mut links: Vec<Value> = Vec::new();
    for kind in [HTTP, KAFKA] {
        for (name, action) in actions[kind].as_object().into_iter().flatten() {
            let at = format!("actions.{kind}.{name}");
            let Some(send) = filters.remove(&(kind, name.clone())) else {
                draft.note(Level::Action, at, "not converted, because no converted rule uses it");
                continue;
            };
            let connector = &connectors[kind][action["connector"].as_str().unwrap_or_default()];
            let is_taken = links.iter().any(|link| link["name"] == **name);
            let name = if is_taken { format!("{name}-kafka") } else { name.clone() };
            match link(kind, &name, connector, action, &send) {
                Ok(link) => {
                    note_differences(draft, kind, &at);
                    links.push(link);
                }
                Err(why) => draft.note(Level::Action, at, &format!("not converted: {why}")),
            }
        }
    }
    for (kind, name) in filters.into_keys() {
        draft.note(
            Level::Action,
            format!("actions.{kind}.{name}"),
            "a rule refers to this action, but it was not found",
        );
    }
    if !links.is_empty() {
        draft.set("cluster.links", links);
    }
}

fn note_differences(draft: &mut Draft, kind: &str, at: &str) {
    let advice = "became a link, which buffers on disk and retries without limit; resource_opts, max_retries and buffer are not imported";
    draft.note(Level::Differs, at, advice);
    if kind == KAFKA {
        let advice = "EMQX hashes keys differently, or picks partitions at random; here they follow murmur2 as in the Java client, \
                      so keys change partition: let consumers catch up before you switch";
        draft.note(Level::Action, at, advice);
    }
}

fn is_enabled(entry: &Value) -> bool {
    entry["enable"] != false && entry["enable"] != "false"
}

fn filters_by_action(draft: &mut Draft, rules: &Value) -> BTreeMap<Action, Vec<String>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for (id, rule) in rules.as_object().into_iter().flatten() {
        let at = format!("rule_engine.rules.{id}");
        if !is_enabled(rule) {
            draft.note(Level::Dropped, at, "it is disabled");
            continue;
        }
        let Some(filters) = selected(rule["sql"].as_str().unwrap_or_default()) else {
            let advice = "not converted: only SELECT * FROM topic filters or the events client_connected \
                 and client_disconnected is supported";
            draft.note(Level::Action, at, advice);
            continue;
        };
        for action in rule["actions"].as_array().into_iter().flatten() {
            let named = action.as_str().and_then(|id| match id.split_once(':')? {
                (HTTP | "webhook", name) => Some((HTTP, name.to_owned())),
                (KAFKA | "kafka", name) => Some((KAFKA, name.to_owned())),
                _ => None,
            });
            match named {
                Some(action) => found.entry(action).or_default().extend(filters.clone()),
                None => draft.note(
                    Level::Action,
                    &at,
                    "its actions other than HTTP and Kafka are not converted",
                ),
            }
        }
    }
    found
}

/// The topic filters of `SELECT * FROM "a", "b"`, or `None` for any other statement.
fn selected(sql: &str) -> Option<Vec<String>> {
    let (head, _) = sql.split_once('"')?;
    let is_comment = |line: &&str| line.trim_start().starts_with("--");
    let words: String =
        head.lines().filter(|line| !is_comment(line)).flat_map(str::split_whitespace).collect();
    let pieces: Vec<_> = sql[head.len()..].trim_end().split('"').skip(1).collect();
    let (last, pairs) = (pieces.len() / 2, pieces.chunks(2));
    let filter = |(number, pair): (usize, &[&str])| match (*pair.first()?, pair.get(1)?.trim()) {
        (_, after) if after != if number == last { "" } else { "," } => None,
        ("$events/client_connected" | "$events/client/connected", _) => {
            Some(CLIENT_CONNECTED.to_owned())
        }
        ("$events/client_disconnected" | "$events/client/disconnected", _) => {
            Some(CLIENT_DISCONNECTED.to_owned())
        }
        (filter, _) => (!filter.starts_with('$')).then(|| filter.to_owned()),
    };
    words.eq_ignore_ascii_case("select*from").then(|| (1..).zip(pairs).map(filter).collect())?
}

/// Removes each topic filter that another filter in the list already covers.
fn widest(filters: &[String]) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for filter in filters {
        let covers = |wide: &String, narrow: &String| {
            TopicList::new(std::slice::from_ref(wide)).is_ok_and(|it| it.covers(narrow))
        };
        if !kept.iter().any(|wide| covers(wide, filter)) {
            kept.retain(|narrow| !covers(filter, narrow));
            kept.push(filter.clone());
        }
    }
    kept
}

fn link(
    kind: &str,
    name: &str,
    connector: &Value,
    action: &Value,
    send: &[String],
) -> Result<Value, String> {
    if !connector.is_object() {
        return Err("its connector was not found".to_owned());
    }
    let mut link = if kind == HTTP {
        http(connector, &action["parameters"])
    } else {
        kafka(connector, &action["parameters"])?
    };
    (link["name"], link["send"]) = (json!(name), json!(widest(send)));
    link["enable"] = json!(is_enabled(connector) && is_enabled(action));
    let is_https = link["server"].as_str().is_some_and(|url| url.starts_with("https"));
    if is_https
        || (kind == KAFKA && [json!(true), json!("true")].contains(&connector["ssl"]["enable"]))
    {
        let is_set = |key: &&str| {
            !connector["ssl"][*key].is_null()
                && !["", "auto"].map(Value::from).contains(&connector["ssl"][*key])
        };
        let ssl = SSL_KEYS
            .into_iter()
            .filter(is_set)
            .map(|key| (key.to_owned(), connector["ssl"][key].clone()));
        link["ssl"] = ssl.chain([("enable".to_owned(), true.into())]).collect::<Map<_, _>>().into();
    }
    let Err(errors) = parse_file(&link, ParseContext { local_cluster: "" }) else {
        return Ok(link);
    };
    // Report only each error's setting path and advice, because the setting's value may be a
    // secret.
    let problems = errors.iter().map(|error| {
        let advice = error
            .body
            .get("advice")
            .and_then(Value::as_str)
            .unwrap_or("The value is not valid here.");
        format!("{}: {advice}", error.path.as_deref().unwrap_or_default().join("."))
    });
    Err(problems.collect::<Vec<_>>().join(" "))
}

fn http(connector: &Value, parameters: &Value) -> Value {
    let url = connector["url"].as_str().unwrap_or_default();
    let server = match parameters["path"].as_str().filter(|path| !path.is_empty()) {
        Some(path) => format!("{}/{}", url.trim_end_matches('/'), path.trim_start_matches('/')),
        None => url.to_owned(),
    };
    let given =
        [connector, parameters].into_iter().filter_map(|it| it["headers"].as_object()).flatten();
    let mut headers: Map<_, _> =
        given.map(|(name, value)| (name.to_ascii_lowercase(), value.clone())).collect();
    headers.retain(|name, _| !["connection", "keep-alive"].contains(&name.as_str()));
    let http =
        json!({ "method": parameters["method"], "headers": headers, "body": parameters["body"] });
    json!({ "protocol": "http", "server": server, "pool_size": connector["pool_size"], "http": http })
}

fn kafka(connector: &Value, parameters: &Value) -> Result<Value, String> {
    let login = &connector["authentication"];
    let sasl = match login["mechanism"].as_str() {
        _ if login.is_null() || login == "none" => None,
        Some(mechanism @ ("plain" | "scram_sha_256" | "scram_sha_512")) => {
            Some(mechanism.replace('_', "-"))
        }
        _ => return Err("only SASL PLAIN and SCRAM authentication are supported".to_owned()),
    };
    let message = &parameters["message"];
    let kafka = json!({
        "topic": parameters["topic"],
        "key": message["key"],
        "value": message["value"].as_str().unwrap_or("${.}"),
        "acks": (parameters["required_acks"] == "leader_only").then_some("1"),
        "compression": parameters["compression"].as_str().filter(|codec| *codec != "no_compression"),
        "sasl": sasl,
    });
    let (server, username, password) =
        (&connector["bootstrap_hosts"], &login["username"], &login["password"]);
    Ok(
        json!({ "protocol": "kafka", "server": server, "username": username, "password": password, "kafka": kafka }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_sql_is_converted_only_if_it_is_a_plain_select_star() {
        let sql = "-- made in the dashboard\nselect\n  *\nFROM\n  \"a, b/#\" ,\"$events/client/connected\"\n";
        assert_eq!(selected(sql), Some(vec!["a, b/#".to_owned(), CLIENT_CONNECTED.to_owned()]));
        for other in [
            r#"SELECT payload FROM "t""#,
            r#"SELECT * FROM "t" WHERE clientid = "c""#,
            r#"SELECT * FROM "t" WHERE qos = 1"#,
            r#"SELECT * FROM "t", "$events/message_dropped""#,
            r#"SELECT * FROM "t","#,
            r#"SELECT * FROM "t"#,
            "",
        ] {
            assert_eq!(selected(other), None, "{other}");
        }
    }

    #[test]
    fn topic_filters_that_repeat_or_are_covered_by_a_wider_filter_are_removed() {
        assert_eq!(widest(&["t/1", "u", "t/#", "u", "t/+"].map(String::from)), ["u", "t/#"]);
    }
}
