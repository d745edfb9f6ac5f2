//! Limits that equal a former default.

use spanmq_link_protocol::config::FormerDefault;

use super::*;

/// The link of [`file`] as 0.5.0 stored it.
fn stored() -> LinkConfig {
    let buffer = json!({ "disk_max_bytes": "1GB", "memory_max_bytes": "64MB" });
    file(json!({ "buffer": buffer, "mqtt": { "session_expiry": "86400s" } })).remove(0).config
}

#[test]
fn limit_in_a_file_counts_as_chosen_under_any_of_its_names() {
    let cluster = Cluster::new(1, &file(json!({ "resource_opts": { "max_buffer_bytes": "1GB" } })));
    let mut limits = FormerDefault::all_of(&stored().to_json(Reveal::Redacted));
    limits.retain(|it| !is_in_a_file(&cluster.0, "eu", *it));
    assert_eq!(Vec::from_iter(limits.iter().map(|it| it.setting())), ["mqtt.session_expiry"]);
}

#[test]
fn unchanged_file_stands_for_the_former_defaults_of_its_stored_link() {
    let as_stored = |more| {
        let link = with_former_defaults(&file(more)[0].written, &stored());
        parse_file(&link, CONTEXT).unwrap().to_json(Reveal::Stored)
    };
    assert_eq!(as_stored(json!({})), stored().to_json(Reveal::Stored));
    let chosen = as_stored(json!({ "buffer": { "disk_max_bytes": "5GB" } }));
    assert_eq!(chosen["buffer"]["disk_max_bytes"], "5GB");
}
