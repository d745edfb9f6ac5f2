//! Writes that name a revision in `If-Match` (decision 96).

use serde_json::{Value, json};
use spanmq_state::{AccessKind, Command, deleted_users};

use crate::access::with_admin;
use crate::client::{Http, RestResponse};
use crate::lists::founded;
use crate::refusals::operations;

const USERS: &str = "/authentication/password_based:built_in_database/users";
const SETS: &str = "/authorization/sources/built_in_database/rules";

fn write(http: &Http, method: &str, path: &str, etag: &str, body: &Value) -> RestResponse {
    let headers = [("if-match", etag), ("content-type", "application/json")];
    http.call(method, path, Some(body.to_string()), &headers)
}

fn etag(response: &RestResponse) -> String {
    response.header("etag").unwrap_or_else(|| panic!("no ETag: {response:?}")).to_owned()
}

fn site() -> Value {
    json!({ "name": "x", "to_site": ["t"], "server": "127.0.0.1:1", "trust": "plaintext" })
}

/// Creates one of each editable thing. Returns its method and path, and two different changes.
fn editable(http: &Http) -> Vec<(&'static str, String, [Value; 2])> {
    http.post("/users", &json!({ "username": "x", "password": "long enough" })).expect(200);
    http.post("/api_key", &json!({ "name": "x" })).expect(200);
    http.post(USERS, &json!({ "user_id": "x", "password": "p" })).expect(201);
    http.post("/sites", &site()).expect(201);
    let texts = |field: &str| ["a", "b"].map(|text| json!({ field: text }));
    let rule = |topic| json!({ "permission": "deny", "action": "all", "topic": topic });
    let sets = || ["a", "b"].map(|topic| json!({ "rules": [rule(topic)] }));
    http.put(&format!("{SETS}/users/x"), &sets()[1]).expect(204);
    let rules = ["{deny, all}.", "{allow, all}."].map(|text| json!({ "text": text }));
    vec![
        ("PUT", "/users/x".into(), texts("description")),
        ("PUT", "/api_key/x".into(), texts("desc")),
        ("PUT", format!("{USERS}/x"), [true, false].map(|it| json!({ "is_superuser": it }))),
        ("PUT", "/sites/x".into(), [1, 2].map(|it| json!({ "max_age_s": it }))),
        ("PUT", format!("{SETS}/users/x"), sets()),
        ("POST", format!("{SETS}/all"), sets()),
        ("PUT", "/authorization/rules".into(), rules),
        ("PUT", "/cluster".into(), texts("description")),
    ]
}

#[test]
fn outdated_edit_or_deletion_is_refused_and_changes_nothing() {
    let rig = founded(1);
    let http = with_admin(&rig);
    for (method, path, [first, second]) in editable(&http) {
        let old = etag(&http.get(&path));
        let new = etag(&write(&http, method, &path, &format!("W/{old}"), &first));
        assert_ne!(old, new, "{path}");
        write(&http, method, &path, &old, &second).refused(412, "PRECONDITION_FAILED");
        let shown = http.get(&path);
        assert_eq!(etag(&shown), new, "{path}");
        assert!(shown.text.contains(&format!("revision\":{}", new.trim_matches('"'))), "{shown:?}");
        if path != "/cluster" {
            write(&http, "DELETE", &path, &old, &json!({})).refused(412, "PRECONDITION_FAILED");
            write(&http, "DELETE", &path, &new, &json!({})).expect(204);
            let late = write(&http, method, &path, &new, &second);
            assert!([404, 412].contains(&late.status), "{path} is back: {late:?}");
        }
    }
}

#[test]
fn one_of_several_simultaneous_edits_succeeds_and_all_without_a_revision() {
    let rig = founded(1);
    let http = with_admin(&rig);
    for (method, path, [change, _]) in editable(&http) {
        let successes = |headers: &[(&str, &str)]| {
            let send = || http.call(method, &path, Some(change.to_string()), headers).status;
            let statuses =
                std::thread::scope(|all| [(); 4].map(|()| all.spawn(send)).map(|it| it.join()));
            statuses.into_iter().flatten().filter(|status| *status < 300).count()
        };
        let (json, seen) = (("content-type", "application/json"), etag(&http.get(&path)));
        assert_eq!(successes(&[json, ("if-match", &seen)]), 1, "{path}");
        assert_eq!(successes(&[json]), 4, "{path}");
    }
}

#[test]
fn refused_deletion_revokes_no_login() {
    let rig = founded(1);
    rig.admin().post(USERS, &json!({ "user_id": "x", "password": "p" })).expect(201);
    write(&rig.admin(), "DELETE", &format!("{USERS}/x"), "0", &json!({})).expect(412);
    assert_eq!(rig.replicated.look(|state| deleted_users::deleted_at(state, "x")), None);
}

#[test]
fn site_keeps_its_revision_until_an_operator_changes_it() {
    let rig = founded(1);
    let http = rig.admin();
    let seen = http.post("/sites", &site()).expect(201).json()["site"]["revision"].to_string();
    let record = || rig.replicated.look(|it| it.access().get(AccessKind::User, "site/x").cloned());
    let before = record().unwrap().revision;
    // A login or a report of the site rewrites its record like this.
    let put = rig.replicated.look(|state| spanmq_sites::Site::find(state, "x").unwrap().put());
    rig.replicated.apply(vec![Command::Access(put)]).unwrap();
    assert_ne!(record().unwrap().revision, before);
    let renewal = json!({ "name": "x", "replace": true });
    write(&http, "POST", "/sites", &seen, &renewal).expect(201);
    write(&http, "POST", "/sites", &seen, &renewal).expect(412);
}

#[test]
fn second_password_reset_or_token_for_one_revision_is_refused() {
    let rig = founded(1);
    let http = with_admin(&rig);
    let user = http.post("/users", &json!({ "username": "x", "password": "long enough" }));
    let invitation =
        json!({ "name": "x", "topics": ["t"], "server": "127.0.0.1:1", "trust": "plaintext" });
    http.post("/cluster/invitations", &invitation).expect(201);
    let invited = http.get("/cluster/invitations").json()["data"][0]["revision"].to_string();
    for (path, seen, body, status) in [
        ("/users/x/reset_pwd", etag(&user), json!({ "new_pwd": "long enough too" }), 204),
        ("/cluster/invitations/x/renew", invited.clone(), json!({}), 201),
    ] {
        write(&http, "POST", path, &seen, &body).expect(status);
        write(&http, "POST", path, &seen, &body).expect(412);
    }
    write(&http, "DELETE", "/cluster/invitations/x", &invited, &json!({})).expect(412);
}

#[test]
fn every_put_that_stores_something_takes_if_match() {
    let stores_nothing = |path: &str, operation: &Value| {
        path.ends_with("/reset")
            || path.ends_with("/invite")
            || operation["summary"].as_str().unwrap().ends_with("Changes nothing.")
    };
    for (method, path, operation) in operations() {
        let is_conditional = operation["parameters"].to_string().contains("If-Match");
        assert!(method != "PUT" || is_conditional || stores_nothing(&path, &operation), "{path}");
    }
}
