//! A node crash does not change whether a will is published.

use anyhow::Result;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually};

fn crash(node: &mut Node) -> Result<Client> {
    node.kill();
    node.start()?;
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    watcher.subscribe("status/#", 1)?;
    Ok(watcher)
}

#[test]
fn superuser_will_bypasses_the_acl_after_a_crash() -> Result<()> {
    let setup = Setup::default()
        .file("acl.conf", "{allow, all, subscribe, [\"status/#\"]}.")
        .file("users.csv", "user_id,password,is_superuser\nroot,secret,true\n")
        .config("authentication = [{ bootstrap_file = \"DIR/users.csv\" }]");
    let mut cluster = setup.start("wills", 1)?;
    let root = Connect::new("root").login("root", "secret").will("status/root", b"gone", 1, true);
    let _connected = Client::connect(cluster.nodes[0].mqtt_port(), &root)?;
    assert_eq!(crash(&mut cluster.nodes[0])?.payload()?, b"gone");
    Ok(())
}

#[test]
fn after_a_crash_clean_start_fires_a_delayed_will_and_resume_cancels_it() -> Result<()> {
    let mut cluster = Setup::default().start("wills", 1)?;
    let node = &mut cluster.nodes[0];
    for id in ["resumes", "starts-clean"] {
        let mut connect =
            Connect::new(id).persistent().will("status/device", id.as_bytes(), 1, false);
        connect.will.as_mut().unwrap().properties.push(Property::Four(0x18, 600));
        drop(Client::connect(node.mqtt_port(), &connect)?);
        eventually(WAIT_TIMEOUT, || {
            node.rest().get(&format!("/clients/{id}"))?.expect_text(200, r#""connected":false"#)
        })?;
    }
    let mut watcher = crash(node)?;
    let _resumed = Client::connect(node.mqtt_port(), &Connect::new("resumes").persistent())?;
    let _clean = Client::simple(node.mqtt_port(), "starts-clean")?;
    assert_eq!(watcher.payload()?, b"starts-clean");
    watcher.expect_silence()
}
