//! The Grafana dashboard and the Prometheus alert rules use only metrics that a real node exports,
//! and docs/metrics.md lists all exported metrics.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod exposition;
mod promql;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, change_link};
use cluster_tests::harness::{Node, eventually, on_node};
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use exposition::Exposition;

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(repository(path)).with_context(|| path.to_owned())
}

/// Returns the metrics of a node with one site, one backlog and one link. The link's remote is unreachable, since
/// values do not matter. The site has the alarm `certificate_expiring`.
fn exported() -> anyhow::Result<Exposition> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::new(vec!["broker".into()])?;
    params.not_after = rcgen::date_time_ymd(2_001, 1, 1);
    let pem = params.self_signed(&key)?.pem() + &key.serialize_pem();
    let setup = Setup::default().file("own.pem", &pem);
    let options = r#"ssl_options { certfile = "DIR/own.pem", keyfile = "DIR/own.pem" }"#;
    let listener = format!("listeners.ssl.a {{ bind = \"127.0.0.1:0\", {options} }}");
    let setup = setup.config(&listener);
    let (cluster, mut site) = (setup.start("monitored", 1)?, setup.start("site", 3)?);
    let rest = cluster.nodes[0].rest();
    let port = cluster.nodes[0].mqtt_port();
    let (mut away, _) = Client::connect(port, &Connect::new("away").persistent())?;
    away.subscribe("waits", 1)?;
    away.disconnect()?;
    Client::simple(port, "sensor")?.publish("waits", b"1", 1)?;
    let link = json!({
        "name": "eu", "server": "127.0.0.1:1", "clientid": "c", "topics": ["t/#"],
        "classes": [{ "name": "alarms", "topics": ["t/alarm"] }], "cap": { "volume": "1GB/month" },
        "region": { "logins_from": "eu" }, "inbound": { "username": "eu" },
    });
    eventually(Duration::from_secs(20), || rest.post("/cluster/links", &link)?.expect(201))?;
    let server = format!("127.0.0.1:{}", cluster.nodes[0].mqtt_port());
    let invitation =
        json!({ "name": "a", "server": server, "trust": "plaintext", "from_site": ["t/#"] });
    let token = json!({ "token": rest.post("/sites", &invitation)?.expect(201)?["token"] });
    eventually(Duration::from_secs(20), || {
        anyhow::ensure!(!site.nodes[0].rest().nodes_with_alarm("certificate_expiring")?.is_empty());
        site.nodes[0].rest().post("/cluster/invitation", &token)?.expect(200)
    })?;
    change_link(&site, "monitored", &json!({ "cap": { "volume": "1GB/month" } }))?;
    let exported = eventually(Duration::from_secs(60), || {
        let answer = rest.get("/prometheus/stats")?;
        anyhow::ensure!(answer.status == 200, "{}", answer.text);
        let found = Exposition::parse(&answer.text)?;
        anyhow::ensure!(found.families.contains_key("spanmq_cluster_link_class_queuing"));
        anyhow::ensure!(found.families.contains_key("spanmq_cluster_link_region_login_copies"));
        anyhow::ensure!(found.families.contains_key("spanmq_site_volume_used_bytes"));
        anyhow::ensure!(found.families.contains_key("spanmq_backlog_top_messages"));
        Ok(found)
    })?;
    let hub = &cluster.nodes[0];
    shows(
        hub,
        r#"site_alarm_active{site="a",alarm="certificate_expiring"} 1"#,
        "certificate_expiring",
    )?;
    shows(hub, r#"site_connected{site="a"} 1"#, "alarms: ")?;
    // This alarm is not in the site's replicated state.
    let leader = site.leader()?;
    let full = &site.nodes[(leader + 1) % 3];
    let mut client = Client::simple(site.nodes[leader].mqtt_port(), "meter")?;
    full.fail_point("disk::write", "return(full)")?;
    client.send_publish("value", b"1", 1, true, &[])?;
    shows(hub, r#"site_alarm_active{site="a",alarm="disk_full"} 1"#, "disk_full")?;
    full.rest().get("/prometheus/stats")?.expect_text(200, "\nspanmq_local_alarms 1")?;
    site.nodes.iter_mut().for_each(Node::kill);
    shows(hub, r#"site_connected{site="a"} 0"#, "disconnected")?;
    Ok(exported)
}

/// Waits until the hub exports `sample`, and the line of its site in `cluster status` has `words`.
fn shows(hub: &Node, sample: &str, words: &str) -> anyhow::Result<()> {
    eventually(Duration::from_secs(60), || {
        hub.rest().get("/prometheus/stats")?.expect_text(200, sample)?;
        let status = on_node(hub, &["cluster", "status"], 0)?.0;
        let is_shown = status.lines().any(|it| it.starts_with("Site a: ") && it.contains(words));
        anyhow::ensure!(is_shown, "{status}");
        Ok(())
    })
}

/// Collects all string values of fields named `key`, at any depth.
fn texts<'a>(value: &'a Value, key: &str, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get(key).and_then(Value::as_str));
            fields.values().for_each(|value| texts(value, key, found));
        }
        Value::Array(items) => items.iter().for_each(|value| texts(value, key, found)),
        _ => {}
    }
}

fn check_dashboard(exported: &Exposition) -> anyhow::Result<()> {
    let dashboard: Value = serde_json::from_str(&read("deploy/grafana/spanmq.json")?)?;
    let mut queries = Vec::new();
    texts(&dashboard["panels"], "expr", &mut queries);
    anyhow::ensure!(queries.len() > 50, "only {} queries", queries.len());
    for query in queries {
        promql::check(&query.replace("$__rate_interval", "5m"), exported)?;
    }
    let mut variables = Vec::new();
    texts(&dashboard["templating"], "definition", &mut variables);
    for variable in variables {
        let inner = variable.strip_prefix("label_values(").and_then(|t| t.strip_suffix(')'));
        let (metric, label) =
            inner.and_then(|t| t.split_once(", ")).context(variable.to_owned())?;
        promql::check(&format!("count by ({label}) ({metric})"), exported)?;
    }
    let panels = dashboard["panels"].as_array().context("panels")?;
    let rows = panels.iter().filter(|panel| panel["type"] == "row");
    let rows: Vec<&str> = rows.filter_map(|panel| panel["title"].as_str()).collect();
    anyhow::ensure!(
        rows == ["Cluster", "Links", "Sites", "Backlogs", "Broker", "Process"],
        "{rows:?}"
    );
    Ok(())
}

fn check_alerts(exported: &Exposition) -> anyhow::Result<()> {
    let documents = YamlLoader::load_from_str(&read("deploy/grafana/alerts.yml")?)?;
    let groups = documents.first().context("no document")?["groups"].as_vec().context("groups")?;
    let rules = groups.iter().filter_map(|group| group["rules"].as_vec()).flatten();
    let mut names = Vec::new();
    for rule in rules {
        let text = |yaml: &Yaml| yaml.as_str().map(str::to_owned);
        let name = text(&rule["alert"]).context("a rule without a name")?;
        let query = text(&rule["expr"]).with_context(|| format!("{name} has no expr"))?;
        promql::check(&query, exported).with_context(|| name.clone())?;
        let severity = text(&rule["labels"]["severity"]).unwrap_or_default();
        anyhow::ensure!(["warning", "critical"].contains(&&*severity), "{name}: {severity:?}");
        for part in ["summary", "description"] {
            let annotation = text(&rule["annotations"][part]).unwrap_or_default();
            anyhow::ensure!(!annotation.is_empty(), "{name} has no {part}");
        }
        names.push(name);
    }
    anyhow::ensure!(names.len() > 10, "only {names:?}");
    let all = names.len();
    names.sort();
    names.dedup();
    anyhow::ensure!(names.len() == all, "two rules have the same name");
    Ok(())
}

#[test]
fn dashboard_alerts_and_docs_match_the_exported_metrics() -> anyhow::Result<()> {
    let exported = exported()?;
    check_dashboard(&exported)?;
    check_alerts(&exported)?;
    let reference = exported.reference();
    let path = repository("docs/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &reference)?;
    }
    let on_disk = std::fs::read_to_string(&path).unwrap_or_default();
    anyhow::ensure!(
        on_disk == reference,
        "docs/metrics.md differs from what a node exports; \
         UPDATE=1 cargo test -p cluster-tests --test node monitoring writes it"
    );
    Ok(())
}
