//! Totals, filters and cursors of the lists that read only their page.

use serde_json::{Value, json};
use spanmq_state::Command;
use spanmq_state::command::ClusterCommand;

use crate::client::{Http, connect_mqtt};
use crate::rig::{CLUSTER, Rig};

/// A cluster that has an ID, which invitations need.
pub fn founded(nodes: u64) -> Rig {
    let rig = Rig::with(nodes, |_| {});
    let found = ClusterCommand::Found { cluster_id: 7, name: CLUSTER.into() };
    rig.replicated.apply(vec![Command::Cluster(found)]).unwrap();
    rig
}

/// The `field` of each row, and the page's `meta`.
fn page(http: &Http, path: &str, field: &str) -> (String, Value) {
    let mut page = http.get(path).expect(200).json();
    let names = page["data"].as_array().unwrap().iter().map(|row| row[field].as_str().unwrap());
    (Vec::from_iter(names).join(" "), page["meta"].take())
}

/// Checks the rows and `meta.count` of each query.
fn check(http: &Http, path: &str, field: &str, queries: &[(&str, &str, u64)]) {
    for (query, rows, count) in queries {
        let (found, meta) = page(http, &format!("{path}?{query}"), field);
        assert_eq!((found.as_str(), &meta["count"]), (*rows, &json!(count)), "{query}");
    }
}

#[test]
fn user_list_counts_only_matching_mqtt_users() {
    let rig = founded(1);
    let (http, users) = (rig.admin(), "/authentication/password_based:built_in_database/users");
    for id in ["a", "b1", "b2", "b3", "c"] {
        let user = json!({ "user_id": id, "password": "p", "is_superuser": id == "b2" });
        http.post(users, &user).expect(201);
    }
    http.delete(&format!("{users}/c")).expect(204);
    let queries = [
        ("limit=1", "a", 4),
        ("limit=3&page=2", "b3", 4),
        ("limit=1&like_user_id=b", "b1", 3),
        ("limit=1&is_superuser=false&page=2", "b1", 3),
        ("is_superuser=true", "b2", 1),
    ];
    check(&http, users, "user_id", &queries);
}

#[test]
fn rule_set_lists_count_users_and_clients_separately() {
    let rig = founded(1);
    let (http, rules) = (rig.admin(), "/authorization/sources/built_in_database/rules");
    let (users, clients) = (format!("{rules}/users"), format!("{rules}/clients"));
    let sets = |field: &str, names: &[&str]| -> Value {
        names.iter().map(|name| json!({ field: name, "rules": [] })).collect()
    };
    http.post(&users, &sets("username", &["a", "b1", "b2", "b3"])).expect(204);
    http.post(&clients, &sets("clientid", &["x", "y", "z"])).expect(204);
    check(&http, &users, "username", &[("limit=1", "a", 4), ("limit=1&like_username=b", "b1", 3)]);
    check(&http, &clients, "clientid", &[("limit=1", "x", 3)]);
}

#[test]
fn bans_are_filtered_by_kind_and_name() {
    let rig = founded(1);
    let http = rig.admin();
    for (kind, who) in
        [("clientid", "a/1"), ("clientid", "a/10"), ("clientid_re", "^a"), ("username", "a/1")]
    {
        http.post("/banned", &json!({ "as": kind, "who": who })).expect(200);
    }
    let queries = [
        ("limit=1", "a/1", 4),
        ("clientid=a/1", "a/1", 1),
        ("clientid=a", "", 0),
        ("clientid=a/1&username=a/1", "", 0),
        ("username=a/1&like_who=2", "", 0),
        ("like_clientid=a&limit=2", "a/1 a/10", 3),
        ("like_who=/1&limit=1&page=3", "a/1", 3),
    ];
    check(&http, "/banned", "who", &queries);
    let cursor = page(&http, "/banned?limit=1", "who").1["cursor"].take();
    let after = |query| format!("/banned?cursor={}&{query}", cursor.as_str().unwrap());
    for (query, rows) in [("limit=2", "a/10 ^a"), ("clientid=a/1", ""), ("clientid=a/10", "a/10")] {
        assert_eq!(page(&http, &after(query), "who").0, rows, "{query}");
    }
}

#[test]
fn site_list_is_paged_and_filtered() {
    let rig = founded(2);
    let http = rig.admin();
    for name in ["a", "b1", "b2", "b3"] {
        let site =
            json!({ "name": name, "to_site": ["t"], "server": "hub:1883", "trust": "plaintext" });
        http.post("/sites", &site).expect(201);
    }
    for (query, rows, has_next) in [
        ("limit=2", "a b1", true),
        ("limit=2&cursor=b1", "b2 b3", false),
        ("limit=2&like_name=b", "b1 b2", true),
        ("limit=1&status=invited&cursor=a", "b1", true),
        ("status=connected", "", false),
        ("cursor=b3", "", false),
    ] {
        let (found, meta) = page(&http, &format!("/sites?{query}"), "name");
        assert_eq!((found.as_str(), &meta["hasnext"]), (rows, &json!(has_next)), "{query}");
    }
}

#[test]
fn clients_are_looked_up_by_ids_and_ranked_by_reconnects() {
    let rig = founded(2);
    let connects = [(0, "a"), (0, "a"), (0, "b"), (0, "b"), (0, "b"), (1, "c"), (0, "d"), (0, "d")];
    let _clients = connects.map(|(node, id)| connect_mqtt(rig.mqtt(node), id, None));
    for (query, rows) in [
        ("clientid=d&clientid=c&clientid=absent&clientid=a", "a c d"),
        ("clientid=d&clientid=c&clientid=a&limit=1&page=2", "c"),
        ("sort=reconnects", "b a d"),
        ("sort=reconnects&limit=1&like_clientid=d", "d"),
        ("sort=reconnects&clientid=d&clientid=b", "b d"),
    ] {
        let found = page(&rig.admin(), &format!("/clients?{query}"), "clientid").0;
        assert_eq!(found, rows, "{query}");
    }
}
