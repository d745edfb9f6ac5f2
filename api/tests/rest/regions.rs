//! The `region` settings of a link, and the read-only copies of another region's logins.

use serde_json::{Value, json};
use spanmq_state::command::RegionCommand;
use spanmq_state::region::logins::{LoginChange, LoginSource};
use spanmq_state::{Command, State};

use crate::access::with_admin;
use crate::client::Http;
use crate::links::link;
use crate::rig::Rig;

const USERS: &str = "/authentication/password_based:built_in_database/users";
const SETS: &str = "/authorization/sources/built_in_database/rules";
const RULES: &str = "/authorization/rules";

fn set() -> Value {
    json!({ "rules": [{ "permission": "allow", "action": "all", "topic": "a" }] })
}

fn add_user_and_ban(api: &Http, name: &str) {
    api.post(USERS, &json!({ "user_id": name, "password": "secret" })).expect(201);
    api.post("/banned", &json!({ "as": "clientid", "who": name })).expect(200);
}

/// A cluster that has copied one record of each kind from `us`, and has a local user and ban.
fn with_copies() -> Rig {
    let source = Rig::start();
    let api = source.admin();
    add_user_and_ban(&api, "ann");
    api.put(&format!("{SETS}/users/ann"), &set()).expect(204);
    api.post(&format!("{SETS}/all"), &set()).expect(204);
    api.put(RULES, &json!({ "text": "{deny, all}." })).expect(200);
    let changes = logins(&source);
    let source = LoginSource { region: "us".into(), cluster_id: 1, revision: 1, compared_ms: 1 };
    let rig = Rig::start();
    rig.replicated.apply(vec![Command::Region(RegionCommand::Copy { source, changes })]).unwrap();
    add_user_and_ban(&rig.admin(), "bob");
    rig
}

fn logins(rig: &Rig) -> Vec<LoginChange> {
    let all = |state: &State| {
        let logins = state.access().logins();
        logins
            .map(|(name, it)| LoginChange { name: name.clone(), record: Some(it.record.clone()) })
            .collect()
    };
    rig.replicated.look(all)
}

fn copies(rig: &Rig) -> usize {
    rig.replicated.look(|state| state.access().copies())
}

#[test]
fn link_shows_its_region_and_accepts_its_own_answer() {
    let rig = Rig::start();
    let (api, mut body) = (rig.admin(), link("eu"));
    body["region"] = json!({ "clients": ["truck-"], "logins_from": "eu" });
    let refusal = api.post("/cluster/links", &body).refused(400, "BAD_REQUEST").message();
    assert!(refusal.contains("requires_inbound"), "{refusal}");
    body["inbound"] = json!({ "username": "from-eu" });
    let mut made = api.post("/cluster/links", &body).expect(201).json();
    assert_eq!(made["region"], body["region"]);
    made["region_status"] = json!({ "state": "active" });
    assert_eq!(api.put("/cluster/links/eu", &made).expect(200).json()["region"], body["region"]);
}

#[test]
fn only_copies_name_their_source() {
    let rig = with_copies();
    let get = |path: &str| rig.admin().get(path).expect(200).json();
    for list in [get(USERS), get("/banned")] {
        assert_eq!(list["data"][0]["copied_from"], "us", "{list}");
        assert!(list["data"][1].as_object().unwrap().get("copied_from").is_none(), "{list}");
    }
    for copy in [
        get(&format!("{USERS}/ann")),
        get(&format!("{SETS}/users"))["data"][0].take(),
        get(&format!("{SETS}/users/ann")),
        get(&format!("{SETS}/all")),
        get(RULES)[0].take(),
    ] {
        assert_eq!(copy["copied_from"], "us", "{copy}");
    }
}

#[test]
fn change_of_a_copy_is_refused_with_the_name_of_its_source() {
    let rig = with_copies();
    let (api, before) = (rig.admin(), logins(&rig));
    let (user, own, all) =
        (format!("{USERS}/ann"), format!("{SETS}/users/ann"), format!("{SETS}/all"));
    for answer in [
        api.post(USERS, &json!({ "user_id": "ann", "password": "other" })),
        api.put(&user, &json!({ "is_superuser": true })),
        api.delete(&user),
        api.post(&format!("{SETS}/users"), &json!([{ "username": "ann", "rules": [] }])),
        api.put(&own, &set()),
        api.delete(&own),
        api.post(&all, &set()),
        api.delete(&all),
        api.put(RULES, &json!({ "text": "{allow, all}." })),
        api.delete(RULES),
        api.post("/banned", &json!({ "as": "clientid", "who": "ann" })),
        api.delete("/banned/clientid/ann"),
    ] {
        let message = answer.refused(409, "CONFLICT").message();
        assert!(message.ends_with("is copied from cluster us; change it there"), "{message}");
    }
    assert_eq!(logins(&rig), before);
}

#[test]
fn import_and_lifting_all_bans_skip_copies() {
    let rig = with_copies();
    let users =
        json!([{ "user_id": "ann", "password": "x" }, { "user_id": "bob", "password": "x" }]);
    let path = "/authentication/password_based:built_in_database/import_users?type=plain";
    let result = rig.admin().post(path, &users).expect(200).json();
    assert_eq!(
        result,
        json!({ "total": 2, "success": 1, "override": 1, "skipped": 1, "failed": 0 })
    );
    rig.admin().delete("/banned").expect(204);
    assert_eq!(rig.admin().get("/banned").expect(200).json()["data"].as_array().unwrap().len(), 1);
    assert_eq!(copies(&rig), 5);
}

fn forget_source(rig: &Rig) {
    let commands = rig.replicated.look(|state| LoginSource::forget(state.access()));
    rig.replicated.apply(commands.map(Command::Access).collect()).unwrap();
}

#[test]
fn copies_can_be_changed_once_their_source_is_forgotten() {
    let rig = with_copies();
    forget_source(&rig);
    let user = rig.admin().put(&format!("{USERS}/ann"), &json!({ "is_superuser": true }));
    let user = user.expect(200).json();
    assert_eq!(
        user,
        json!({ "user_id": "ann", "is_superuser": true, "revision": user["revision"] })
    );
    assert_eq!(copies(&rig), 4);
}

fn restore(api: &Http, records: impl IntoIterator<Item = Value>) {
    let is_login = |it: &Value| it["kind"] != "api_key" && it["name"] != "dashboard/admin";
    let records = Vec::from_iter(records.into_iter().filter(is_login));
    api.post("/backup/import", &json!({ "version": 1, "records": records })).expect(204);
}

fn backup(api: &Http) -> Vec<Value> {
    let backup = api.post("/backup/export", &json!({})).expect(200).json();
    backup["records"].as_array().unwrap().clone()
}

#[test]
fn backup_restores_copies_as_copies_into_a_new_cluster() {
    let (old, new) = (with_copies(), Rig::start());
    restore(&with_admin(&new), backup(&with_admin(&old)));
    assert_eq!((logins(&new), copies(&new)), (logins(&old), 5));
    let source = new.replicated.look(|state| LoginSource::for_backup(state.access())).unwrap();
    assert_eq!((&*source.region, source.cluster_id, source.revision), ("us", 1, 1));
}

#[test]
fn backup_keeps_a_former_source() {
    let (old, new) = (with_copies(), Rig::start());
    forget_source(&old);
    restore(&with_admin(&new), backup(&with_admin(&old)));
    let former = new.replicated.look(|state| LoginSource::former(state.access(), "us")).unwrap();
    assert_eq!((former.cluster_id, former.revision), (1, 1));
}

#[test]
fn restore_neither_replaces_copies_nor_brings_back_deleted_ones() {
    let rig = with_copies();
    let api = with_admin(&rig);
    let saved = backup(&api);
    let source = rig.replicated.look(|state| LoginSource::find(state.access())).unwrap();
    let changes = vec![LoginChange { name: "mqtt/ann".into(), record: None }];
    rig.replicated.apply(vec![Command::Region(RegionCommand::Copy { source, changes })]).unwrap();
    let before = logins(&rig);
    restore(&api, saved);
    let other = Rig::start();
    other.admin().put(RULES, &json!({ "text": "{allow, all}." })).expect(200);
    restore(&api, backup(&with_admin(&other)));
    assert_eq!(logins(&rig), before);
}
