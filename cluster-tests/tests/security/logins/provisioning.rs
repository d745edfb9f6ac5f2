//! Rules per user and client, the import of users, and the tools that explain rules.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::client::Connect;
use cluster_tests::harness::{
    API_KEY, API_SECRET, Node, WAIT_TIMEOUT, command, eventually, on_node, on_node_with,
};
use serde_json::{Value, json};

use super::import::Etc;
use super::server::{Server, respond};
use super::{connack, connect, start, user};

pub(super) const RULES: &str = "/authorization/sources/built_in_database/rules";
const IMPORT: &str = "/authentication/password_based%3Abuilt_in_database/import_users";
const LISTED: &str = "authorization.sources = [{ type = built_in_database, max_rules = 3 }]";
const DENIED: u8 = 0x87;
const NO_SUBSCRIBERS: u8 = 0x10;

pub(super) fn rule(permission: &str, topic: &str) -> Value {
    json!({ "permission": permission, "action": "all", "topic": topic })
}

pub(super) fn put(node: &Node, owner: &str, rules: &[Value]) -> Result<()> {
    let (method, body) = (if owner == "all" { "POST" } else { "PUT" }, json!({ "rules": rules }));
    node.rest().call(method, &format!("{RULES}/{owner}"), &body)?.expect(204).map(drop)
}

fn active_filters(node: &Node, client: &str) -> Result<Vec<Value>> {
    let all = node.rest().get(&format!("/clients/{client}/subscriptions"))?.expect(200)?;
    let active = all.as_array().into_iter().flatten().filter(|it| it["suspended"] != true);
    Ok(active.map(|it| it["topic"].clone()).collect())
}

#[test]
fn changed_rules_apply_to_connected_clients_of_another_node() -> Result<()> {
    let mut cluster = start(2, LISTED)?;
    let (api, node) = (&cluster.nodes[0], &cluster.nodes[1]);
    let login = Connect::new("truck").user("ann");
    let mut truck = connect(node, &login)?;
    assert_eq!(truck.publish("out/ann", b"", 1)?, DENIED);
    put(api, "all", &[rule("allow", "news"), rule("deny", "#")])?;
    put(api, "users/ann", &[rule("allow", "+/${username}")])?;
    assert_eq!(truck.publish("out/ann", b"", 1)?, NO_SUBSCRIBERS);
    let filters = ["in/ann", "$share/g/jobs/ann", "news", "in/+", "$SYS/ann"].map(|it| (it, 0));
    assert_eq!(truck.subscribe_with(&filters, &[])?, [0, 0, 0, DENIED, DENIED]);

    put(api, "clients/truck", &[rule("deny", "out/#")])?;
    assert_eq!(truck.publish("out/ann", b"", 1)?, DENIED);
    api.rest().delete(&format!("{RULES}/users/ann"))?.expect(204)?;
    assert_eq!(active_filters(api, "truck")?, ["news"]);

    cluster.nodes[1].kill();
    cluster.nodes[1].start()?;
    eventually(WAIT_TIMEOUT, || {
        let codes = connect(&cluster.nodes[1], &login)?.subscribe_with(&filters[..3], &[])?;
        ensure!(codes == [DENIED, DENIED, 0], "{codes:?}");
        Ok(())
    })
}

#[test]
fn provisioning_requests_get_emqx_status_codes() -> Result<()> {
    let cluster = start(1, LISTED)?;
    let rest = cluster.nodes[0].rest();
    let set = |name: &str| json!({ "username": name, "rules": [rule("allow", "t")] });
    let narrow = json!({ "permission": "allow", "action": "publish", "topic": "/t", "qos": [1], "retain": "false" });
    let typo = json!({ "username": "new", "rules": [rule("deny", "${client_id}")] });
    for (method, path, body, status, part) in [
        ("GET", "all", Value::Null, 200, r#"{"rules":[],"revision":0}"#),
        ("DELETE", "all", Value::Null, 204, ""),
        ("POST", "all", json!([{ "rules": [narrow] }]), 204, ""),
        ("POST", "users", json!([set("ann"), set("a/b %+车")]), 204, ""),
        ("POST", "users", json!([set("new"), set("ann")]), 409, "ALREADY_EXISTS"),
        ("POST", "users", json!([set("bob"), typo]), 400, "[1].rules[0].topic"),
        ("POST", "users", json!([set("")]), 400, "username"),
        ("POST", "clients", json!([set("ann")]), 400, "username"),
        ("PUT", "users/bob", set("ann"), 400, "differs"),
        ("PUT", "users/bob", json!({ "rules": vec![rule("allow", "t"); 4] }), 400, "max_rules"),
        ("GET", "users?page=1&limit=1", Value::Null, 200, r#""count":2"#),
        ("GET", "users?like_username=nn", Value::Null, 200, r#""count":1"#),
        ("GET", "users/ann", Value::Null, 200, r#""qos":[0,1,2],"retain":"all""#),
        ("GET", "clients/ann", Value::Null, 404, "NOT_FOUND"),
        ("DELETE", "users/a%2Fb%20%25+%E8%BD%A6", Value::Null, 204, ""),
        ("DELETE", "users/new", Value::Null, 404, "NOT_FOUND"),
    ] {
        rest.call(method, &format!("{RULES}/{path}"), &body)?.expect_text(status, part)?;
    }
    Ok(())
}

#[test]
fn configuration_places_or_disables_the_database() -> Result<()> {
    for (config, code) in [("", NO_SUBSCRIBERS), (LISTED, DENIED)] {
        let cluster = start(1, config)?;
        let node = &cluster.nodes[0];
        let (_, warned) = on_node_with(node, &["acl", "set", "-"], b"{deny, all}.", 0)?;
        assert_eq!(warned.contains("never reached"), code == DENIED, "{warned}");
        put(node, "users/ann", &[rule("allow", "t")])?;
        assert_eq!(connect(node, &user("ann", ""))?.publish("t", b"", 1)?, code);
    }
    let cluster =
        start(1, "authorization.sources = [{ type = built_in_database, enable = false }]")?;
    assert!(put(&cluster.nodes[0], "all", &[]).unwrap_err().to_string().contains("no effect"));
    Ok(())
}

#[test]
fn rule_sets_apply_to_deliveries_and_wills() -> Result<()> {
    let cluster = start(1, "authorization.check_on_delivery = true")?;
    let node = &cluster.nodes[0];
    put(node, "users/ann", &[rule("deny", "secret")])?;
    assert_eq!(connack(node, &user("ann", "").will("secret", b"", 0, false))?, DENIED);
    let (mut ann, mut bob) = (connect(node, &user("ann", ""))?, connect(node, &user("bob", ""))?);
    ann.subscribe("#", 1)?;
    bob.publish("secret", b"", 1)?;
    bob.publish("public", b"", 1)?;
    assert_eq!(ann.received()?.topic, "public");
    Ok(())
}

#[test]
fn resume_suspends_subscriptions_that_were_forbidden_meanwhile() -> Result<()> {
    let mut cluster = start(1, "")?;
    let (node, login) = (&mut cluster.nodes[0], user("ann", "").persistent());
    connect(node, &login)?.subscribe_with(&[("secret", 1), ("public", 1)], &[])?;
    // After a crash, the offline session of an anonymous client has no username.
    node.kill();
    node.start()?;
    put(node, "users/ann", &[rule("deny", "secret")])?;
    let _ann = connect(node, &login)?;
    assert_eq!(active_filters(node, "ann")?, ["public"]);
    Ok(())
}

#[test]
fn users_are_imported_from_json_and_from_an_uploaded_file() -> Result<()> {
    let cluster =
        start(1, "authentication = [{ password_hash_algorithm.salt_position = suffix }]")?;
    let (node, rest) = (&cluster.nodes[0], cluster.nodes[0].rest());
    let (ann, plain) =
        (json!({ "user_id": "ann", "password": "planted" }), format!("{IMPORT}?type=plain"));
    rest.post(IMPORT, &json!([ann]))?.expect_text(400, "?type=plain")?;
    rest.post(&plain, &json!([ann, { "user_id": "", "password": "x" }]))?
        .expect_text(400, "user 2")?;
    rest.post(&plain, &json!([ann]))?.expect_text(200, r#""success":1,"override":0"#)?;
    connect(node, &user("ann", "planted"))?;

    let digest = ring::digest::digest(&ring::digest::SHA256, b"secretpepper");
    let hash: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let form = format!(
        "--cut\r\nContent-Disposition: form-data; name=\"filename\"; filename=\"users.csv\"\r\n\r\n\
         \u{feff}user_id,password_hash,salt,is_superuser\r\nann,{hash},pepper,true\r\n--cut--\r\n"
    );
    let key = BASE64_STANDARD.encode(format!("{API_KEY}:{API_SECRET}"));
    let upload = |form: &str| {
        ureq::post(format!("http://{}/api/v5{IMPORT}", node.addresses().api))
            .header("authorization", format!("Basic {key}"))
            .content_type("multipart/form-data; boundary=cut")
            .send(form)
    };
    assert!(matches!(upload(&form[..form.len() - 9]), Err(ureq::Error::StatusCode(400))));
    assert_eq!(upload(&form)?.body_mut().read_json::<Value>()?["override"], 1);
    assert_eq!(connack(node, &user("ann", "planted"))?, 0x86);
    put(node, "all", &[rule("deny", "#")])?;
    connect(node, &user("ann", "secret"))?.subscribe("of/a/superuser", 0)?;
    assert!(!(rest.get("/audit")?.text + &node.log()).contains("planted"));
    Ok(())
}

#[test]
fn acl_commands_manage_a_rule_set_and_check_the_connected_client() -> Result<()> {
    let cluster = start(2, LISTED)?;
    let node = &cluster.nodes[0];
    let rules = json!([rule("deny", "a, b"), rule("allow", "t")]).to_string();
    let (_, warned) =
        on_node_with(node, &["acl", "set", "-", "--username", "ann"], rules.as_bytes(), 0)?;
    assert!(warned.contains("not a list"), "{warned}");
    let (printed, _) = on_node(node, &["acl", "ls", "--username", "ann", "-o", "json"], 0)?;
    on_node_with(node, &["acl", "set", "-", "--client", "van"], printed.as_bytes(), 0)?;
    let seen = serde_json::from_str::<Value>(&printed)?["revision"].to_string();
    for status in [0, 1] {
        let set = ["acl", "set", "-", "--username", "ann", "--revision", &seen];
        let (_, said) = on_node_with(node, &set, printed.as_bytes(), status)?;
        assert_eq!(said.contains("was changed meanwhile"), status == 1, "{said}");
    }
    assert!(on_node(node, &["acl", "ls", "--clients"], 0)?.0.contains("van"));
    assert!(on_node(node, &["acl", "ls"], 0)?.0.contains("rule sets: 2"));

    let check = ["acl", "check", "publish", "t", "--client", "truck", "--username", "bob"];
    assert!(on_node(node, &check[..6], 5)?.1.contains("without a user name"));
    let _truck = connect(&cluster.nodes[1], &Connect::new("truck").user("ann"))?;
    let (decision, _) = eventually(WAIT_TIMEOUT, || on_node(node, &check[..6], 0))?;
    assert_eq!(decision.trim(), "allow: rule 2 of user \"ann\"");
    on_node(node, &check, 5)?;
    on_node(node, &["acl", "rm", "--username", "ann", "--yes"], 0)?;
    on_node(node, &check[..6], 5).map(drop)
}

#[test]
fn config_check_warns_of_a_mistaken_rule_with_its_line() -> Result<()> {
    let etc = Etc::with(&[
        ("spanmq.conf", "authorization.sources = [{ path = acl.conf }]"),
        ("acl.conf", "{deny, all}.\n{allow, all, publish, [\"t\"]}."),
    ])?;
    let file = etc.path("spanmq.conf").display().to_string();
    let (_, warned) = command(&["config", "check", &file], &[], b"", 0)?;
    assert!(warned.contains("acl.conf:2: this rule is never reached"), "{warned}");
    Ok(())
}

#[test]
fn subscription_resumes_although_the_service_fails_when_its_rule_is_lifted() -> Result<()> {
    let requests = AtomicU32::new(0);
    let server = Server::start(move |_, out| {
        let is_failing = (1..3).contains(&requests.fetch_add(1, Ordering::Relaxed));
        respond(out, if is_failing { 503 } else { 200 }, json!({ "result": "allow" }))
    })?;
    let Server { url, settings, .. } = &server;
    let sources =
        format!(r#"{{ type = built_in_database }}, {{ type = http, url = "{url}", {settings} }}"#);
    let cluster = start(1, &format!("authorization.sources = [{sources}]"))?;
    let node = &cluster.nodes[0];
    let mut truck = connect(node, &Connect::new("truck").user("ann"))?;
    truck.subscribe("news", 1)?;
    put(node, "users/ann", &[rule("deny", "news")])?;
    assert!(active_filters(node, "truck")?.is_empty());
    node.rest().delete(&format!("{RULES}/users/ann"))?.expect(204)?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(active_filters(node, "truck")? == ["news"]);
        Ok(())
    })
}

#[test]
fn edits_of_the_rule_file_apply_at_a_reload_and_a_start_unless_rest_has_changed_the_set()
-> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let write = |permission: &str| {
        let set = |name| json!({ "username": name, "rules": [rule(permission, "t")] });
        std::fs::write(&file, json!({ "users": [set("ann"), set("bob")] }).to_string())
    };
    let is_denied = |node: &Node, name: &str| {
        anyhow::Ok(connect(node, &Connect::new(name).user(name))?.publish("t", b"", 1)? == DENIED)
    };
    write("allow")?;
    let source = format!("type = built_in_database, bootstrap_file = {:?}", file.path());
    let mut cluster = start(1, &format!("authorization.sources = [{{ {source} }}]"))?;
    let node = &mut cluster.nodes[0];
    put(node, "users/bob", &[rule("allow", "#")])?;
    write("deny")?;
    assert!(node.reload()?);
    eventually(WAIT_TIMEOUT, || {
        ensure!(is_denied(node, "ann")? && node.log().contains("built_in_database/users/bob"));
        Ok(())
    })?;
    assert!(!is_denied(node, "bob")?);
    std::fs::write(&file, "{")?;
    assert!(!node.reload()?);
    node.stop()?;
    write("allow")?;
    node.start()?;
    assert!(!is_denied(node, "ann")?);
    Ok(())
}
