//! Revoking join tokens and replacing the cluster secret.

use std::path::Path;

use anyhow::Result;
use cluster_tests::harness::{Node, command, eventually, on_node};
use serde_json::Value;

use crate::{SETTLE, agree, healthy, members, node, refused, write};

const PASSWORD: &str = "correct horse";

/// Spawns a node that joins `seed`, or bootstraps the cluster if there is no seed.
fn spawn(dir: &Path, number: usize, seed: Option<&Node>, token: &str) -> Result<Node> {
    let seed = seed.map(|seed| seed.addresses().cluster.to_string());
    let way =
        seed.as_ref().map_or(vec!["--init"], |seed| vec!["--join", seed, "--join-timeout", "20s"]);
    let mut node = node(dir, number, "revoking", &[&way[..], &["--join-token", token]].concat())?;
    node.options.env.push(("SPANMQ_DASHBOARD__DEFAULT_PASSWORD".into(), PASSWORD.into()));
    node.spawn()?;
    Ok(node)
}

fn start(dir: &Path, size: usize) -> Result<(Vec<Node>, String)> {
    let (mut nodes, (secret, _)) = (Vec::new(), command(&["cluster", "secret"], &[], b"", 0)?);
    for number in 1..=size {
        let mut node = spawn(dir, number, nodes.first(), &secret)?;
        node.wait_ready()?;
        nodes.push(node);
    }
    healthy(&nodes[0])?;
    Ok((nodes, secret))
}

fn token(node: &Node) -> Result<[String; 2]> {
    let made: Value =
        serde_json::from_str(&on_node(node, &["cluster", "token", "-o", "json"], 0)?.0)?;
    Ok(["id", "token"].map(|field| made[field].as_str().unwrap_or_default().to_owned()))
}

#[test]
fn revoked_join_token_is_refused_and_other_tokens_stay_valid() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (nodes, _) = start(dir.path(), 2)?;
    let ([lost_id, lost], [kept_id, kept]) = (token(&nodes[0])?, token(&nodes[0])?);
    eventually(SETTLE, || on_node(&nodes[0], &["cluster", "token", "--revoke", &lost_id], 0))?;
    let (listed, _) = on_node(&nodes[1], &["cluster", "token", "--list"], 0)?;
    assert!(listed.contains(&kept_id) && !listed.contains(&lost_id), "{listed}");
    refused(&mut spawn(dir.path(), 3, Some(&nodes[1]), &lost)?, "has been revoked")?;
    let mut fourth = spawn(dir.path(), 4, Some(&nodes[1]), &kept)?;
    fourth.wait_ready()?;

    on_node(&nodes[1], &["cluster", "token", "--revoke-all"], 0)?;
    refused(&mut spawn(dir.path(), 5, Some(&fourth), &kept)?, "has been revoked")?;
    spawn(dir.path(), 6, Some(&nodes[0]), &token(&nodes[1])?[1])?.wait_ready()
}

#[test]
fn revoked_join_token_stays_revoked_after_a_restore() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let as_admin = |node: &Node, words: &[&str]| {
        let api = format!("http://{}", node.addresses().api);
        let env = [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", PASSWORD)];
        command(words, &env, b"", 0)
    };
    let [before, after] = ["before", "after"].map(|it| dir.path().join(it).display().to_string());
    let (old, secret) = start(dir.path(), 1)?;
    let ([lost_id, lost], [_, kept]) = (token(&old[0])?, token(&old[0])?);
    as_admin(&old[0], &["backup", &before])?;
    on_node(&old[0], &["cluster", "token", "--revoke", &lost_id], 0)?;
    as_admin(&old[0], &["backup", &after])?;
    drop(old);

    let mut new = spawn(dir.path(), 2, None, &secret)?;
    new.wait_ready()?;
    // The older backup must not undo the revocation.
    as_admin(&new, &["restore", &after, "--yes"])?;
    as_admin(&new, &["restore", &before, "--yes"])?;
    refused(&mut spawn(dir.path(), 3, Some(&new), &lost)?, "has been revoked")?;
    spawn(dir.path(), 4, Some(&new), &kept)?.wait_ready()
}

#[test]
fn secret_rotation_waits_for_all_members_and_revokes_the_old_secret() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut nodes, old) = start(dir.path(), 3)?;
    nodes[2].kill();
    let (new, waiting) =
        on_node(&nodes[0], &["cluster", "secret", "--replace", "--yes", "--timeout", "5s"], 5)?;
    assert!(waiting.contains(&nodes[2].options.name), "{waiting}");
    on_node(&nodes[1], &["cluster", "secret", "--replace", "--yes"], 1)?;
    nodes[2].start()?;
    eventually(SETTLE, || {
        nodes[0].rest().get("/cluster/secret")?.expect_text(200, r#""replacing":false"#)
    })?;

    // Restart all nodes to check that they connect with the new CA, although their command-line
    // flags still have the old secret.
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().try_for_each(Node::spawn)?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    write(&nodes[1], 1)?;
    agree(&Vec::from_iter(&nodes))?;
    let mut outsider = spawn(dir.path(), 4, Some(&nodes[0]), &old)?;
    spawn(dir.path(), 5, Some(&nodes[0]), &new)?.wait_ready()?;
    assert_ne!(outsider.wait_exit(SETTLE)?.0, Some(0));
    assert!(!members(&nodes[0])?.contains(&outsider.options.name));
    Ok(())
}
