//! What each person may see, and what the audit log says about it.

use serde_json::{Value, json};

use crate::access::with_admin;
use crate::client::Http;
use crate::rig::{Rig, eventually};

const USERS: &str = "/authentication/password_based:built_in_database/users";
const IMPORT: &str = "/authentication/password_based:built_in_database/import_users";

fn rows(http: &Http, path: &str) -> Vec<Value> {
    http.get(path).expect(200).json().as_array().unwrap().clone()
}

#[test]
fn retained_payloads_are_for_administrators_and_audited() {
    let rig = Rig::start();
    let (admin, viewer) = (rig.admin(), rig.viewer());
    let properties = json!({ "content_type": "text/plain", "user_properties": { "unit": "°C" } });
    let message = json!({
        "topic": "a/1", "payload": "hi", "qos": 1, "retain": true, "properties": properties,
    });
    admin.post("/publish", &message).expect(202);
    for base in ["/retainer", "/mqtt/retainer"] {
        eventually("the message", || viewer.get(&format!("{base}/messages")).text.contains("a/1"));
        let list = viewer.get(&format!("{base}/messages")).text;
        assert!(!list.contains("aGk=") && !list.contains("unit"), "{list}");
        viewer.get(&format!("{base}/m%65ssage/a%2F1")).refused(403, "UNAUTHORIZED_ROLE");
        let shown = admin.get(&format!("{base}/message/a%2F1")).expect(200);
        assert_eq!(shown.header("cache-control"), Some("no-store"));
        let user = json!([{ "name": "unit", "value": "°C" }]);
        let expected = json!({ "content_type": "text/plain", "user_properties": user });
        assert_eq!(shown.json()["properties"], expected);
    }
    let reads = rows(&admin, "/audit?reads=true");
    let result = |it: &Value| format!("{} {}", it["source"], it["http_status_code"]);
    let mut results = Vec::from_iter(reads.iter().map(result));
    results.sort();
    assert_eq!(results, [r#""admin" 200"#, r#""admin" 200"#, r#""viewer" 403"#, r#""viewer" 403"#]);
    assert!(rows(&admin, "/audit?reads=false").is_empty());
}

#[test]
fn import_preview_lists_every_error_and_stores_nothing() {
    let rig = Rig::start();
    let admin = rig.admin();
    admin.post(USERS, &json!({ "user_id": "old", "password": "p" })).expect(201);
    let file = "user_id,password,is_superuser\nold,planted,true\nnew,planted,\n,planted,\n\
                bob,,\nnew,planted,\neve,planted,perhaps\n";
    let form = format!(
        "--cut\r\nContent-Disposition: form-data; name=\"filename\"\r\n\r\n{file}\r\n--cut--\r\n"
    );
    let upload = |path: &str| {
        let kind = [("content-type", "multipart/form-data; boundary=cut")];
        admin.call("POST", &format!("{IMPORT}{path}?type=auto"), Some(form.clone()), &kind)
    };
    let preview = upload("/preview").expect(200);
    assert!(!preview.text.contains("planted"));
    let preview = preview.json();
    let counts = ["added", "override", "superusers", "failed"].map(|name| preview[name].clone());
    assert_eq!(json!(counts), json!([1, 1, 1, 4]), "{preview}");
    for (error, line) in preview["errors"].as_array().unwrap().iter().zip(4..) {
        assert!(error.as_str().unwrap().starts_with(&format!("line {line}: ")), "{preview}");
    }
    assert!(upload("").refused(400, "BAD_REQUEST").message().contains("line 4"));
    assert_eq!(admin.get(USERS).json()["data"].as_array().unwrap().len(), 1);
}

#[test]
fn import_of_a_portion_is_audited_with_its_names_and_counts() {
    let rig = Rig::start();
    let admin = rig.admin();
    let user =
        |name: &str| json!({ "user_id": name, "password": "planted", "is_superuser": name == "c" });
    let users = json!(["a", "b", "c", "d"].map(user));
    admin.post(&format!("{IMPORT}?type=auto&skip=1&limit=2"), &users).expect(200);
    for (name, status) in [("a", 404), ("b", 200), ("c", 200), ("d", 404)] {
        admin.get(&format!("{USERS}/{name}")).expect(status);
    }
    let body = &rows(&admin, "/audit")[0]["body"];
    let shown = json!([body["success"], body["users"], body["superusers"], body["names_omitted"]]);
    assert_eq!(shown, json!([2, ["b"], ["c"], 0]), "{body}");
}

#[test]
fn import_that_names_its_preview_undoes_no_later_change() {
    let rig = Rig::start();
    let admin = rig.admin();
    let ann = json!({ "user_id": "ann", "password": "p", "is_superuser": true });
    let (file, path) = (json!([ann]), format!("{USERS}/ann"));
    let preview = || {
        let preview = admin.post(&format!("{IMPORT}/preview?type=auto"), &file).expect(200);
        preview.json()["revisions"][0].to_string()
    };
    let import = |seen: &str| {
        let headers = [("content-type", "application/json"), ("if-match", seen)];
        admin.call("POST", &format!("{IMPORT}?type=auto"), Some(file.to_string()), &headers)
    };
    let changes: [&dyn Fn(); 3] = [
        &|| drop(admin.post(USERS, &ann).expect(201)),
        &|| drop(admin.put(&path, &json!({ "is_superuser": false })).expect(200)),
        &|| drop(admin.delete(&path).expect(204)),
    ];
    for change in changes {
        let seen = preview();
        change();
        let before = admin.get(&path).text;
        import(&seen).refused(412, "PRECONDITION_FAILED");
        assert_eq!(admin.get(&path).text, before);
    }
    let seen = preview();
    admin.post(USERS, &json!({ "user_id": "other", "password": "p" })).expect(201);
    import(&seen).expect(200);
    import(&preview()).expect(200);
}

#[test]
fn login_learns_its_new_role_and_ends_with_a_password_reset() {
    let rig = Rig::start();
    let admin = with_admin(&rig);
    let ann = |password: &str| json!({ "username": "ann", "password": password });
    admin.post("/users", &ann("first secret")).expect(200);
    let login = rig.anonymous().post("/login", &ann("first secret")).expect(200).json();
    let as_ann = rig.anonymous().bearer(login["token"].as_str().unwrap());
    assert_eq!(as_ann.get("/users").header("x-spanmq-role"), Some("administrator"));
    admin.put("/users/ann", &json!({ "role": "viewer" })).expect(200);
    assert_eq!(as_ann.get("/users").header("x-spanmq-role"), Some("viewer"));

    let new = json!({ "new_pwd": "second secret" });
    as_ann.post("/users/admin/reset_pwd", &new).refused(403, "UNAUTHORIZED_ROLE");
    rig.admin().post("/users/ann/reset_pwd", &new).refused(401, "API_KEY_NOT_ALLOW");
    admin.post("/users/admin/reset_pwd", &new).refused(400, "BAD_REQUEST");
    admin.post("/users/ann/reset_pwd", &json!({ "new_pwd": "short" })).expect(400);
    admin.post("/users/ann/reset_pwd", &new).expect(204);
    as_ann.get("/users").expect(401);
    let login = rig.anonymous().post("/login", &ann("second secret")).expect(200).json();
    assert_eq!(login["password_generated"], true);
    rig.anonymous().post("/login", &ann("first secret")).expect(401);
    let audit = admin.get("/audit").text;
    assert!(audit.contains("/users/ann/reset_pwd") && !audit.contains("second secret"), "{audit}");
}
