//! One test for each paragraph of EMQX's user guide on cluster linking, in the order of the guide.
//! The comments quote the Chinese original of each paragraph.

mod pair;
mod tls;

use cluster_tests::client::Client;
use cluster_tests::harness::eventually;
use cluster_tests::harness::links::{
    SETTLE, Setup, change_link, create_link, link_becomes, metrics_become, routes_learnt, running,
};
use pair::{EAST, PASSWORD, USER, WEST, paragraph};
use serde_json::{Value, json};

/// Checks that a message published in the west cluster reaches a subscriber in the east cluster.
fn crosses_to_east(pair: &pair::Pair, topic: &str) -> anyhow::Result<()> {
    let mut subscriber = Client::simple(pair.east.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe(topic, 1)?;
    routes_learnt(&pair.west.nodes[0], EAST, 1)?;
    let mut publisher = Client::simple(pair.west.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish(topic, b"hello", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"hello");
    Ok(())
}

// Guide, "Configure cluster linking in the dashboard" (通过 Dashboard 配置集群连接): every field of the
// form (C-2, C-5, R-4).
#[test]
fn all_link_form_fields_are_stored_and_returned() -> anyhow::Result<()> {
    paragraph(|pair| {
        let fields = json!({
            "username": USER,
            "password": PASSWORD,
            "topics": ["global/#", "fwd/#", "cluster/+/status"],
            "ssl": { "enable": false },
            "max_inflight": 7,
            "retry_interval": "20s",
            "resource_opts": { "start_timeout": "3s" },
            "tcp_opts": { "nodelay": false, "keepalive": true, "sndbuf": "64KB", "recbuf": "64KB" },
        });
        let wanted = pair.to_west(fields.clone());
        create_link(&pair.east, &wanted)?;
        create_link(&pair.west, &pair.to_east(json!({})))?;
        running(&pair.east, WEST)?;
        let path = format!("/cluster/links/{WEST}");
        let shown = pair.east.nodes[0].rest().get(&path)?.expect(200)?;
        for (field, value) in wanted.as_object().into_iter().flatten() {
            match field.as_str() {
                "password" => assert_eq!(shown[field], "******"),
                "ssl" => assert_eq!(shown[field]["enable"], false),
                "resource_opts" => assert_eq!(shown[field]["start_timeout"], "3s"),
                _ => assert_eq!(&shown[field], value, "{field}"),
            }
        }
        crosses_to_east(pair, "cluster/5/status")
    })
}

// Guide, "Configure cluster linking in the configuration file" (通过配置文件配置集群连接): its example, with a
// local address (docs/configuration.md).
#[test]
fn link_defined_in_the_configuration_file_runs() -> anyhow::Result<()> {
    paragraph(|pair| {
        let server = format!("127.0.0.1:{}", pair.west.nodes[0].mqtt_port());
        let links = format!(
            "cluster {{ links = [ {{
               name = \"{WEST}\"
               server = \"{server}\"
               username = \"{USER}\"
               password = \"{PASSWORD}\"
               clientid = \"clink-us-east\"
               topics = [\"global/#\", \"fwd/#\", \"cluster/+/status\"]
               ssl {{ enable = false }}
             }} ] }}"
        );
        let third = Setup::default().config(&links).start("from-file", 1)?;
        let mut back = pair.to_east(json!({ "name": "from-file" }));
        back["server"] = json!(format!("127.0.0.1:{}", third.nodes[0].mqtt_port()));
        create_link(&pair.west, &back)?;
        running(&third, WEST)?;
        running(&pair.west, "from-file")
    })
}

// Guide, "Each link must have a unique remote cluster name" (每个连接必须有唯一的远程集群名称); see C-1, C-3.
#[test]
fn link_with_a_duplicate_name_or_the_local_cluster_name_is_refused() -> anyhow::Result<()> {
    paragraph(|pair| {
        let rest = pair.east.nodes[0].rest();
        create_link(&pair.east, &pair.to_west(json!({})))?;
        let again = rest.post("/cluster/links", &pair.to_west(json!({ "clientid": "other" })))?;
        assert_eq!(again.expect(400)?["code"], "ALREADY_EXISTS");
        let twice = json!([pair.to_west(json!({})), pair.to_west(json!({ "clientid": "other" }))]);
        let refused = rest.put("/cluster/links", &twice)?;
        assert!(refused.text.contains("duplicated_cluster_links"), "{}", refused.text);
        let own = rest.post("/cluster/links", &pair.to_west(json!({ "name": EAST })))?;
        assert!(own.text.contains("cluster_link_to_self"), "{}", own.text);
        assert_eq!(rest.get("/cluster/links")?.expect(200)?.as_array().map(Vec::len), Some(1));
        Ok(())
    })
}

// Guide, "Enable and disable links" (启用和禁用连接): disables one side and checks the status on both
// (docs/linking.md).
#[test]
fn link_disabled_on_one_side_stops_both_directions_until_enabled() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, west) = (&pair.east, &pair.west);
        pair.link(json!({}), json!({}))?;
        let mut in_east = Client::simple(east.nodes[0].mqtt_port(), "sub-east")?;
        let mut in_west = Client::simple(west.nodes[0].mqtt_port(), "sub-west")?;
        in_east.subscribe("global/east", 1)?;
        in_west.subscribe("global/west", 1)?;
        routes_learnt(&east.nodes[0], WEST, 1)?;
        routes_learnt(&west.nodes[0], EAST, 1)?;

        change_link(east, WEST, &json!({ "enable": false }))?;
        let here = link_becomes(east, WEST, |link| link["status"] == "stopped")?;
        assert_eq!(here["replication_status"], "disabled");
        link_becomes(west, EAST, |link| {
            link["replication_status"] == "rejected"
                && link["reason"]["code"] == "cluster_link_disabled"
                && link["status"] != "running"
        })?;
        // A disabled link forwards nothing, and the other half keeps its messages.
        let mut from_east = Client::simple(east.nodes[0].mqtt_port(), "pub-east")?;
        assert_eq!(from_east.publish("global/west", b"x", 1)?, 0x10);
        let mut from_west = Client::simple(west.nodes[0].mqtt_port(), "pub-west")?;
        from_west.publish("global/east", b"x", 1)?;
        metrics_become(&west.nodes[0], EAST, |m| m["buffer"]["messages"] == 1)?;
        in_east.expect_silence()?;

        change_link(east, WEST, &json!({ "enable": true }))?;
        running(east, WEST)?;
        running(west, EAST)?;
        routes_learnt(&east.nodes[0], WEST, 1)?;
        assert_eq!(from_east.publish("global/west", b"again", 1)?, 0);
        assert_eq!(in_west.payload()?, b"again");
        assert_eq!(in_east.payload()?, b"x");
        Ok(())
    })
}

// Guide, "Always disable the link on both sides" (始终确保两边的连接都被禁用); see docs/linking.md.
#[test]
fn link_disabled_on_both_sides_raises_no_alarm() -> anyhow::Result<()> {
    paragraph(|pair| {
        pair.link(json!({}), json!({}))?;
        for (cluster, link) in [(&pair.east, WEST), (&pair.west, EAST)] {
            change_link(cluster, link, &json!({ "enable": false }))?;
        }
        for (cluster, link) in [(&pair.east, WEST), (&pair.west, EAST)] {
            let object = link_becomes(cluster, link, |link| link["status"] == "stopped")?;
            assert_eq!(object["reason"]["code"], "disabled");
            let path = format!("/cluster/links/link/{link}");
            let emqx = cluster.nodes[0].rest().get(&path)?.expect(200)?;
            assert_eq!(emqx["status"], "disconnected");
            // Neither cluster may raise a link alarm.
            eventually(SETTLE, || {
                let alarms = cluster.nodes[0].rest().get("/alarms?activated=true")?.expect(200)?;
                anyhow::ensure!(!alarms.to_string().contains("cluster_link"), "{alarms:#}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

// Guide, "Configure topics" (配置主题): a link with an empty topic list only sends.
#[test]
fn link_with_empty_topics_sends_but_does_not_receive() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, west) = (&pair.east.nodes[0], &pair.west.nodes[0]);
        pair.link(json!({ "topics": [] }), json!({}))?;
        let mut in_east = Client::simple(east.mqtt_port(), "sub-east")?;
        let mut in_west = Client::simple(west.mqtt_port(), "sub-west")?;
        in_east.subscribe("global/#", 1)?;
        in_west.subscribe("global/#", 1)?;
        routes_learnt(east, WEST, 1)?;
        Client::simple(east.mqtt_port(), "pub-east")?.publish("global/1", b"from east", 1)?;
        assert_eq!(in_west.payload()?, b"from east");
        assert_eq!(in_east.payload()?, b"from east");
        Client::simple(west.mqtt_port(), "pub-west")?.publish("global/1", b"from west", 1)?;
        assert_eq!(in_west.payload()?, b"from west");
        in_east.expect_silence()?;
        routes_learnt(west, EAST, 0)
    })
}

// Guide, "Configure the MQTT connection: client ID prefix" (配置 MQTT 连接: ClientID 前缀); see W-4.
#[test]
fn link_client_ids_consist_of_prefix_role_and_node_hash() -> anyhow::Result<()> {
    paragraph(|pair| {
        pair.link(json!({}), json!({}))?;
        let clients = pair.west.nodes[0].rest().get("/clients?limit=100")?.expect(200)?;
        let rows = clients["data"].as_array().into_iter().flatten();
        let ids: Vec<&str> = rows.filter_map(|client| client["clientid"].as_str()).collect();
        // `f72ddb4a` is the start of the SHA-1 hash of the node name, n1@127.0.0.1.
        for id in ["routesync:f72ddb4a", "msg:f72ddb4a:1", "msg:f72ddb4a:2"] {
            let id = format!("clink-us-east:{id}");
            assert!(ids.contains(&id.as_str()), "{id} is not among {ids:?}");
        }
        Ok(())
    })
}

// Guide, "The remote cluster must be able to authenticate these connections" (远程集群必须能够认证这些连接); see
// C-9, R-6.
#[test]
fn link_logs_in_with_a_password_that_is_never_shown() -> anyhow::Result<()> {
    const WRONG: &str = "a-wrong-password-of-clink";
    paragraph(|pair| {
        let east = &pair.east;
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let login = json!({ "username": USER, "password": WRONG });
        let made = create_link(east, &pair.to_west(login))?;
        assert_eq!(made["password"], "******");
        let link = link_becomes(east, WEST, |link| link["reason"]["code"] == "login_refused")?;
        assert_eq!(link["password"], "******");

        let changed = change_link(east, WEST, &json!({ "password": PASSWORD }))?;
        assert_eq!(changed["password"], "******");
        running(east, WEST)?;
        // Writing back the masked password (`******`) keeps the stored one.
        change_link(east, WEST, &json!({ "pool_size": 1 }))?;
        running(east, WEST)?;

        // A password file is read again for each connection.
        let file = east.nodes[0].data_dir().join("clink-password");
        std::fs::write(&file, format!("{PASSWORD}\n"))?;
        let reference = format!("file://{}", file.display());
        let changed = change_link(east, WEST, &json!({ "password": reference.clone() }))?;
        assert_eq!(changed["password"], reference, "a file path is not masked");
        running(east, WEST)?;
        change_link(east, WEST, &json!({ "password": "file:///nowhere/at/all" }))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "secret_unreadable")?;

        let path = format!("/cluster/links/link/{WEST}/events");
        let events = east.nodes[0].rest().get(&path)?.expect(200)?.to_string();
        let audit = east.nodes[0].rest().get("/audit?limit=100")?.expect(200)?.to_string();
        for text in [east.nodes[0].log(), pair.west.nodes[0].log(), events, audit] {
            assert!(!text.contains(PASSWORD) && !text.contains(WRONG), "a secret in {text}");
        }
        Ok(())
    })
}

// Guide, "ACL rules" (ACL规则): its rule is sufficient, and without it the link's advice names the
// rule to add.
#[test]
fn link_suggests_the_missing_acl_rule_and_runs_when_one_matches() -> anyhow::Result<()> {
    paragraph(|pair| {
        create_link(&pair.west, &pair.to_east(json!({})))?;
        create_link(&pair.east, &pair.to_west(json!({ "clientid": "clink-elsewhere" })))?;
        let code = |link: &Value| link["reason"]["code"].as_str().map(str::to_owned);
        let link = link_becomes(&pair.east, WEST, |link| {
            code(link)
                .is_some_and(|code| code == "resp_subscription_denied" || code == "acl_denied")
        })?;
        let advice = link["reason"]["advice"].as_str().unwrap_or_default();
        let rule = "{allow, {username, \"USERNAME\"}, all, [\"$LINK/#\"]}.";
        assert!(advice.contains(rule), "{advice}");
        change_link(&pair.east, WEST, &json!({ "clientid": "clink-us-east" }))?;
        running(&pair.east, WEST)?;
        crosses_to_east(pair, "global/x")
    })
}

// Guide, "Basic REST API operations", "Get link status" and "Get link metrics" (基本 REST API 操作,
// 检索集群连接状态, 检索集群连接指标); see docs/dev/link-protocol.md#rest, R-10, R-11.
#[test]
fn rest_api_manages_a_link_and_returns_its_status_and_metrics() -> anyhow::Result<()> {
    paragraph(|pair| {
        let rest = pair.east.nodes[0].rest();
        rest.put("/cluster/links", &pair.to_west(json!({})))?.expect(201)?;
        rest.put("/cluster/links", &pair.to_west(json!({ "topics": ["t/#"] })))?.expect(200)?;
        create_link(&pair.west, &pair.to_east(json!({ "topics": ["t/#"] })))?;
        running(&pair.east, WEST)?;
        let mut subscriber = Client::simple(pair.west.nodes[0].mqtt_port(), "sub")?;
        subscriber.subscribe("t/1", 0)?;
        routes_learnt(&pair.east.nodes[0], WEST, 1)?;
        let list = rest.get("/cluster/links")?.expect(200)?;
        let path = format!("/cluster/links/{WEST}");
        for link in [&list[0], &rest.get(&path)?.expect(200)?] {
            let nodes = json!([{ "node": "n1@127.0.0.1", "status": "running" }]);
            assert_eq!((&link["status"], &link["topics"]), (&json!("running"), &json!(["t/#"])));
            assert_eq!(link["node_status"][0]["node"], nodes[0]["node"]);
            assert_eq!(link["node_status"][0]["status"], nodes[0]["status"]);
        }
        let metrics = rest.get(&format!("{path}/metrics"))?.expect(200)?;
        assert_eq!(metrics["metrics"]["routers"], 1);
        assert_eq!(metrics["node_metrics"].as_array().map(Vec::len), Some(1));
        rest.delete(&path)?.expect(204)?;
        rest.get(&path)?.expect(404)?;
        Ok(())
    })
}
