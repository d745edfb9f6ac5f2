//! Errors that all endpoints report in the same way (A-3, A1, A2).

use serde_json::{Value, json};

use crate::access::with_admin;
use crate::client::Http;
use crate::rig::Rig;

/// Paths that API keys may not use.
const USERS_ONLY: [&str; 6] = ["/users", "/api_key", "/logins", "/logout", "/backup", "/console"];
const OPEN: [&str; 5] = ["/livez", "/readyz", "/login", "/login/oidc", "/login/oidc/start"];

/// Every operation in the OpenAPI document, with its path parameters filled in.
pub fn operations() -> Vec<(String, String, Value)> {
    let document: Value = serde_json::from_str(&spanmq_api::openapi_json()).unwrap();
    let paths = document["paths"].as_object().unwrap().clone();
    let filled = |path: &str| {
        let id = "password_based:built_in_database";
        let path = path.replace("/authentication/{id}", &format!("/authentication/{id}"));
        let parts = path.split('/').map(|part| if part.starts_with('{') { "x" } else { part });
        parts.collect::<Vec<_>>().join("/")
    };
    let operations = paths.into_iter().flat_map(|(path, item)| {
        let item = item.as_object().unwrap().clone();
        item.into_iter()
            .map(move |(method, operation)| (method.to_uppercase(), filled(&path), operation))
    });
    operations.collect()
}

fn call(http: &Http, method: &str, path: &str) -> crate::client::RestResponse {
    http.call(method, path, None, &[("content-type", "application/json")])
}

#[test]
fn without_credentials_everything_but_health_and_login_is_401_a1() {
    let rig = Rig::start();
    let mut tried = 0;
    for (method, path, _) in operations() {
        let answer = call(&rig.anonymous(), &method, &path);
        if OPEN.contains(&path.as_str()) || path == "/status" {
            assert_ne!(answer.status, 401, "{method} {path}");
            continue;
        }
        let answer = answer.refused(401, "AUTHORIZATION_HEADER_ERROR");
        assert!(answer.header("www-authenticate").unwrap().starts_with("Basic"), "{path}");
        tried += 1;
    }
    assert!(tried > 50, "{tried}");
    rig.anonymous().get("/no/such/path").refused(401, "AUTHORIZATION_HEADER_ERROR");
}

#[test]
fn status_without_credentials_shows_only_readiness_a1() {
    let rig = Rig::start();
    for path in ["/api/v5/status", "/api/v5/%73tatus", "/status"] {
        let get = |query| {
            rig.anonymous().call_full_path("GET", &format!("{path}{query}"), None, &[]).expect(200)
        };
        assert_eq!(get("").text, "Node is started\nspanmq is running");
        let expected = json!({ "broker_status": "started", "app_status": "running" });
        assert_eq!(get("?format=json").json(), expected);
    }
    rig.anonymous().basic("admin", "wrong").get("/status").refused(401, "BAD_API_KEY_OR_SECRET");
}

// The router percent-decodes a path before matching it, so the authentication middleware must do
// the same.
#[test]
fn percent_encoded_paths_cannot_bypass_authentication_a1_a3() {
    let rig = Rig::start();
    let encoded = |letter: char| format!("%{:02x}", u32::from(letter));
    for (method, path, _) in operations() {
        if OPEN.contains(&path.as_str()) || path == "/status" {
            continue;
        }
        let (first, rest) = path[1..].split_at(1);
        let first = encoded(first.chars().next().unwrap());
        for full_path in [format!("/%61pi/v5{path}"), format!("/api/v5/{first}{rest}")] {
            let answer = rig.anonymous().call_full_path(&method, &full_path, None, &[]);
            assert_eq!(answer.status, 401, "{method} {full_path}");
        }
    }
    for path in ["//api/v5/nodes", "/api//v5/nodes"] {
        assert_eq!(rig.anonymous().call_full_path("GET", path, None, &[]).status, 401, "{path}");
        assert_eq!(rig.admin().call_full_path("GET", path, None, &[]).status, 200, "{path}");
    }
    for path in ["/api/v5/%75sers", "/api/v5/%61pi_key", "/%61pi/v5/users", "//api/v5/users"] {
        rig.admin().call_full_path("GET", path, None, &[]).refused(401, "API_KEY_NOT_ALLOW");
    }
}

#[test]
fn each_kind_of_bad_credentials_has_its_own_error_code_a3() {
    let rig = Rig::start();
    let with = |header: &str| rig.anonymous().with(header).get("/nodes");
    with("Basic").refused(401, "AUTHORIZATION_HEADER_ERROR");
    with("Digest x").refused(401, "AUTHORIZATION_HEADER_ERROR");
    with("Basic %%%").refused(401, "AUTHORIZATION_HEADER_ERROR");
    rig.anonymous().basic("admin", "wrong").get("/nodes").refused(401, "BAD_API_KEY_OR_SECRET");
    rig.anonymous().basic("nobody", "x").get("/nodes").refused(401, "BAD_API_KEY_OR_SECRET");
    with("Bearer a.b.c").refused(401, "BAD_TOKEN");
}

#[test]
fn a_viewer_reads_everything_but_traces_and_payloads_and_changes_nothing_a4() {
    let rig = Rig::start();
    for (method, path, _) in operations() {
        if path == "/events" {
            // Skip `/events`, whose response never ends; the `events` module tests it.
            continue;
        }
        let answer = call(&rig.viewer(), &method, &path);
        let open = OPEN.contains(&path.as_str());
        let users = USERS_ONLY.iter().any(|start| path.starts_with(start));
        match method.as_str() {
            _ if open => {}
            _ if users => drop(answer.refused(401, "API_KEY_NOT_ALLOW")),
            _ if path.contains("/retainer/message/") => {
                drop(answer.refused(403, "UNAUTHORIZED_ROLE"))
            }
            "GET" if path != "/support_bundle" && !path.starts_with("/traces") => {
                assert!(![401, 403].contains(&answer.status), "{path}: {answer:?}")
            }
            _ => drop(answer.refused(403, "UNAUTHORIZED_ROLE")),
        }
    }
}

#[test]
fn publisher_role_can_only_publish_a4() {
    let rig = Rig::start();
    let publisher = rig.publisher();
    publisher.post("/publish", &json!({ "topic": "t", "payload": "x" })).expect(202);
    publisher.get("/clients").refused(403, "UNAUTHORIZED_ROLE");
    publisher.get("/cluster/links").refused(403, "UNAUTHORIZED_ROLE");
}

/// The client to use for `path`: the API key, or the logged-in user if keys are not allowed.
fn caller<'a>(path: &str, key: &'a Http, user: &'a Http) -> &'a Http {
    if USERS_ONLY.iter().any(|start| path.starts_with(start)) { user } else { key }
}

#[test]
fn every_endpoint_refuses_oversized_malformed_and_non_json_bodies() {
    let rig = Rig::start();
    let (key, user) = (rig.admin(), with_admin(&rig));
    let json = [("content-type", "application/json")];
    let mut tried = 0;
    for (method, path, operation) in operations() {
        if operation.get("requestBody").is_none() {
            continue;
        }
        let send = |body: &str, headers: &[(&str, &str)]| {
            caller(&path, &key, &user).call(&method, &path, Some(body.to_owned()), headers)
        };
        let is_restored = ["/backup/import", "/cluster/links"].iter().any(|it| path.ends_with(it));
        let limit = if is_restored { 20 << 20 } else { 1 << 20 };
        let large = format!("{{\"x\":\"{}\"}}", "y".repeat(limit));
        send(&large, &json).refused(413, "PAYLOAD_TOO_LARGE");
        send("{", &json).refused(400, "BAD_REQUEST");
        send("", &json).refused(400, "BAD_REQUEST");
        send("x=1", &[("content-type", "text/plain")]).refused(415, "UNSUPPORTED_MEDIA_TYPE");
        // A JSON array must not be accepted in place of an object, either as the body or as a row
        // of a list.
        for body in ["{\"no_such_field\":1}", "[null, null]", "[[\"t\", \"p\"]]", "1"] {
            let wrong = send(body, &json);
            assert!([400, 404].contains(&wrong.status), "{method} {path} {body}: {wrong:?}");
        }
        tried += 1;
    }
    assert!(tried >= 22, "{tried}");
}

#[test]
fn every_endpoint_refuses_an_unknown_field_and_names_it() {
    let rig = Rig::start();
    let (key, user) = (rig.admin(), with_admin(&rig));
    let link = json!({ "name": "x", "server": "127.0.0.1:1", "topics": [], "enable": false });
    key.post("/cluster/links", &link).expect(201);
    for (method, path, operation) in operations() {
        let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        if schema.is_null() || schema["items"]["$ref"] == "#/components/schemas/String" {
            continue;
        }
        let body = match schema["type"] == "array" {
            true => json!([{ "no_such_field": 1 }]),
            false => json!({ "no_such_field": 1, "server": "h:1", "topics": [] }),
        };
        let headers = [("content-type", "application/json")];
        let caller = caller(&path, &key, &user);
        let answer = caller.call(&method, &path, Some(body.to_string()), &headers);
        let refusal = answer.refused(400, "BAD_REQUEST");
        assert!(refusal.text.contains("no_such_field"), "{method} {path}: {}", refusal.text);
    }
}

#[test]
fn all_invalid_fields_are_reported_in_one_response() {
    let rig = Rig::start();
    let user = with_admin(&rig);
    let body = json!({ "username": 7, "role": "king", "pwd": "x" });
    let refusal = user.post("/users", &body).refused(400, "BAD_REQUEST").text;
    for part in ["Field username:", "Field role:", "`viewer`", "`pwd`", "Field password: it is"] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
    let rows = json!([{ "payload": "x" }, { "topic": 1, "payload": "x" }]);
    let refusal = rig.admin().post("/publish/bulk", &rows).refused(400, "BAD_REQUEST").text;
    assert!(
        refusal.contains("[0].topic: it is missing") && refusal.contains("[1].topic"),
        "{refusal}"
    );
    let link = json!({ "name": "a b", "server": "h:x", "topics": ["#/a"], "pool_size": 0 });
    let refusal = rig.admin().post("/cluster/links", &link).refused(400, "BAD_REQUEST").text;
    for part in ["Invalid name format", "bad_port_number", "topic_invalid_#", "pos_integer"] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
}

#[test]
fn unknown_link_is_404_on_every_link_endpoint() {
    let rig = Rig::start();
    let mut tried = 0;
    for (method, path, operation) in operations() {
        if !path.starts_with("/cluster/links/") || operation["responses"].get("404").is_none() {
            continue;
        }
        let body = match path.ends_with("/approve") {
            true => json!({ "to_site": ["t"] }),
            false => json!({ "server": "h:1", "topics": [] }),
        };
        let body = ["PUT", "POST"].contains(&&*method).then(|| body.to_string());
        let headers = [("content-type", "application/json")];
        let answer = rig.admin().call(&method, &path, body, &headers);
        answer.refused(404, "NOT_FOUND");
        tried += 1;
    }
    assert!(tried >= 14, "{tried}");
}

#[test]
fn head_is_answered_like_get() {
    let rig = Rig::start();
    rig.admin().call("HEAD", "/cluster", None, &[]).expect(200);
}

#[test]
fn unsupported_method_is_405_and_unknown_path_is_404() {
    let rig = Rig::start();
    let refusal = rig.admin().delete("/cluster").refused(405, "METHOD_NOT_ALLOWED");
    assert_eq!(refusal.header("allow"), Some("GET, HEAD, PUT"));
    rig.admin().put("/cluster/links/test", &json!({ "server": "h:1", "topics": [] })).expect(405);
    rig.admin().get("/no/such/path").refused(404, "NOT_FOUND");
}

#[test]
fn invalid_query_parameters_are_400() {
    let rig = Rig::start();
    for path in [
        "/clients?limit=0",
        "/clients?limit=10001",
        "/clients?limit=x",
        "/clients?cursor=%25",
        "/clients?conn_state=asleep",
        "/subscriptions?cursor=e30",
        "/routes?limit=-1",
        "/retainer/messages?topic=a%23",
        "/cluster/links/explain",
        "/cluster/links/explain?topic=a/%23",
        "/authorization/check?clientid=c&action=fly&topic=t",
        "/audit?limit=0",
    ] {
        rig.admin().get(path).refused(400, "BAD_REQUEST");
    }
}

#[test]
fn without_quorum_writes_are_503_and_reads_are_marked_stale() {
    let rig = Rig::start();
    let link = json!({ "name": "eu", "server": "127.0.0.1:1", "topics": ["t"] });
    rig.admin().post("/cluster/links", &link).expect(201);
    let fresh = rig.admin().get("/status").expect(200);
    assert!(fresh.header("x-spanmq-stale").is_none(), "{fresh:?}");
    rig.lose_quorum();
    let refused = |answer: crate::client::RestResponse| {
        let answer = answer.refused(503, "SERVICE_UNAVAILABLE");
        assert!(answer.header("retry-after").is_some(), "{answer:?}");
    };
    let other = json!({ "name": "us", "server": "127.0.0.1:1", "topics": ["t"] });
    refused(rig.admin().post("/cluster/links", &other));
    refused(rig.admin().put("/cluster/links", &other));
    refused(rig.admin().put("/cluster/links/link/eu", &link));
    refused(rig.admin().delete("/cluster/links/link/eu"));
    refused(rig.admin().post("/cluster/links/link/eu/pause", &json!({})));
    refused(rig.admin().delete("/retainer/message/t"));
    refused(rig.admin().delete("/alarms"));
    let users = "/authentication/password_based:built_in_database/users";
    refused(rig.admin().post(users, &json!({ "user_id": "u", "password": "p" })));
    let list = rig.admin().get("/cluster/links").expect(200);
    assert!(list.header("x-spanmq-stale").is_some(), "{list:?}");
    let reads = ["/status", "/cluster", "/nodes", "/metrics", "/prometheus/stats", "/clients"];
    for path in reads.into_iter().chain(["/cluster/links", "/cluster/links/link/eu"]) {
        let answer = rig.admin().get(path).expect(200);
        for header in ["x-spanmq-stale", "x-spanmq-stale-seconds"] {
            let value = answer.header(header).and_then(|text| text.parse::<u64>().ok());
            assert!(value.is_some(), "{header} of {path}: {answer:?}");
        }
    }
    for missing in ["/cluster/links/link/us", "/retainer/message/t", "/clients/other"] {
        let answer = rig.admin().get(missing).expect(404);
        assert!(answer.header("x-spanmq-stale").is_some(), "{missing}: {answer:?}");
    }
    rig.anonymous().get("/livez").expect(200);
    rig.anonymous().get("/readyz").expect(503);
    let verbose = rig.anonymous().get("/readyz?verbose").expect(503).json();
    assert_eq!(verbose["ready"], false);
    // The rig's members keep running.
    assert_eq!(
        verbose["checks"]["quorum"],
        "a majority is reachable, but has not elected a leader"
    );
}

#[test]
fn configured_body_size_limit_is_enforced() {
    let rig = Rig::with(1, |config| config.body_bytes_max = 100);
    let send = |bytes: usize| {
        let body = format!("{{\"x\":\"{}\"}}", "y".repeat(bytes));
        rig.admin().call("POST", "/publish", Some(body), &[("content-type", "application/json")])
    };
    send(200).refused(413, "PAYLOAD_TOO_LARGE");
    send(50).refused(400, "BAD_REQUEST");
}
