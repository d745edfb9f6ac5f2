//! Logins, users, keys and MQTT users (A-1…A-4, D-4, A1, A2, A9).

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use spanmq_api::ports::Node as _;
use spanmq_api::{FirstAdmin, bootstrap_admin};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Command, SecretText};

use crate::client::Http;
use crate::rig::{Rig, eventually};

const PASSWORD: &str = "correct horse";

/// Creates the first administrator and returns a client that is logged in as that user.
pub fn with_admin(rig: &Rig) -> Http {
    let made = rig.block_on(bootstrap_admin(&*rig.nodes[0], "admin", Some(PASSWORD.into())));
    assert_eq!(made, Ok(FirstAdmin::Configured));
    login(rig, "admin", PASSWORD)
}

fn login(rig: &Rig, username: &str, password: &str) -> Http {
    let body = json!({ "username": username, "password": password });
    let answer = rig.anonymous().post("/login", &body).expect(200).json();
    rig.anonymous().bearer(answer["token"].as_str().unwrap())
}

#[test]
fn first_admin_is_created_once_and_has_no_default_password_a1() {
    let rig = Rig::start();
    let FirstAdmin::Generated(password) =
        rig.block_on(bootstrap_admin(&*rig.nodes[0], "admin", None)).unwrap()
    else {
        panic!("no password")
    };
    assert!(password.expose().len() >= 20);
    let again = rig.block_on(bootstrap_admin(&*rig.nodes[0], "admin", Some(PASSWORD.into())));
    assert_eq!(again, Ok(FirstAdmin::AlreadyThere));
    login(&rig, "admin", password.expose()).get("/users").expect(200);
    rig.lose_quorum();
    let settled = rig.block_on(bootstrap_admin(&*rig.nodes[0], "admin", None));
    assert_eq!(settled, Ok(FirstAdmin::AlreadyThere), "also without a quorum");
    for guess in ["public", "admin", ""] {
        let body = json!({ "username": "admin", "password": guess });
        rig.anonymous().post("/login", &body).refused(401, "BAD_USERNAME_OR_PWD");
    }
}

#[test]
fn login_waits_for_a_password_check_that_outlasts_the_queue_timeout() {
    let rig = Rig::start();
    with_admin(&rig);
    *rig.nodes[0].hash_delay.lock() = Duration::from_secs(6);
    login(&rig, "admin", PASSWORD).get("/users").expect(200);
}

#[test]
fn logout_revokes_the_token_on_every_node_a2() {
    let rig = Rig::with(2, |_| {});
    with_admin(&rig);
    let body = json!({ "username": "admin", "password": PASSWORD });
    let answer = rig.anonymous().post("/login", &body).expect(200).json();
    assert_eq!(answer["role"], "administrator");
    assert_eq!(answer["license"]["edition"], "opensource");
    assert!(answer["version"].is_string() && answer["password_expire_in_seconds"].is_number());
    let token = answer["token"].as_str().unwrap();
    let there = rig.admin_of(1).bearer(token);
    there.get("/users").expect(200);
    let here = rig.anonymous().bearer(token);
    here.post("/logout", &json!({ "username": "bob" })).refused(400, "BAD_REQUEST");
    here.post("/logout", &json!({ "username": "admin" })).expect(204);
    there.get("/users").refused(401, "BAD_TOKEN");
    let mut forged = token.to_owned();
    forged.replace_range(token.len() - 2.., "AA");
    rig.anonymous().bearer(&forged).get("/nodes").refused(401, "BAD_TOKEN");
}

/// Adds the viewer `ann`.
fn add_viewer(admin: &Http) {
    let ann = json!({ "username": "ann", "password": PASSWORD, "role": "viewer" });
    admin.post("/users", &ann).expect(200);
}

#[test]
fn only_an_administrator_ends_the_logins_of_another_user() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    add_viewer(&admin);
    let [ann, again, third] = [(); 3].map(|()| login(&rig, "ann", PASSWORD));
    ann.post("/logout", &json!({ "username": "admin" })).refused(403, "UNAUTHORIZED_ROLE");
    third.post("/logout", &json!({ "username": "ann" })).expect(204);
    again.get("/nodes").expect(200);
    ann.post("/logout", &json!({ "username": "ann", "all": true })).expect(204);
    again.get("/nodes").refused(401, "BAD_TOKEN");
    assert_eq!(admin.get("/logins").expect(200).json().as_array().unwrap().len(), 1);
}

#[test]
fn administrator_sees_and_ends_a_login_that_another_node_granted_without_quorum() {
    let rig = Rig::with(2, |_| {});
    let admin = with_admin(&rig);
    add_viewer(&admin);
    rig.lose_quorum();
    let body = json!({ "username": "ann", "password": PASSWORD });
    let answer = rig.admin_of(1).post("/login", &body).expect(200).json();
    let ann = rig.admin_of(1).bearer(answer["token"].as_str().unwrap());
    ann.get("/status").expect(200);
    assert!(admin.get("/logins").expect(200).text.contains(r#""ann""#));
    // The replicated logins cannot be ended now, so the request fails.
    admin.post("/logout", &json!({ "username": "ann" })).expect(503);
    ann.get("/status").refused(401, "BAD_TOKEN");
}

/// The stored logins, each with its record name.
fn stored_logins(rig: &Rig) -> Vec<(Arc<str>, Value)> {
    let mut logins = Vec::new();
    rig.nodes[0].read(&mut |state| {
        let records = state.access().iter().filter(|((_, name), _)| name.starts_with("token/"));
        logins.extend(records.map(|((_, name), stored)| {
            (name.clone(), serde_json::from_str(stored.record.reveal()).unwrap())
        }));
    });
    logins
}

/// Backdates all logins, as if `minutes` had passed.
fn pass_minutes(rig: &Rig, minutes: u64) {
    for (name, mut login) in stored_logins(rig) {
        for time in ["issued_ms", "expires_ms", "until_ms"] {
            login[time] = json!(login[time].as_u64().unwrap() - minutes * 60_000);
        }
        let (kind, record) = (AccessKind::User, SecretText::new(login.to_string()));
        let put = AccessCommand::Put { kind, name, record, create_only: false, expected: None };
        rig.block_on(rig.nodes[0].propose(vec![Command::Access(put)])).unwrap();
    }
}

/// Uses a token, and waits for its renewal, which is stored in the background.
fn use_and_renew(rig: &Rig, caller: &Http) {
    let before = stored_logins(rig);
    caller.get("/nodes").expect(200);
    eventually("the renewal", || stored_logins(rig) != before);
}

#[test]
fn idle_token_expires_and_each_use_renews_it_a2() {
    let rig = Rig::with(1, |config| config.token_lifetime = Duration::from_secs(30 * 60));
    let (used, idle) = (with_admin(&rig), login(&rig, "admin", PASSWORD));
    pass_minutes(&rig, 20);
    use_and_renew(&rig, &used);
    pass_minutes(&rig, 20);
    idle.get("/nodes").refused(401, "TOKEN_TIME_OUT");
    use_and_renew(&rig, &used);
    pass_minutes(&rig, 30);
    used.get("/nodes").refused(401, "TOKEN_TIME_OUT");
}

#[test]
fn token_in_constant_use_expires_after_a_day_a2() {
    let rig = Rig::with(1, |config| config.token_lifetime = Duration::from_secs(10 * 3_600));
    let used = with_admin(&rig);
    for _ in 0..2 {
        pass_minutes(&rig, 8 * 60);
        use_and_renew(&rig, &used);
    }
    pass_minutes(&rig, 8 * 60);
    used.get("/nodes").refused(401, "TOKEN_TIME_OUT");
}

#[test]
fn login_without_quorum_is_valid_on_that_node_only() {
    let rig = Rig::with(2, |_| {});
    with_admin(&rig);
    rig.lose_quorum();
    let body = json!({ "username": "admin", "password": PASSWORD });
    let token = rig.anonymous().post("/login", &body).expect(200).json()["token"].clone();
    let token = token.as_str().unwrap();
    rig.anonymous().bearer(token).get("/status").expect(200);
    rig.admin_of(1).bearer(token).get("/status").refused(401, "BAD_TOKEN");
    rig.anonymous().bearer(token).post("/logout", &json!({ "username": "admin" })).expect(204);
    rig.anonymous().bearer(token).get("/status").refused(401, "BAD_TOKEN");
}

#[test]
fn failed_logins_are_throttled_a2() {
    let rig = Rig::start();
    with_admin(&rig);
    let wrong = |name: &str| {
        let body = json!({ "username": name, "password": "guess" });
        rig.anonymous().post("/login", &body)
    };
    // An unknown user is throttled too, so that the response does not reveal which users exist.
    for name in ["admin", "nobody"] {
        assert_eq!(wrong(name).status, 401);
        // Repeat the wrong login until it is throttled. Each failure doubles the lockout, so it
        // soon outlasts the time between two requests even on a slow machine.
        let slowed = (0..20).map(|_| wrong(name)).find(|answer| answer.status == 429).unwrap();
        assert_eq!(slowed.code(), "TOO_MANY_REQUESTS");
        assert!(slowed.header("retry-after").unwrap().parse::<u64>().unwrap() >= 1);
    }
}

#[test]
fn users_are_added_changed_and_removed() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let bob = json!({ "username": "bob", "password": "bobs secret", "role": "viewer" });
    let made = admin.post("/users", &bob).expect(200).json();
    assert_eq!(
        made,
        json!({ "username": "bob", "role": "viewer", "description": "", "revision": made["revision"] })
    );
    admin.post("/users", &bob).refused(409, "ALREADY_EXISTS");
    assert_eq!(admin.get("/users").expect(200).json().as_array().unwrap().len(), 2);
    let viewer = login(&rig, "bob", "bobs secret");
    viewer.get("/users").expect(200);
    viewer.post("/users", &bob).refused(403, "UNAUTHORIZED_ROLE");
    let change = json!({ "role": "administrator", "description": "d" });
    assert_eq!(admin.put("/users/bob", &change).expect(200).json()["description"], "d");
    viewer.delete("/users/admin").expect(204);
    viewer.delete("/users/bob").refused(400, "BAD_REQUEST");
    viewer.put("/users/bob", &json!({ "role": "viewer" })).refused(400, "BAD_REQUEST");
    admin.get("/users").refused(401, "BAD_TOKEN");
    viewer.put("/users/eve", &json!({})).refused(404, "NOT_FOUND");
    viewer.delete("/users/eve").refused(404, "NOT_FOUND");
}

#[test]
fn user_can_change_only_their_own_password_and_is_then_logged_out() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    admin
        .post("/users", &json!({ "username": "bob", "password": "bobs secret", "role": "viewer" }));
    let bob = login(&rig, "bob", "bobs secret");
    let change = |old: &str, new: &str| json!({ "old_pwd": old, "new_pwd": new });
    let path = "/users/bob/change_pwd";
    admin.post(path, &change("bobs secret", "other secret")).refused(403, "UNAUTHORIZED_ROLE");
    bob.post(path, &change("wrong", "other secret")).refused(400, "BAD_USERNAME_OR_PWD");
    bob.post(path, &change("bobs secret", "short")).refused(400, "BAD_REQUEST");
    bob.post(path, &change("bobs secret", "other secret")).expect(204);
    bob.get("/nodes").refused(401, "BAD_TOKEN");
    login(&rig, "bob", "other secret").get("/nodes").expect(200);
}

#[test]
fn invalid_user_is_refused_with_an_error_that_names_the_field() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let good = json!({ "username": "bob", "password": "bobs secret" });
    let bad = |field: &str, value: Value| {
        let mut body = good.clone();
        body[field] = value;
        admin.post("/users", &body).refused(400, "BAD_REQUEST").message()
    };
    assert!(bad("username", json!("a/b")).contains("username"));
    assert!(bad("username", json!(7)).contains("username"));
    assert!(bad("password", json!("short")).contains("password"));
    assert!(bad("role", json!("king")).contains("role"));
    assert!(bad("role", json!("publisher")).contains("publisher is for keys"));
    assert!(bad("extra", json!(1)).contains("extra"));
    admin.post("/users", &json!({ "username": "bob" })).refused(400, "BAD_REQUEST");
    let text = admin.post("/users", &json!({ "username": 1, "password": "hunter22" })).text;
    assert!(!text.contains("hunter22"), "{text}");
}

#[test]
fn api_key_secret_is_shown_only_at_creation_a1() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let new = json!({ "name": "ci", "desc": "d", "role": "viewer" });
    let made = admin.post("/api_key", &new).expect(200).json();
    let (key, secret) =
        (made["api_key"].as_str().unwrap(), made["api_secret"].as_str().unwrap().to_owned());
    let http = rig.anonymous().basic(key, &secret);
    http.get("/nodes").expect(200);
    http.delete("/alarms").refused(403, "UNAUTHORIZED_ROLE");
    http.get("/users").refused(401, "API_KEY_NOT_ALLOW");
    for path in ["/api_key", "/api_key/ci"] {
        assert!(!admin.get(path).expect(200).text.contains(&secret));
    }
    let shown = admin.get("/api_key/ci").json();
    assert_eq!((&shown["expired_at"], &shown["expired"]), (&json!("infinity"), &json!(false)));
    admin.post("/api_key", &new).refused(409, "ALREADY_EXISTS");
    let past = json!({ "expired_at": "2001-01-01T00:00:00Z" });
    assert_eq!(admin.put("/api_key/ci", &past).expect(200).json()["expired"], true);
    http.get("/nodes").refused(401, "BAD_API_KEY_OR_SECRET");
    let on = json!({ "expired_at": "infinity", "enable": false });
    admin.put("/api_key/ci", &on).expect(200);
    http.get("/nodes").refused(401, "BAD_API_KEY_OR_SECRET");
    admin.put("/api_key/ci", &json!({ "enable": true })).expect(200);
    http.get("/nodes").expect(200);
    admin.delete("/api_key/ci").expect(204);
    admin.delete("/api_key/ci").refused(404, "NOT_FOUND");
    http.get("/nodes").refused(401, "BAD_API_KEY_OR_SECRET");
}

#[test]
fn api_key_needs_valid_settings_and_works_only_within_its_scopes_a4() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let new = json!({ "name": "links", "scopes": ["cluster_operations"] });
    let made = admin.post("/api_key", &new).expect(200).json();
    let http = rig
        .anonymous()
        .basic(made["api_key"].as_str().unwrap(), made["api_secret"].as_str().unwrap());
    http.get("/cluster/links").expect(200);
    http.get("/clients").refused(403, "UNAUTHORIZED_ROLE");
    for bad in [
        json!({ "name": "a b" }),
        json!({ "name": "x", "scopes": ["all"] }),
        json!({ "name": "x", "expired_at": "tomorrow" }),
        json!({ "name": "x", "role": "king" }),
        json!({ "name": "x", "extra": 1 }),
    ] {
        admin.post("/api_key", &bad).refused(400, "BAD_REQUEST");
    }
    for n in 0..96 {
        admin.post("/api_key", &json!({ "name": format!("k{n}") })).expect(200);
    }
    admin.post("/api_key", &json!({ "name": "one-more" })).refused(400, "BAD_REQUEST");
}

#[test]
fn mqtt_users_are_managed_separately_from_web_ui_users() {
    let rig = Rig::start();
    with_admin(&rig);
    let http = rig.admin();
    let users = "/authentication/password_based:built_in_database/users";
    assert_eq!(http.get(users).expect(200).json()["data"], json!([]));
    for id in ["a", "b/c", "d"] {
        let body = json!({ "user_id": id, "password": "p", "is_superuser": id == "d" });
        http.post(users, &body).expect(201);
    }
    http.post(users, &json!({ "user_id": "a", "password": "p" })).refused(409, "ALREADY_EXISTS");
    http.post(users, &json!({ "user_id": "", "password": "p" })).refused(400, "BAD_REQUEST");
    http.post(users, &json!({ "user_id": "x", "password": "" })).refused(400, "BAD_REQUEST");
    let page = http.get(&format!("{users}?limit=2")).expect(200).json();
    let revision = &page["data"][1]["revision"];
    assert_eq!(
        page["data"][1],
        json!({ "user_id": "b/c", "is_superuser": false, "revision": revision })
    );
    let cursor = page["meta"]["cursor"].as_str().unwrap().replace('/', "%2F");
    let rest = http.get(&format!("{users}?limit=2&cursor={cursor}")).expect(200).json();
    let revision = &rest["data"][0]["revision"];
    assert_eq!(
        rest["data"],
        json!([{ "user_id": "d", "is_superuser": true, "revision": revision }])
    );
    assert_eq!(rest["meta"]["hasnext"], false);
    let one = format!("{users}/b%2Fc");
    http.get(&one).expect(200);
    let changed = http.put(&one, &json!({ "password": "q", "is_superuser": true })).expect(200);
    assert_eq!(changed.json()["is_superuser"], true);
    let user = rig.replicated.look(|state| spanmq_api::mqtt_user(state, "b/c")).unwrap();
    let fits = |password| user.password.verify(password, &mut Default::default());
    assert!(fits(b"q") && !fits(b"p"));
    assert!(rig.replicated.look(|state| spanmq_api::mqtt_user(state, "admin")).is_none());
    http.delete(&one).expect(204);
    http.delete(&one).refused(404, "NOT_FOUND");
    http.get("/authentication/jwt/users").refused(404, "NOT_FOUND");
}

#[test]
fn access_check_reports_the_decision_and_its_cause() {
    let rig = Rig::start();
    let check = |query: &str| rig.admin().get(&format!("/authorization/check?{query}")).expect(200);
    let allowed = check("clientid=c&username=ann&action=publish&topic=a/x").json();
    let rule = json!({ "result": "allow", "cause": "rule", "file": "acl.conf", "line": 1 });
    assert_eq!(allowed, rule);
    assert_eq!(check("clientid=c&action=subscribe&topic=b/x").json()["line"], 2);
    assert_eq!(check("clientid=c&action=subscribe&topic=c").json()["cause"], "no_match");
    assert_eq!(check("clientid=c&action=publish&topic=$LINK/x").json()["cause"], "reserved");
}

#[test]
fn every_change_is_in_the_audit_log_without_its_secrets_o5() {
    let rig = Rig::with(2, |_| {});
    let admin = with_admin(&rig);
    let link = json!({ "name": "eu", "server": "h:1", "topics": [], "password": "planted-1" });
    rig.admin_of(1).post("/cluster/links", &link).expect(201);
    admin.post("/users", &json!({ "username": "bob", "password": "planted-2" })).expect(200);
    let made = admin.post("/api_key", &json!({ "name": "ci" })).expect(200).json();
    admin.post("/publish", &json!({ "topic": "t", "payload": "planted-3" })).expect(202);
    rig.anonymous().delete("/cluster/links/link/eu").expect(401);
    rig.viewer().delete("/cluster/links/link/eu").expect(403);
    let records = rig.admin().get("/audit").expect(200);
    for secret in ["planted-", PASSWORD, made["api_secret"].as_str().unwrap()] {
        assert!(!records.text.contains(secret), "{}", records.text);
    }
    let records = records.json();
    let records = records.as_array().unwrap();
    let find = |path: &str, status: u64| {
        let fits = |r: &&Value| r["operation"] == path && r["http_status_code"] == status;
        records.iter().find(fits).unwrap_or_else(|| panic!("{path} {status}: {records:?}"))
    };
    let created = find("/api/v5/cluster/links", 201);
    assert_eq!(created["node"], "n2@127.0.0.1");
    assert_eq!(created["source"], "admin");
    assert_eq!(created["body"]["password"], "******");
    assert_eq!(created["operation_result"], "success");
    assert_eq!(find("/api/v5/cluster/links/link/eu", 401)["source"], "");
    assert_eq!(find("/api/v5/cluster/links/link/eu", 403)["operation_result"], "failure");
    find("/api/v5/users", 200);
    assert_eq!(find("/api/v5/login", 200)["source"], "admin");
    assert!(records.iter().all(|r| r["operation"] != "/api/v5/publish"));
    let newest = rig.admin().get("/audit?limit=1&node=n1@127.0.0.1").expect(200).json();
    assert_eq!(newest.as_array().unwrap().len(), 1);
    eventually("audit of one source", || {
        let of = rig.admin().get("/audit?source=viewer").json();
        of.as_array().unwrap().iter().all(|r| r["source"] == "viewer") && of != json!([])
    });
}

#[test]
fn access_rules_of_all_nodes_are_listed() {
    let rig = Rig::with(2, |_| {});
    let rules = rig.admin_of(1).get("/authorization/rules").expect(200).json();
    assert_eq!(rules.as_array().map(Vec::len), Some(2));
    assert_eq!(
        (&rules[0]["node"], &rules[1]["node"]),
        (&json!("n1@127.0.0.1"), &json!("n2@127.0.0.1"))
    );
    assert_eq!(
        (&rules[0]["no_match"], &rules[0]["files"][0]["file"]),
        (&json!("deny"), &json!("acl.conf"))
    );
}

#[test]
fn backup_restore_needs_a_logged_in_admin_and_is_atomic() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let bob = json!({ "username": "bob", "password": "bobs secret", "role": "viewer" });
    admin.post("/users", &bob).expect(200);
    let viewer = login(&rig, "bob", "bobs secret");
    viewer.post("/backup/export", &json!({})).refused(403, "UNAUTHORIZED_ROLE");
    let backup = admin.post("/backup/export", &json!({})).expect(200);
    assert_eq!(backup.header("cache-control"), Some("no-store"));
    let backup = backup.json();
    let is_bob = |record: &&Value| record["name"] == "dashboard/bob";
    let record = backup["records"].as_array().unwrap().iter().find(is_bob).unwrap().clone();
    admin.delete("/users/bob").expect(204);

    let import = |version: u32, records: Value| {
        admin.post("/backup/import", &json!({ "version": version, "records": records }))
    };
    let mut other = record.clone();
    other["name"] = json!("dashboard/eve");
    import(2, json!([record])).refused(400, "BAD_REQUEST");
    import(1, json!([record, other])).refused(400, "BAD_REQUEST");
    import(1, json!(vec![record.clone(); 501])).refused(400, "BAD_REQUEST");
    import(1, json!([null])).refused(400, "BAD_REQUEST");
    let body = json!({ "version": 1, "records": [record], "more": 1 });
    admin.post("/backup/import", &body).refused(400, "BAD_REQUEST");
    let body = json!({ "username": "bob", "password": "bobs secret" });
    let revocation = json!({ "kind": "user", "name": "dashboard/bob", "reason": "deleted" });
    assert_eq!(import(1, json!([record])).expect(200).json()["revocations"], json!([revocation]));
    let mut undo =
        json!({ "version": 1, "records": [record], "undo_revocations": true, "dry_run": true });
    admin.post("/backup/import", &undo).expect(200);
    rig.anonymous().post("/login", &body).refused(401, "BAD_USERNAME_OR_PWD");
    undo["dry_run"] = json!(false);
    admin.post("/backup/import", &undo).expect(200);
    import(1, json!([record])).expect(204);
    login(&rig, "bob", "bobs secret").get("/nodes").expect(200);
    rig.lose_quorum();
    import(1, json!([record])).refused(503, "SERVICE_UNAVAILABLE");
}

#[test]
fn replacing_or_removing_cluster_access_rules_honours_if_match_r3() {
    let rig = Rig::with(2, |_| {});
    let path = "/authorization/rules";
    rig.admin().delete(path).refused(404, "NOT_FOUND");
    let rules = |text: &str| json!({ "text": text });
    let refusal =
        rig.admin().put(path, &rules("{allow, all}.\n{deny, al}.")).refused(400, "BAD_REQUEST");
    assert!(refusal.text.contains("Field text: cluster:2"), "{}", refusal.text);
    let first = rig.admin_of(1).put(path, &rules("{allow, all}.")).expect(200);
    let etag = first.header("etag").unwrap().to_owned();
    assert_eq!(first.json().as_array().map(Vec::len), Some(2));
    rig.admin().put(path, &rules("{deny, all}.")).expect(200);
    let headers = [("content-type", "application/json"), ("if-match", etag.as_str())];
    let late = Some(rules("{allow, all}.").to_string());
    rig.admin().call("PUT", path, late, &headers).refused(412, "PRECONDITION_FAILED");
    rig.viewer().delete(path).refused(403, "UNAUTHORIZED_ROLE");
    rig.admin().delete(path).expect(204);
    assert_eq!(rig.admin().get(path).expect(200).header("etag"), Some("\"0\""));
}
