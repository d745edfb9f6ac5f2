//! Calls every endpoint of `docs/openapi.json` through each node: in a healthy cluster, with the
//! leader paused, with a dead node, and without a majority. Add new endpoints to `CALLS`.

mod calls;

use std::collections::BTreeSet;

use anyhow::Context;
use cluster_tests::client::Client;
use cluster_tests::harness::{Cluster, Node, NodeOptions, Rest, RestResponse, eventually, on_node};
use nix::sys::signal::Signal;
use serde_json::Value;

use self::calls::CALLS;
use super::{SETTLE, leader_and_others};

const PASSWORD: &str = "correct horse";

/// Non-GET operations that need no Raft commit, and so do not have to fail without a majority.
const WITHOUT_MAJORITY: &[&str] = &[
    "PUT /cluster/{node}/invite",
    "POST /cluster/init",
    "POST /cluster/join",
    "POST /cluster/join_token",
    "POST /cluster/secret",
    "POST /nodes/{name}/drain",
    "DELETE /nodes/{name}/drain",
    "POST /cluster/invitation/inspect",
    "POST /cluster/links/test",
    "DELETE /cluster/links/link/{name}/stuck/{id}",
    "PUT /cluster/links/link/{name}/metrics/reset",
    "PUT /cluster/links/{name}/metrics/reset",
    "PUT /authorization/settings",
    "DELETE /authorization/cache",
    "POST /publish/bulk",
    "POST /clients/{clientid}/subscribe",
    "POST /clients/{clientid}/unsubscribe",
    "POST /clients/kickout/bulk",
    "DELETE /clients/{clientid}",
    "POST /topic_samples",
    "DELETE /topic_samples/{id}",
    "POST /login",
    "POST /login/oidc",
    "POST /login/oidc/start",
    "POST /console/publish",
    "POST /console/subscribe",
    "POST /logout",
    "POST /backup/retained",
    "POST /backup/sessions",
    "DELETE /cluster/{node}/force_leave",
];

fn document() -> anyhow::Result<Value> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");
    Ok(serde_json::from_str(&std::fs::read_to_string(file)?)?)
}

/// One pass over `CALLS`: the target node, the REST clients, and the name for created resources.
struct Round {
    name: String,
    member: String,
    rest: Rest,
    as_user: Rest,
    document: Value,
}

impl Round {
    fn new(node: &Node, name: &str) -> anyhow::Result<Self> {
        let rest = node.rest();
        let as_user = eventually(SETTLE, || rest.login("admin", PASSWORD))?;
        let member = node.options.name.clone();
        Ok(Self { name: name.to_owned(), member, rest, as_user, document: document()? })
    }

    fn path(&self, template: &str) -> String {
        let member = if template.contains("force_leave") { "gone@127.0.0.1" } else { &self.member };
        let own = template
            .replace("{node}", member)
            .replace("{type}", "built_in_database")
            .replace("/nodes/{name}", &format!("/nodes/{member}"));
        let own =
            own.replace("{id}", "password_based:built_in_database").replace("{as}", "username");
        let parts =
            own.split('/').map(|part| if part.starts_with('{') { &*self.name } else { part });
        parts.collect::<Vec<_>>().join("/")
    }

    fn call(
        &self,
        (operation, query, body, _): &(&str, &str, &str, u16),
    ) -> anyhow::Result<RestResponse> {
        let (method, template) = operation.split_once(' ').context("METHOD PATH")?;
        let body = if body.is_empty() { "null" } else { body };
        let body = serde_json::from_str(&body.replace("NAME", &self.name))?;
        if template.ends_with("/change_pwd") {
            // A user can only change their own password, so log in as that user.
            return self.rest.login(&self.name, PASSWORD)?.call(
                method,
                &self.path(template),
                &body,
            );
        }
        if template.starts_with("/traces/{id}") {
            let all = self.rest.get("/traces")?.expect(200)?;
            let id = all[0]["id"].as_str().context("no trace")?;
            return self.rest.call(method, &template.replace("{id}", id), &body);
        }
        if template == "/topic_samples/{id}" {
            // Earlier calls may have used up the limit, but their samples end after a second.
            let new = serde_json::json!({ "duration_s": 1 });
            let new = eventually(SETTLE, || self.rest.post("/topic_samples", &new)?.expect(201))?;
            let path = format!("/topic_samples/{}", new["id"].as_str().context("no sample")?);
            let answer = self.rest.call(method, &path, &body);
            return self.rest.delete(&path).and(answer);
        }
        let users_only = ["/users", "/api_key", "/logins", "/logout", "/backup", "/console"];
        let rest = match users_only.iter().any(|start| template.starts_with(start)) {
            true => &self.as_user,
            false => &self.rest,
        };
        rest.call(method, &format!("{}{query}", self.path(template)), &body)
    }

    /// Whether the OpenAPI document lists `status` as a response of `operation`.
    fn is_documented(&self, operation: &str, status: u16) -> bool {
        let (method, template) = operation.split_once(' ').unwrap_or_default();
        let operation = &self.document["paths"][template][method.to_lowercase()];
        operation["responses"].get(status.to_string()).is_some()
    }

    /// Calls every endpoint, and checks that the status is the expected one and is documented.
    fn walk(&self, node: &Node) -> anyhow::Result<()> {
        let mut client = Client::simple(node.mqtt_port(), &self.name)?;
        client.subscribe(&self.name, 1)?;
        for call in CALLS {
            let (operation, .., wanted) = call;
            let place = || format!("{operation} as {} through {}", self.name, self.member);
            if *operation == "GET /events" {
                let piece = self.rest.read_first_chunk("/events").with_context(place)?;
                anyhow::ensure!(piece.starts_with("event: "), "{}: {piece}", place());
                continue;
            }
            let answer = self.call(call).with_context(place)?;
            let as_wanted = match wanted {
                0 => (200..300).contains(&answer.status),
                wanted => answer.status == *wanted,
            };
            let (status, text) = (answer.status, &answer.text);
            anyhow::ensure!(as_wanted, "{}: {status} {text}", place());
            anyhow::ensure!(self.is_documented(operation, status), "{}: {status}", place());
        }
        Ok(())
    }

    /// Creates one resource of each kind and does not delete it.
    fn create_resources(&self, node: &Node) -> anyhow::Result<Client> {
        let mut client = Client::simple(node.mqtt_port(), &self.name)?;
        client.subscribe(&self.name, 1)?;
        for call in CALLS {
            let makes = (call.0.starts_with("POST") || call.0 == "PUT /authorization/rules")
                && !["/logout", "/transfer_leader", "/links/test", "/change_pwd", "/drain"]
                    .iter()
                    .any(|end| call.0.ends_with(end));
            if makes {
                let answer = self.call(call)?;
                anyhow::ensure!(answer.status < 500, "{}: {}", call.0, answer.text);
            }
        }
        Ok(client)
    }

    /// Checks a node without a majority: reads succeed, and replicated writes fail with 503.
    fn check_without_majority(&self) -> anyhow::Result<()> {
        let streams = ["GET /events", "GET /readyz"];
        let calls = CALLS.iter().filter(|(operation, ..)| !streams.contains(operation));
        let (local, others): (Vec<_>, Vec<_>) =
            calls.partition(|(operation, ..)| WITHOUT_MAJORITY.contains(operation));
        // Refused writes wait seconds for a quorum, so they and the reads run concurrently.
        for calls in others.chunks(16) {
            std::thread::scope(|scope| {
                let start = |call| scope.spawn(move || self.call_without_majority(call));
                let threads: Vec<_> = calls.iter().copied().map(start).collect();
                threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
            })?;
        }
        local.into_iter().try_for_each(|call| self.call_without_majority(call))
    }

    fn call_without_majority(&self, call: &(&str, &str, &str, u16)) -> anyhow::Result<()> {
        let answer = self.call(call).with_context(|| call.0.to_owned())?;
        let (status, text) = (answer.status, &answer.text);
        if call.0.starts_with("GET")
            || matches!(call.0, "POST /backup/retained" | "POST /backup/sessions")
        {
            anyhow::ensure!(status == 200, "{}: {status} {text}", call.0);
        } else if !WITHOUT_MAJORITY.contains(&call.0) {
            anyhow::ensure!(status == 503, "{}: {status} {text}", call.0);
            anyhow::ensure!(answer.json()?["code"] == "SERVICE_UNAVAILABLE", "{}: {text}", call.0);
            anyhow::ensure!(answer.retry_after.is_some(), "{}: Retry-After", call.0);
        }
        Ok(())
    }
}

#[test]
fn every_openapi_endpoint_is_covered_by_this_test() -> anyhow::Result<()> {
    let document = document()?;
    let paths = document["paths"].as_object().context("paths")?;
    let documented = paths.iter().flat_map(|(path, item)| {
        let methods = item.as_object().into_iter().flat_map(|item| item.keys());
        methods.map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    let called = CALLS.iter().map(|(operation, ..)| (*operation).to_owned());
    let (documented, called) = (documented.collect::<BTreeSet<_>>(), called.collect());
    let difference: Vec<_> = documented.symmetric_difference(&called).collect();
    anyhow::ensure!(difference.is_empty(), "add to or remove from CALLS: {difference:#?}");
    Ok(())
}

fn wait_until_stopped(node: &Node, name: &str) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let shown = node.rest().get(&format!("/nodes/{name}"))?.expect(200)?;
        anyhow::ensure!(shown["node_status"] == "stopped", "{shown}");
        let cluster = node.rest().get("/cluster")?.expect(200)?;
        anyhow::ensure!(cluster["quorum"] == true && cluster["leader"] != name, "{cluster}");
        Ok(())
    })
}

#[test]
fn every_endpoint_responds_on_each_node_during_peer_failures() -> anyhow::Result<()> {
    let password = ("SPANMQ_DASHBOARD__DEFAULT_PASSWORD".to_owned(), PASSWORD.to_owned());
    let options = NodeOptions { env: vec![password], ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("rest-endpoints", 3, &options)?;
    for (n, node) in cluster.nodes.iter().enumerate() {
        Round::new(node, &format!("whole-{n}"))?.walk(node)?;
    }

    let (leader, others) = leader_and_others(&cluster)?;
    leader.signal(Signal::SIGSTOP)?;
    let walked = others.iter().enumerate().try_for_each(|(n, node)| {
        wait_until_stopped(node, &leader.options.name)?;
        Round::new(node, &format!("paused-{n}"))?.walk(node)
    });
    leader.signal(Signal::SIGCONT)?;
    walked?;

    let dead = cluster.nodes[2].options.name.clone();
    cluster.nodes[2].kill();
    for (n, node) in cluster.nodes[..2].iter().enumerate() {
        wait_until_stopped(node, &dead)?;
        Round::new(node, &format!("dead-{n}"))?.walk(node)?;
    }

    let kept = Round::new(&cluster.nodes[0], "kept")?;
    let _client = kept.create_resources(&cluster.nodes[0])?;
    cluster.nodes[1].kill();
    eventually(SETTLE, || {
        let status = kept.rest.get("/status")?.expect(200)?;
        anyhow::ensure!(status["quorum"] == false, "{status}");
        Ok(())
    })?;
    kept.check_without_majority()?;
    let (shown, warned) = on_node(&cluster.nodes[0], &["link", "ls"], 0)?;
    anyhow::ensure!(shown.contains("kept") && warned.contains("reach a majority"), "{warned}");
    // Without a leader, `/readyz` must eventually fail, so that load balancers avoid this node.
    eventually(SETTLE, || kept.rest.get("/readyz")?.expect_text(503, "new clients are refused"))?;
    kept.rest.get("/livez")?.expect_text(200, "ok")?;

    cluster.nodes[1].start()?;
    eventually(SETTLE, || {
        let removed = kept.rest.delete(&format!("/cluster/{dead}/force_leave"))?;
        removed.expect(204).map(drop)
    })?;
    cluster.nodes[1].rest().get(&format!("/nodes/{dead}"))?.expect(404)?;
    eventually(SETTLE, || kept.rest.get("/readyz")?.expect_text(200, "ok"))
}
