//! Tests that a response says what it does not know, and that pasted spaces are refused.

use serde_json::json;

use crate::client::connect_mqtt;
use crate::rig::Rig;

#[test]
fn every_response_that_misses_a_node_names_it() {
    let rig = Rig::with(2, |_| {});
    let http = rig.admin();
    let paths = [
        "/alarms",
        "/listeners",
        "/authorization/rules",
        "/clients",
        "/subscriptions",
        "/stats",
        "/nodes",
        "/audit",
        "/certificates",
        "/metrics/history",
    ];
    let missing =
        |path| http.get(path).expect(200).header("x-spanmq-unreachable").map(str::to_owned);
    for path in paths {
        assert_eq!(missing(path), None, "{path}");
    }
    *rig.nodes[1].answers_left.lock() = 0;
    for path in paths {
        assert_eq!(missing(path).as_deref(), Some("n2@127.0.0.1"), "{path}");
    }
    assert_eq!(missing("/routes"), None);
}

#[test]
fn full_ranking_does_not_give_its_length_as_the_number_of_clients() {
    let rig = Rig::start();
    let _clients = ["a1", "a2", "a3"].map(|id| connect_mqtt(rig.mqtt(0), id, None));
    let count = |limit: u32| {
        let path = format!("/clients?sort=messages&like_clientid=a&limit={limit}");
        rig.admin().get(&path).expect(200).json()["meta"]["count"].as_u64()
    };
    assert_eq!([count(2), count(4)], [None, Some(3)]);
}

#[test]
fn name_with_a_pasted_space_is_refused_unless_it_is_confirmed() {
    let rig = Rig::start();
    let http = rig.admin();
    let users = "/authentication/password_based:built_in_database/users";
    let import = "/authentication/password_based:built_in_database/import_users";
    let deny = json!({ "permission": "deny", "action": "all", "topic": "#" });
    for (path, body, status) in [
        ("/banned", json!({ "as": "clientid", "who": "dev-1 " }), 200),
        (users, json!({ "user_id": " dev-1", "password": "secret" }), 201),
        (
            import,
            json!([{ "user_id": "dev-1\t", "password_hash": "00".repeat(32), "salt": "s" }]),
            200,
        ),
        (
            "/authorization/sources/built_in_database/rules/clients",
            json!([{ "clientid": "dev-1 ", "rules": [deny] }]),
            204,
        ),
    ] {
        let refusal = http.post(path, &body).refused(400, "BAD_REQUEST").message();
        assert!(refusal.contains("does not match \"dev-1\""), "{refusal}");
        http.post(&format!("{path}?exact=true"), &body).expect(status);
    }
    for body in [json!({ "clientid": "dev-1 " }), json!({ "topic": "a/b\n" })] {
        let refusal = http.post("/traces", &body).refused(400, "BAD_REQUEST").message();
        assert!(refusal.contains("exact=true"), "{refusal}");
    }
}

#[test]
fn unconfirmed_publish_says_that_it_may_have_been_delivered() {
    let rig = Rig::start();
    let http = rig.admin();
    rig.lose_quorum();
    let message = json!({ "topic": "t", "payload": "x", "qos": 1, "retain": true });
    let refusal = http.post("/publish", &message).refused(503, "SERVICE_UNAVAILABLE");
    assert_eq!(refusal.json()["outcome"], "unknown");
    assert!(refusal.message().contains("may have received"), "{refusal:?}");
}
