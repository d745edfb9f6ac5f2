//! `spanmq restore` into the cluster that the backup is from keeps what was revoked since.

use anyhow::{Context as _, Result};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::users::{self, PASSWORD, USERS};
use cluster_tests::harness::{Node, Rest, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use super::backup::{as_admin, start};

/// The items of a restore's JSON output that have this action, each with its reason.
fn listed(output: &str, action: &str) -> Result<Vec<String>> {
    let steps: Vec<Value> = serde_json::from_str(output)?;
    let text = |it: &Value| format!("{} {}", it["what"], it["reason"]).replace('"', "");
    let mut found = Vec::from_iter(steps.iter().filter(|it| it["action"] == action).map(text));
    found.sort();
    Ok(found)
}

fn user(name: &str) -> String {
    format!("{USERS}/{name}")
}

fn ban(admin: &Rest, who: &str, until: Value) -> Result<()> {
    let body = json!({ "as": "clientid", "who": who, "until": until });
    admin.post("/banned", &body)?.expect(200).map(drop)
}

/// Creates an API key, and returns a client that uses it, and its ID.
fn key(node: &Node, admin: &Rest, name: &str) -> Result<(Rest, String)> {
    let made = admin.post("/api_key", &json!({ "name": name }))?.expect(200)?;
    let text = |field: &str| made[field].as_str().map(str::to_owned).context("no key");
    let id = text("api_key")?;
    Ok((Rest::new(node.addresses().api, &id, &text("api_secret")?), id))
}

/// Creates the users and bans that [`revoke`] changes.
fn grant(admin: &Rest) -> Result<()> {
    users::import(admin, &["deleted", "changed", "demoted", "promoted"])?;
    admin.put(&user("demoted"), &json!({ "is_superuser": true }))?.expect(200)?;
    for name in ["left", "lowered"] {
        let body = json!({ "username": name, "password": "a password", "role": "administrator" });
        admin.post("/users", &body)?.expect(200)?;
    }
    ban(admin, "lifted", json!("infinity"))?;
    ban(admin, "extended", json!(4_000_000_000_u64))
}

/// Revokes one thing of each kind, and returns what a restore must list. The keys are given by their IDs.
fn revoke(admin: &Rest, deleted: &str, disabled: &str) -> Result<Vec<String>> {
    for path in [&user("deleted"), "/users/left", "/api_key/deleted", "/banned"] {
        admin.delete(path)?.expect(204)?;
    }
    ban(admin, "extended", json!("infinity"))?;
    for (path, body) in [
        (&*user("changed"), json!({ "password": "another" })),
        (&*user("demoted"), json!({ "is_superuser": false })),
        (&*user("promoted"), json!({ "is_superuser": true })),
        ("/users/lowered", json!({ "role": "viewer" })),
        ("/api_key/disabled", json!({ "enable": false })),
    ] {
        admin.put(path, &body)?.expect(200)?;
    }
    let body = json!({ "old_pwd": "old password", "new_pwd": "new password" });
    admin.post("/users/admin/change_pwd", &body)?.expect(204)?;
    let mut expected =
        vec![format!("api_key {deleted} deleted"), format!("api_key {disabled} rights_reduced")];
    let others = [
        "ban/clientid/extended rights_reduced",
        "ban/clientid/lifted deleted",
        "dashboard/admin password_changed",
        "dashboard/left deleted",
        "dashboard/lowered rights_reduced",
        "mqtt/changed password_changed",
        "mqtt/deleted deleted",
        "mqtt/demoted rights_reduced",
    ];
    expected.extend(others.map(|it| format!("user {it}")));
    expected.sort();
    Ok(expected)
}

#[test]
fn restore_keeps_and_lists_revocations_unless_it_is_told_to_undo_them() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = start(dir.path(), "live", "old password")?;
    let admin = eventually(WAIT_TIMEOUT, || node.rest().login("admin", "old password"))?;
    grant(&admin)?;
    let (deleted, disabled) = (key(&node, &admin, "deleted")?, key(&node, &admin, "disabled")?);
    let file = dir.path().join("cluster.backup").display().to_string();
    as_admin(&node, "old password", &["backup", &file], 0)?;

    let expected = revoke(&admin, &deleted.1, &disabled.1)?;

    let restore =
        |flags: &[&str]| as_admin(&node, "new password", &[&["restore", &file], flags].concat(), 0);
    let connect = |client_id: &str, name: &str| {
        Client::connect(node.mqtt_port(), &Connect::new(client_id).login(name, PASSWORD))
    };
    // Whether each of the revoked things works, and whether the lifted ban is back.
    let are_back = || {
        anyhow::Ok([
            connect("a", "deleted").is_ok(),
            connect("b", "changed").is_ok(),
            node.rest().get(&user("demoted"))?.expect(200)?["is_superuser"] == true,
            deleted.0.get("/nodes")?.status == 200,
            disabled.0.get("/nodes")?.status == 200,
            node.rest().login("left", "a password").is_ok(),
            connect("lifted", "demoted").is_err(),
        ])
    };
    let (table, warning) = restore(&["--dry-run"])?;
    let row = table
        .lines()
        .map(str::trim)
        .find(|it| it.ends_with("user mqtt/changed (password changed)"));
    assert!(row.is_some_and(|it| it.starts_with("keep")), "{table}");
    assert!(warning.contains("--undo-revocations"), "{warning}");
    let planned = restore(&["--dry-run", "--undo-revocations", "-o", "json"])?.0;
    assert_eq!(listed(&planned, "undo")?, expected);

    let mut promoted = connect("promoted", "promoted")?.0;
    assert!(promoted.publish("t", b"", 1)? < 0x80);
    let done = restore(&["--yes", "-o", "json"])?.0;
    assert_eq!(listed(&done, "keep")?, expected);
    assert_eq!(listed(&done, "replace")?, ["user mqtt/promoted null"]);
    assert_eq!(are_back()?, [false; 7]);
    eventually(WAIT_TIMEOUT, || {
        anyhow::ensure!(promoted.publish("t", b"", 1)? == 0x87, "it is still a superuser");
        Ok(())
    })?;

    assert_eq!(
        listed(&restore(&["--yes", "--undo-revocations", "-o", "json"])?.0, "undo")?,
        expected
    );
    assert_eq!(are_back()?, [true; 7]);
    node.rest().login("admin", "old password").map(drop)
}
