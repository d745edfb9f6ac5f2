//! Drains a node behind HAProxy. The clients use MQTT.js, which stops reconnecting after a CONNACK
//! that refuses the connection.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::harness::tools::{Running, missing, program, scripts};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually, free_port, on_node};

const CLIENTS: usize = 30;
/// HAProxy's default interval between health checks.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

fn all_are_connected(cluster: &Cluster) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let page = cluster.nodes[0].rest().get("/clients?conn_state=connected")?.expect(200)?;
        let count = page["data"].as_array().unwrap().len();
        ensure!(count == CLIENTS, "{count} are connected");
        Ok(())
    })
}

#[test]
fn a_drain_behind_a_balancer_keeps_all_clients_connected() -> Result<()> {
    let has_mqttjs = scripts().join("node_modules/mqtt").is_dir();
    let Some((haproxy, javascript)) =
        program("haproxy").zip(program("node")).filter(|_| has_mqttjs)
    else {
        missing(
            "HAProxy and MQTT.js",
            "apt-get install haproxy nodejs, and run npm ci in cluster-tests/clients",
        );
        return Ok(());
    };
    let (cluster, front, dir) =
        (Cluster::start("balanced", 3)?, free_port()?, tempfile::tempdir()?);
    let mut config = format!(
        "listen mqtt\n mode tcp\n maxconn 100\n timeout connect 3s\n timeout client 5m\n timeout server 5m\n bind {front}\n \
         balance roundrobin\n option httpchk GET /api/v5/readyz\n"
    );
    for (number, node) in cluster.nodes.iter().enumerate() {
        config += &format!(
            " server n{number} 127.0.0.1:{} check port {}\n",
            node.mqtt_port(),
            node.addresses().api.port()
        );
    }
    std::fs::write(dir.path().join("haproxy.cfg"), config)?;
    let _haproxy = Running::start(
        Command::new(haproxy)
            .args(["-db", "-q", "-n", "100", "-f"])
            .arg(dir.path().join("haproxy.cfg")),
    )?;
    let script = format!(
        "const mqtt = require('mqtt'); for (let n = 0; n < {CLIENTS}; n++) mqtt.connect('mqtt://{front}').on('error', () => {{}})"
    );
    let _clients =
        Running::start(Command::new(javascript).args(["-e", &script]).current_dir(scripts()))?;
    all_are_connected(&cluster)?;
    // The node learns the balancer's health check interval after two checks.
    std::thread::sleep(3 * CHECK_PERIOD);

    let (_, notices) = on_node(&cluster.nodes[1], &["cluster", "drain", "--timeout", "60s"], 0)?;
    assert!(notices.contains("waiting until load balancers"), "{notices}");
    all_are_connected(&cluster)
}
