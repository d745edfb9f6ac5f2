//! Checks that `docs/configuration.md` lists every key with its type, range and default. `UPDATE=1`
//! regenerates it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use serde_json::{Value, json};
use spanmq_config::{keys_of_emqx, needs_restart, schema};

const HEAD: &str = "\
# Configuration reference

Every key of the configuration file, generated from the program's schema (`spanmq config schema`); do not edit. [`deploy/spanmq.conf`](../deploy/spanmq.conf) is an example with comments.

- **File**: [HOCON](https://github.com/lightbend/config/blob/main/HOCON.md), `spanmq start --config FILE`. Relative paths are resolved from the file's folder. An unknown key is an error, reported with its line and a suggestion. Text that contains one of `: = , + # $ ! ? ^ * & \\` or brackets must be in double quotes. A password such as `007` keeps its digits without quotes.
- **Variables** in the file: `bind = ${?MQTT_BIND}` uses the key or environment variable of that name, and keeps the previous value of `bind` if neither exists. Without the `?`, a missing variable is an error.
- **Environment**: `SPANMQ_` and the key in capitals, dots as `__`: `SPANMQ_MQTT__MAX_QOS_ALLOWED=1`. `EMQX_` works alike. A variable overrides the file, and is checked like a line of it, also for the [keys of EMQX](#keys-of-emqx). One that matches no key causes a warning, and an empty one is ignored. Write a list or section as in the file, or set one part: `SPANMQ_AUTHENTICATION__1__URL`. Any other value, such as a password or `[::]:1883`, is taken as written, but loses the double quotes around it.
- **Flags** of `spanmq start` override both.
- `spanmq config check FILE` validates a file without starting a node. `spanmq config show` prints the effective values and their origins.

In a key, `NAME` stands for a name that you choose, `[]` for each element of a list, and `{a,b}` for either word. The last column says whether a [reload](reloading.md) applies a change, or the node needs a restart.

## Types
| type | syntax |
|---|---|
| boolean | `true` or `false`; also `on`, `off`, `yes` and `no` |
| integer | a whole number, not negative |
| number | a number that may have a fraction: `1.5` |
| duration | a number with `ms`, `s`, `m`, `h` or `d`: `15s`, `1.5s`, `1m30s`. Without a unit, milliseconds |
| size | a number with `KB`, `MB` or `GB`, which are powers of 1,024: `512KB`, `1.5GB`. Without a unit, bytes |
| rate | a count or size per duration: `1000/s`, `500/10s`, `1MB/s`. Without a duration, per second. `infinity` and `0` set no rate |
| path | a file or folder |
| listen address | an IP address and a port, in quotes: `\"0.0.0.0:1883\"`, `\"[::1]:1883\"`. A bare port keeps the default's IP address |
| address | a host name or IP address and a port, in quotes: `\"n1.example:5370\"` |
| text | any text |
| secret | text that `spanmq config show` prints as `***` |
| list | elements in brackets: `[a, b]`. Simple values can also be one text: `\"a, b\"` |
| object | keys and values in braces: `{ a = 1, b = 2 }` |

Ranges include both ends. A key that takes one of a few words lists them in place of a type.
";

const EMQX: &str = "
## Keys of EMQX
SpanMQ reads EMQX configuration files directly. Keys that both brokers have mean the same, except that an HTTP API `bind` with only a port listens on loopback. `${EMQX_ETC_DIR}` is the folder of the configuration file. EMQX stores settings made in its web UI in `data/configs/cluster.hocon`: copy that file next to yours and put `include \"cluster.hocon\"` on the first line. `spanmq config check emqx.conf` lists the keys that SpanMQ treats differently. A node that starts on a file named `emqx.conf` also reads the `emqx.env` next to it; see [the hardened profile and rules with `%u`](moving.md#what-emqx-had-closed). In the table, `*` matches any name, and `{a, b}` either.

| EMQX key | in SpanMQ |
|---|---|
";

/// Describes the accepted values of a key, for the "type" column.
fn kind(schema: &Value) -> String {
    if let Some(words) = schema["enum"].as_array() {
        let words = words.iter().filter_map(Value::as_str).map(|word| format!("`{word}`"));
        return words.collect::<Vec<_>>().join(", ");
    }
    if let Some([value, word]) = schema["anyOf"].as_array().map(Vec::as_slice) {
        let range = range(schema).or_else(|| range(value)).unwrap_or_default();
        return format!("{}{range}, or `{}`", type_name(value), word["const"].as_str().unwrap());
    }
    if schema["type"] == "array" {
        return format!("list of {}", kind(&schema["items"]));
    }
    format!("{}{}", type_name(schema), range(schema).unwrap_or_default())
}

/// Returns the name of a value's type, as listed in the table of types in `docs/configuration.md`.
fn type_name(schema: &Value) -> &'static str {
    match schema["format"].as_str().or(schema["type"].as_str()) {
        Some("boolean") => "boolean",
        Some("integer") => "integer",
        Some("number") => "number",
        Some("duration") => "duration",
        Some("bytes") => "size",
        Some("rate") => "rate",
        Some("path") => "path",
        Some("address-and-port") => "listen address",
        Some("host-and-port") => "address",
        Some("string") => "text",
        Some("password") => "secret",
        Some("object") => "object",
        None if schema["type"] == json!(["object", "array"]) => "object or list",
        _ => panic!("the reference has no name for the type of {schema}"),
    }
}

/// Formats the range as a suffix for the type name. Leaves out a maximum that is only the largest
/// value of a 32-bit or 64-bit integer.
fn range(schema: &Value) -> Option<String> {
    let bound = |name: &str| {
        let value = schema.get(name).or(schema.get(format!("x-{name}")))?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    };
    let (min, max) = (bound("minimum")?, bound("maximum")?);
    let unbounded = [u32::MAX.to_string(), u64::MAX.to_string(), "infinity".to_owned()];
    if !unbounded.iter().any(|largest| max.starts_with(largest)) {
        return Some(format!(", {min} to {max}"));
    }
    (min != "0").then(|| format!(", at least {min}"))
}

/// Prefixes of references to developer documents, which are stripped from descriptions.
const INTERNAL: [&str; 4] = [" (LINK-SPEC", " (ARCHITECTURE", " (SECURITY", " (CHAOS"];

fn cell(text: &str) -> String {
    let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    for reference in INTERNAL {
        while let Some(start) = text.find(reference) {
            let end = text[start..].find(')').map_or(text.len(), |len| start + len + 1);
            text.replace_range(start..end, "");
        }
    }
    text
}

fn default(schema: &Value) -> String {
    match &schema["default"] {
        Value::Null => "–".into(),
        Value::String(text) if text.is_empty() => "empty".into(),
        Value::String(text) => format!("`{text}`"),
        other => format!("`{other}`"),
    }
}

fn rows(at: &str, schema: &Value, out: &mut String) {
    if let Some(fields) = schema["properties"].as_object() {
        for (name, field) in fields {
            let key = if at.is_empty() { name.clone() } else { format!("{at}.{name}") };
            rows(&key, field, out);
        }
        return;
    }
    if schema["additionalProperties"].is_object() {
        let mut entry = schema["additionalProperties"].clone();
        if entry["description"].is_null() {
            entry["description"] = schema["description"].clone();
        }
        return rows(&format!("{at}.NAME"), &entry, out);
    }
    let text = cell(schema["description"].as_str().unwrap_or_default());
    let applied_by = if needs_restart(at) { "restart" } else { "reload" };
    writeln!(out, "| `{at}` | {text} | {} | {} | {applied_by} |", kind(schema), default(schema))
        .unwrap();
    if schema["items"]["properties"].is_object() {
        rows(&format!("{at}[]"), &schema["items"], out);
    }
}

/// Joins the rows that differ only in the kind of listener, as in `listeners.{ssl,wss}.NAME`.
fn listener_rows(section: &Value, out: &mut String) {
    const START: &str = "| `listeners.";
    let mut table = String::new();
    rows("listeners", section, &mut table);
    let mut joined: Vec<(Vec<&str>, &str)> = Vec::new();
    for row in table.lines() {
        let (kind, rest) = row.strip_prefix(START).unwrap().split_once('.').unwrap();
        match joined.iter_mut().find(|(_, known)| *known == rest) {
            Some((kinds, _)) => kinds.push(kind),
            None => joined.push((vec![kind], rest)),
        }
    }
    // The addresses have a default for each kind, and come first.
    joined.sort_by_key(|(kinds, _)| kinds.len() > 1);
    for (kinds, rest) in joined {
        let (open, close) = if kinds.len() > 1 { ("{", "}") } else { ("", "") };
        writeln!(out, "{START}{open}{}{close}.{rest}", kinds.join(",")).unwrap();
    }
}

/// Replaces a long description that an earlier section has by the key that has it there.
fn without_repeats(page: &str) -> String {
    let mut first_keys = BTreeMap::new();
    let mut out = String::new();
    for line in page.lines() {
        let cells = Vec::from_iter(line.strip_prefix("| ").unwrap_or_default().splitn(3, " | "));
        if let [key, text, rest] = cells[..] {
            let first = *first_keys.entry(text).or_insert(key);
            if first.split('.').next() != key.split('.').next() && text.split(' ').count() > 9 {
                writeln!(out, "| {key} | See {first}. | {rest}").unwrap();
                continue;
            }
        }
        writeln!(out, "{line}").unwrap();
    }
    out
}

fn reference() -> String {
    let schema = schema();
    let mut out = HEAD.to_owned();
    let mut alone = String::new();
    for (name, section) in schema["properties"].as_object().unwrap() {
        let is_section = section["properties"].is_object();
        let into = if is_section { &mut out } else { &mut alone };
        if is_section {
            let about = cell(section["description"].as_str().unwrap_or_default());
            write!(
                into,
                "\n## {name}\n{about}\n\n| key | meaning | type | default | applied by |\n|---|---|---|---|---|\n"
            )
            .unwrap();
        }
        if name == "listeners" {
            listener_rows(section, into);
        } else {
            rows(name, section, into);
        }
    }
    write!(out, "\n## Others\n| key | meaning | type | default | applied by |\n|---|---|---|---|---|\n{alone}")
        .unwrap();
    let mut out = without_repeats(&out) + EMQX;
    for (keys, answer) in keys_of_emqx() {
        let keys: Vec<_> = keys.iter().map(|key| format!("`{key}`")).collect();
        writeln!(out, "| {} | {answer} |", keys.join(", ")).unwrap();
    }
    out
}

#[test]
fn type_column_shows_the_type_name_with_its_allowed_range() {
    let mut table = String::new();
    rows("", &schema(), &mut table);
    for (key, kind) in [
        ("node.data_dir", "path"),
        ("node.workers", "integer, 0 to 64"),
        ("cluster.join.seeds", "list of address"),
        ("cluster.lost_after", "duration, 1s to 1d"),
        ("limits.accept_rate", "integer, at least 1, or `infinity`"),
        ("limits.peer_spool_bytes", "size, 1MB to 64GB"),
        ("limits.session_stored_messages", "integer"),
        ("mqtt.server_keepalive", "integer, 0 to 65535, or `disabled`"),
    ] {
        let row = table.lines().find(|row| row.starts_with(&format!("| `{key}` |"))).unwrap();
        assert!(row.contains(&format!("| {kind} |")), "{row}");
    }
}

#[test]
fn configuration_reference_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let wanted = reference();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        found == wanted,
        "docs/configuration.md is out of date: run `UPDATE=1 cargo test -p spanmq-config --test config reference`"
    );
}
