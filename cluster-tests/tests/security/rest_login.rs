//! REST logins on a three-node cluster: a token from one node is valid on all nodes, and a logout
//! revokes it on all (A-2, D-4, A1).

use anyhow::Context;
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// Sends a REST request with an optional bearer token, and returns the response's status and body.
fn call(
    node: &Node,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: &Value,
) -> anyhow::Result<(u16, Value)> {
    let agent: ureq::Agent =
        ureq::Agent::config_builder().http_status_as_error(false).build().into();
    let mut request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://{}/api/v5{path}", node.addresses().api))
        .header("content-type", "application/json");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let mut answer = agent.run(request.body(body.to_string())?)?;
    let text = answer.body_mut().read_to_string()?;
    Ok((answer.status().as_u16(), serde_json::from_str(&text).unwrap_or_default()))
}

const PASSWORD: &str = "correct horse";

fn cluster() -> anyhow::Result<Cluster> {
    let config = Some(format!("dashboard.default_password = \"{PASSWORD}\""));
    Cluster::start_with("rest-login", 3, &NodeOptions { config, ..NodeOptions::default() })
}

fn log_in(node: &Node, password: &str) -> anyhow::Result<(u16, Value)> {
    call(node, "POST", "/login", None, &json!({ "username": "admin", "password": password }))
}

fn new_token(node: &Node) -> anyhow::Result<String> {
    let (status, answer) = log_in(node, PASSWORD)?;
    anyhow::ensure!(status == 200, "{answer}");
    answer["token"].as_str().map(str::to_owned).context("token")
}

fn log_out(node: &Node, token: &str) -> anyhow::Result<()> {
    let body = json!({ "username": "admin" });
    let (status, answer) = call(node, "POST", "/logout", Some(token), &body)?;
    anyhow::ensure!(status == 204, "{status}: {answer}");
    Ok(())
}

fn accepts(node: &Node, token: &str) -> anyhow::Result<()> {
    let (status, users) = call(node, "GET", "/users", Some(token), &json!({}))?;
    anyhow::ensure!(status == 200 && users[0]["username"] == "admin", "{status}: {users}");
    Ok(())
}

fn refuses(node: &Node, token: &str) -> anyhow::Result<()> {
    let (status, answer) = call(node, "GET", "/users", Some(token), &json!({}))?;
    anyhow::ensure!(status == 401 && answer["code"] == "BAD_TOKEN", "{status}: {answer}");
    Ok(())
}

#[test]
fn rest_login_and_logout_apply_to_every_node() -> anyhow::Result<()> {
    let cluster = cluster()?;
    for (n, node) in cluster.nodes.iter().enumerate() {
        let (status, _) = call(node, "GET", "/nodes", None, &json!({}))?;
        anyhow::ensure!(status == 401, "without credentials: {status}");
        for guess in ["public", "admin", ""] {
            let (status, answer) = log_in(node, guess)?;
            anyhow::ensure!(status == 401, "{guess:?}: {answer}");
        }
        let token = new_token(node)?;
        cluster.nodes.iter().try_for_each(|node| accepts(node, &token))?;
        let next = &cluster.nodes[(n + 1) % 3];
        log_out(next, &token)?;
        refuses(next, &token)?;
        // The other nodes refuse the token as soon as they have applied the logout.
        cluster
            .nodes
            .iter()
            .try_for_each(|node| eventually(WAIT_TIMEOUT, || refuses(node, &token)))?;
    }
    let logs: String = cluster.nodes.iter().map(Node::log).collect();
    anyhow::ensure!(!logs.contains(PASSWORD), "the password is in a log");
    Ok(())
}

#[test]
fn a_node_that_was_down_during_a_logout_refuses_only_that_token() -> anyhow::Result<()> {
    let mut cluster = cluster()?;
    let leader = cluster.leader()?;
    let away = (leader + 1) % 3;
    let (ended, kept) = (new_token(&cluster.nodes[away])?, new_token(&cluster.nodes[away])?);
    cluster.nodes[away].kill();
    log_out(&cluster.nodes[leader], &ended)?;
    cluster.nodes[away].start()?;
    refuses(&cluster.nodes[away], &ended)?;
    accepts(&cluster.nodes[away], &kept)
}

#[test]
fn empty_password_file_creates_no_administrator() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("password");
    std::fs::write(&file, "\n")?;
    let config = Some(format!("dashboard.default_password = \"file://{}\"", file.display()));
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "empty-password".into(),
        flags: vec!["--dev".into()],
        config,
        ..NodeOptions::default()
    };
    let mut node = Node::new(&dir.path().join("node"), options)?;
    node.spawn()?;
    let (code, log) = node.wait_exit(WAIT_TIMEOUT)?;
    anyhow::ensure!(code != Some(0) && log.contains("default_password cannot be used"), "{log}");
    Ok(())
}
