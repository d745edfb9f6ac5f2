//! Partial updates of a link's settings, as a JSON merge patch (RFC 7396).

use serde_json::{Map, Value, json};

/// Each entry lists the `(section, field)` names that are aliases of one setting. If a patch sets
/// one of the names, it overrides the old values under the other names.
pub const ALIASES: [&[(&str, &str)]; 3] = [
    &[
        ("resource_opts", "request_ttl"),
        ("resource_opts", "request_timeout"),
        ("buffer", "max_age"),
    ],
    &[
        ("resource_opts", "max_buffer_bytes"),
        ("resource_opts", "max_queue_bytes"),
        ("buffer", "disk_max_bytes"),
    ],
    &[("resource_opts", "inflight_window"), ("resource_opts", "async_inflight_window")],
];

/// Applies the patch `change` to `link`, the JSON from an API response. Fields that the patch omits
/// are kept at every depth, and `null` removes a field. The result is the body of an update
/// request.
pub fn edit(link: &mut Value, change: &Value) {
    for names in ALIASES {
        if !names.iter().any(|(section, name)| affects(change.get(section), name)) {
            continue;
        }
        for (section, name) in names {
            if let Some(Value::Object(section)) = link.get_mut(*section) {
                section.remove(*name);
            }
        }
    }
    merge(link, change);
    // An update that only omits `send` or `ssl.enable` keeps it, but this patch asks for its removal.
    if change.get("send").is_some_and(Value::is_null) {
        link["send"] = Value::Null;
    }
    if change.get("ssl").is_some_and(Value::is_null) {
        merge(link, &json!({ "ssl": { "enable": false } }));
    }
}

/// Whether a patch's `section` affects the setting `name`. A `null` section removes all its
/// settings.
fn affects(section: Option<&Value>, name: &str) -> bool {
    section.is_some_and(|section| section.is_null() || section.get(name).is_some())
}

/// Applies a JSON merge patch (RFC 7396, section 2). Recursion is bounded by the JSON parser's
/// depth limit for `change`.
pub fn merge(target: &mut Value, change: &Value) {
    let Value::Object(change) = change else {
        *target = change.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(fields) = target else { return };
    for (name, value) in change {
        match value {
            Value::Null => drop(fields.remove(name)),
            value => merge(fields.entry(name.as_str()).or_insert(Value::Null), value),
        }
    }
}

/// `resource_opts.request_ttl` is an alias of `buffer.max_age`, and `max_buffer_bytes` of
/// `disk_max_bytes`. If a client reads a link, changes one alias and writes both back, the changed
/// one wins.
pub(super) fn prefer_changed_limits(fields: &mut Map<String, Value>, old: &Value) {
    let pairs = [
        (["request_ttl", "request_timeout"], "max_age"),
        (["max_buffer_bytes", "max_queue_bytes"], "disk_max_bytes"),
    ];
    for (names, ours) in pairs {
        let given = names.iter().find_map(|name| fields.get("resource_opts")?.get(*name)).cloned();
        let changed = given.is_some_and(|given| {
            Some(&given) != old["resource_opts"].get(names.first().copied().unwrap_or_default())
        });
        if let (true, Some(Value::Object(buffer))) = (changed, fields.get_mut("buffer"))
            && buffer.get(ours) == old["buffer"].get(ours)
        {
            buffer.remove(ours);
        }
    }
}
