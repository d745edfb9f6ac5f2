//! Publishing and subscribing from the web UI.

use serde_json::json;

use crate::access::with_admin;
use crate::rig::{Rig, eventually};

#[test]
fn console_publish_is_rate_limited_and_audited_without_payload() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let publish = || admin.post("/console/publish", &json!({ "topic": "t", "payload": "private" }));
    publish().expect(202);
    let record = admin.get("/audit?source=admin").text;
    assert!(record.contains("/console/publish") && !record.contains("private"), "{record}");
    assert!((0..1_000).any(|_| publish().status == 429));
}

#[test]
fn web_console_refuses_share_prefix_link_prefix_and_invalid_filters() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    for topic in ["$share/g/t", "$queue/t", "$LINK/#", "a/#/b", ""] {
        admin.post("/console/subscribe", &json!({ "topic": topic })).refused(400, "BAD_REQUEST");
    }
}

#[test]
fn console_subscription_ends_at_logout_and_leaves_no_session() {
    let rig = Rig::start();
    let (admin, key) = (with_admin(&rig), rig.admin());
    std::thread::scope(|scope| {
        let stream = scope.spawn(|| admin.post("/console/subscribe", &json!({ "topic": "t/#" })));
        eventually("the subscription", || key.get("/subscriptions").text.contains("t/#"));
        admin.post("/logout", &json!({ "username": "admin" })).expect(204);
        stream.join().unwrap().expect(200);
    });
    eventually("the session's end", || key.get("/clients").json()["data"] == json!([]));
}
