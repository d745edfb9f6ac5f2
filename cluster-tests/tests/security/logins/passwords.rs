//! How new passwords are hashed, and that members hash each password only once between them.

use anyhow::{Result, ensure};
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually, on_node};
use serde_json::{Value, json};

use super::{connack, connect, reload, start, user};

const BUILT_IN: &str = "/authentication/password_based:built_in_database";
const WRONG_PASSWORD: u8 = 0x86;

fn add(node: &Node, name: &str) -> Result<()> {
    let body = json!({ "user_id": name, "password": "planted" });
    node.rest().post(&format!("{BUILT_IN}/users"), &body)?.expect(201).map(drop)
}

fn logs_in(node: &Node, name: &str, password: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || connect(node, &user(name, password)).map(drop))
}

/// The correct passwords that the node has verified with a slow hash since its start.
fn hashed(node: &Node) -> Result<f64> {
    node.metric("spanmq_password_checks_total{result=\"right\"}")
}

fn has_cached(node: &Node, count: f64) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let cached = node.metric("spanmq_passwords_cached")?;
        ensure!(cached == count, "{cached} passwords are cached");
        Ok(())
    })
}

fn slow_passwords(node: &Node) -> Result<Value> {
    Ok(node.rest().get(&format!("{BUILT_IN}/cold_start"))?.expect(200)?["slow_passwords"].clone())
}

#[test]
fn new_passwords_follow_the_named_algorithm_and_stored_ones_stay() -> Result<()> {
    let mut cluster = start(1, "authentication = [{}]")?;
    let node = &mut cluster.nodes[0];
    add(node, "old")?;
    add(node, "changed")?;
    assert_eq!(slow_passwords(node)?, 2);

    node.write_config("authentication = [{ password_hash_algorithm.name = sha256 }]")?;
    reload(node)?;
    add(node, "new")?;
    let change = json!({ "password": "planted" });
    node.rest().put(&format!("{BUILT_IN}/users/changed"), &change)?.expect(200)?;
    let import = json!([{ "user_id": "imported", "password": "planted" }]);
    node.rest().post(&format!("{BUILT_IN}/import_users?type=plain"), &import)?.expect(200)?;
    for name in ["old", "changed", "new", "imported"] {
        connect(node, &user(name, "planted"))?;
        assert_eq!(connack(node, &user(name, "guess"))?, WRONG_PASSWORD);
    }
    assert_eq!((hashed(node)?, slow_passwords(node)?), (1.0, json!(1)));

    let config = node.data_dir().with_file_name("doctor.conf");
    // The check of the ports binds them, so let it choose free ones.
    let ports = ["cluster.listen", "dashboard.listeners.http.bind", "listeners.tcp.default.bind"];
    std::fs::write(&config, ports.map(|key| format!("{key} = \"127.0.0.1:0\"\n")).concat())?;
    let [data_dir, config] = [node.data_dir(), config].map(|it| it.display().to_string());
    let doctor = ["doctor", "--data-dir", &data_dir, "--config", &config, "-o", "json"];
    // Accept exit code 5 too, because the checks of this machine may fail.
    let (report, _) = on_node(node, &doctor, 0).or_else(|_| on_node(node, &doctor, 5))?;
    assert!(report.contains("slow password hashes: 1, nodes: 1"), "{report}");
    Ok(())
}

#[test]
fn failover_and_rolling_restart_hash_no_password_again() -> Result<()> {
    let mut cluster = start(3, "authentication = [{}]")?;
    let names = ["ann", "bob", "eve"];
    for (node, name) in cluster.nodes.iter().zip(names) {
        add(node, name)?;
        logs_in(node, name, "planted")?;
    }
    cluster.nodes.iter().try_for_each(|node| has_cached(node, 3.0))?;

    cluster.nodes[0].kill();
    logs_in(&cluster.nodes[1], "ann", "planted")?;
    assert_eq!(hashed(&cluster.nodes[1])?, 1.0);
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        if index > 0 {
            node.stop()?;
        }
        node.start()?;
        has_cached(node, 3.0)?;
    }
    for node in &cluster.nodes {
        names.iter().try_for_each(|name| logs_in(node, name, "planted"))?;
        assert_eq!(hashed(node)?, 0.0);
        assert_eq!(connack(node, &user("ann", "guess"))?, WRONG_PASSWORD);
    }
    Ok(())
}

#[test]
fn shared_password_ends_with_its_change_or_its_user() -> Result<()> {
    let cluster = start(2, "authentication = [{}]")?;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    for name in ["ann", "bob"] {
        add(first, name)?;
        logs_in(first, name, "planted")?;
    }
    has_cached(second, 2.0)?;
    second
        .rest()
        .put(&format!("{BUILT_IN}/users/ann"), &json!({ "password": "new" }))?
        .expect(200)?;
    second.rest().delete(&format!("{BUILT_IN}/users/bob"))?.expect(204)?;
    for name in ["ann", "bob"] {
        assert_eq!(connack(second, &user(name, "planted"))?, WRONG_PASSWORD, "{name}");
    }
    logs_in(second, "ann", "new")
}
