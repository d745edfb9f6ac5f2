//! Tests with npm's MQTT.js over WebSocket. The scenarios are in `clients/mqttjs_client.mjs`.

use std::process::Command;

use anyhow::Context;

use super::node;
use cluster_tests::harness::tools::{Running, missing, program, scripts};

fn run(version: &str) -> anyhow::Result<()> {
    let installed = scripts().join("node_modules/mqtt").is_dir();
    let Some(javascript) = program("node").filter(|_| installed) else {
        missing("MQTT.js", "install Node.js and run npm ci in cluster-tests/clients");
        return Ok(());
    };
    let node = node();
    let address = node.addresses().mqtt.get("ws:default").context("a WebSocket listener")?;
    let mut command = Command::new(javascript);
    command.arg(scripts().join("mqttjs_client.mjs")).arg(format!("ws://{address}/mqtt"));
    Running::start(command.arg(version))?.finish()?;
    Ok(())
}

#[test]
fn mqtt_js_over_websocket_passes_all_v311_scenarios() -> anyhow::Result<()> {
    run("3.1.1")
}

#[test]
fn mqtt_js_over_websocket_passes_all_v5_scenarios() -> anyhow::Result<()> {
    run("5.0")
}
