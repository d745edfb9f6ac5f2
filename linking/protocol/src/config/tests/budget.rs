use super::*;

fn classes() -> Value {
    json!([
        { "name": "alarms", "topics": ["a/+/alarm"], "priority": 9, "exempt": true },
        { "name": "rest", "topics": ["a/#"], "priority": 1, "max_age": "6h", "buffer_share": "25%", "live_first": true },
    ])
}

#[test]
fn classes_and_cap_round_trip_through_json() {
    let cap = json!({ "rate": "50KB/s", "volume": "2GB/month", "reset_day": 15 });
    let link = created(json!({ "classes": classes(), "cap": cap }));
    let stored = link.to_json(Reveal::Stored);
    assert_eq!((&stored["classes"], &stored["cap"]), (&classes(), &cap));
    assert_eq!(parse_stored(&stored, CONTEXT), Ok(link));
    let plain = created(json!({ "classes": [], "cap": {} })).to_json(Reveal::Stored);
    assert!(plain.get("classes").is_none() && plain.get("cap").is_none());
}

#[test]
fn message_gets_the_first_class_that_matches_its_topic_without_local_prefix() {
    let link = created(json!({ "classes": classes(), "local_prefix": "eu/" }));
    let class = |topic| link.class_of(topic).map(|class| &*class.name);
    assert_eq!(["eu/a/1/alarm", "eu/a/1", "a/1"].map(class), [Some("alarms"), Some("rest"), None]);
}

#[test]
fn invalid_class_or_cap_is_reported_with_its_path() {
    let second = |field: &str, value: Value| {
        let mut all = classes();
        all[1][field] = value;
        json!({ "classes": all })
    };
    let cap = |field: &str, value: &str| json!({ "cap": { field: value } });
    for (fields, path) in [
        (second("name", json!("../x")), "classes.2.name"),
        (second("name", json!("default")), "classes.2.name"),
        (second("name", json!("alarms")), "classes"),
        (second("topics", json!([])), "classes.2.topics"),
        (second("priority", json!(10)), "classes.2.priority"),
        (second("buffer_share", json!(0.25)), "classes.2.buffer_share"),
        (second("lates", json!(true)), "classes.2"),
        (json!({ "classes": vec![json!({}); CLASSES_MAX + 1] }), "classes"),
        (cap("rate", "50KB"), "cap.rate"),
        (cap("rate", "64kb/s"), "cap.rate"),
        (cap("volume", "1GB/week"), "cap.volume"),
        (json!({ "cap": { "volume": "1GB/day", "reset_day": 3 } }), "cap.reset_day"),
    ] {
        let paths: Vec<_> = violations(fields).iter().map(|it| it["path"].clone()).collect();
        assert_eq!(paths, [format!("root.{path}")]);
    }
}

#[test]
fn class_that_never_matches_produces_a_warning() {
    let mut reversed = classes();
    reversed.as_array_mut().unwrap().reverse();
    for fields in [
        json!({ "classes": reversed }),
        json!({ "classes": classes(), "protocol": "mqtt", "send": ["b/#"] }),
    ] {
        let codes: Vec<_> = warnings(&created(fields)).iter().map(|it| it.code).collect();
        assert_eq!(codes, ["class_never_matches"]);
    }
}
