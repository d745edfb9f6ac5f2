//! Searches by topic filter, and names that a URL's path cannot carry.

use serde_json::json;

use crate::client::connect_mqtt;
use crate::rig::{Rig, eventually};

#[test]
fn filter_finds_the_subscriptions_that_overlap_it() {
    let rig = Rig::with(1, |_| {});
    let mut client = connect_mqtt(rig.mqtt(0), "a", None);
    for filter in ["$share/g/cmd/2", "+/1/set", "cmd/#", "cmd/1", "data/#"] {
        assert_eq!(client.try_subscribe(filter, 1).unwrap(), 1);
    }
    for (query, expected) in [
        ("cmd/%23", &["$share/g/cmd/2", "+/1/set", "cmd/#", "cmd/1"][..]),
        ("cmd/%2B", &["$share/g/cmd/2", "cmd/#", "cmd/1"]),
        ("cmd/1", &["cmd/#", "cmd/1"]),
        ("data/%23&clientid=a", &["+/1/set", "data/#"]),
        ("$SYS/%23", &[]),
    ] {
        let page =
            rig.admin().get(&format!("/subscriptions?match_topic={query}")).expect(200).json();
        let rows = page["data"].as_array().unwrap().iter();
        assert_eq!(
            Vec::from_iter(rows.map(|it| it["topic"].as_str().unwrap())),
            expected,
            "{query}"
        );
    }
}

#[test]
fn name_in_the_query_is_authorized_and_audited_like_one_in_the_path() {
    let rig = Rig::with(1, |_| {});
    let _clients = ["..", "-", "a/../b c+"].map(|id| connect_mqtt(rig.mqtt(0), id, None));
    let http = rig.admin();
    let found = http.get("/clients/-?path_name=a%2F..%2Fb+c%2B").expect(200).json();
    assert_eq!(found["clientid"], "a/../b c+");
    rig.viewer().delete("/clients/-?path_name=..").refused(403, "UNAUTHORIZED_ROLE");
    http.delete("/clients/-?path_name=..").expect(204);
    eventually("the session's end", || http.get("/clients/-?path_name=..").status == 404);
    http.get("/clients/-").expect(200);
    let audit = http.get("/audit").expect(200).json();
    let mut entries = audit.as_array().unwrap().iter();
    assert!(entries.any(|it| it["operation"] == json!("/api/v5/clients/..")), "{audit}");
}
