//! Runs the configurations of docs/load-balancers.md with HAProxy and nginx, in front of real nodes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Version, publish};
use cluster_tests::harness::tools::{Running, missing, program, scripts};
use cluster_tests::harness::{
    API_KEY, API_SECRET, Cluster, NodeOptions, Rest, WAIT_TIMEOUT, eventually, free_port, on_node,
};
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../docs/load-balancers.md");
const NODES: usize = 3;
const CLIENTS: usize = 30;
/// HAProxy's default interval between health checks.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
const NGINX_STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
/// Keeps nginx out of the system's folders.
const NGINX_LOCAL_FILES: &str = "access_log off; client_body_temp_path t; proxy_temp_path t; \
    fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;";
const TOPIC: &str = "balanced";

/// Returns the code block in `language` from docs/load-balancers.md.
fn block(language: &str) -> Result<&'static str> {
    let (_, rest) = GUIDE.split_once(&format!("```{language}\n")).context("no such block")?;
    Ok(rest.split_once("```").context("the block does not end")?.0)
}

/// Starts nodes with the settings from docs/load-balancers.md, on free loopback ports.
fn cluster(name: &str) -> Result<Cluster> {
    let mut config = block("hocon")?.to_owned();
    for port in [1883, 8083, 18083] {
        config = config.replace(&format!("0.0.0.0:{port}"), "127.0.0.1:0");
    }
    let options = NodeOptions { config: Some(config), ..NodeOptions::default() };
    Cluster::start_with(name, NODES, &options)
}

/// The addresses on which a balancer listens.
#[derive(Clone, Copy)]
struct Front {
    mqtt: SocketAddr,
    websocket: SocketAddr,
    api: SocketAddr,
}

impl Front {
    fn new() -> Result<Self> {
        Ok(Self { mqtt: free_port()?, websocket: free_port()?, api: free_port()? })
    }

    /// Returns the guide's configuration in `language`, with the addresses of this test.
    fn config(self, language: &str, cluster: &Cluster) -> Result<String> {
        let mut config = block(language)?
            .replace("*:1883", &self.mqtt.to_string())
            .replace("*:8083", &self.websocket.to_string())
            .replace("10.0.0.100:18083", &self.api.to_string());
        for (number, node) in (1..).zip(&cluster.nodes) {
            let (mqtt, api) = (&node.addresses().mqtt, node.addresses().api);
            let ports = [(1883, mqtt["tcp:default"]), (8083, mqtt["ws:default"]), (18083, api)];
            for (port, address) in ports {
                config = config.replace(&format!("10.0.0.{number}:{port}"), &address.to_string());
            }
        }
        let is_local = !config.contains("10.0.0.") && !config.contains("*:");
        ensure!(is_local, "an address of the guide was not replaced:\n{config}");
        Ok(config)
    }
}

/// A running balancer.
struct Balancer {
    front: Front,
    _process: Running,
    _dir: TempDir,
}

impl Balancer {
    fn haproxy(program: PathBuf, cluster: &Cluster) -> Result<Self> {
        let (front, dir) = (Front::new()?, tempfile::tempdir()?);
        let file = dir.path().join("haproxy.cfg");
        std::fs::write(&file, front.config("haproxy", cluster)?)?;
        // `-n` lowers `maxconn`, so that the test needs few file descriptors.
        let process =
            Running::start(Command::new(program).args(["-db", "-q", "-n", "100", "-f"]).arg(file))?;
        Ok(Self { front, _process: process, _dir: dir })
    }

    fn nginx(program: PathBuf, cluster: &Cluster) -> Result<Self> {
        let (front, dir) = (Front::new()?, tempfile::tempdir()?);
        let config = front.config("nginx", cluster)?;
        let config = config.replace("http {", &format!("http {{ {NGINX_LOCAL_FILES}"));
        std::fs::write(dir.path().join("conf"), config)?;
        let foreground = "daemon off; master_process off; pid pid; error_log error.log;";
        let arguments = ["-e", "stderr", "-g", foreground, "-c", "conf", "-p"];
        let process = Running::start(Command::new(program).args(arguments).arg(dir.path()))?;
        Ok(Self { front, _process: process, _dir: dir })
    }
}

/// A CONNECT, followed by a PUBLISH whose payload is the client ID.
fn packets(id: &str) -> Vec<u8> {
    let message = publish(Version::V5, 0x32, TOPIC.as_bytes(), Some(1), &[], id.as_bytes());
    [Connect::new(id).encode(), message].concat()
}

fn publish_over_tcp(address: SocketAddr, id: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(&packets(id))?;
    Ok(stream)
}

fn publish_over_websocket(address: SocketAddr, id: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(
        stream,
        "GET /mqtt HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Protocol: mqtt\r\n\r\n"
    )?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    ensure!(&status == b"HTTP/1.1 101", "{}", status.escape_ascii());
    // One binary frame of less than 126 bytes, masked with zeros.
    let packets = packets(id);
    stream.write_all(&[0x82, 0x80 | u8::try_from(packets.len())?, 0, 0, 0, 0])?;
    stream.write_all(&packets)?;
    Ok(stream)
}

/// Publishes through both MQTT ports, and checks through the API port that the node knows each
/// publisher's own address. Makes as many connections to each port as there are nodes.
fn serves_clients(front: Front) -> Result<()> {
    let mut subscriber = Client::simple(front.mqtt.port(), "subscriber")?;
    subscriber.subscribe(TOPIC, 1)?;
    // Keep each connection open, so that the balancer chooses another node for the next one.
    let mut publishers = Vec::new();
    for number in 0..2 * NODES {
        let id = format!("publisher-{number}");
        let stream = match number < NODES {
            true => publish_over_tcp(front.mqtt, &id)?,
            false => publish_over_websocket(front.websocket, &id)?,
        };
        ensure!(subscriber.payload()? == id.as_bytes(), "the message of {id} did not arrive");
        let rest = Rest::new(front.api, API_KEY, API_SECRET);
        let seen = rest.get(&format!("/clients/{id}"))?.expect(200)?;
        // Compare the port too: all IP addresses are loopback, so only the port shows whether the
        // node sees the client's address or the balancer's.
        let own = stream.local_addr()?;
        let is_own = seen["ip_address"] == own.ip().to_string() && seen["port"] == own.port();
        ensure!(is_own, "{id} connected from {own}: {seen}");
        publishers.push(stream);
    }
    Ok(())
}

fn serves_clients_before_and_after_a_node_stops(front: Front, cluster: &mut Cluster) -> Result<()> {
    eventually(WAIT_TIMEOUT, || serves_clients(front))?;
    cluster.nodes[1].stop()?;
    eventually(WAIT_TIMEOUT, || serves_clients(front))
}

#[test]
fn haproxy_configuration_from_the_load_balancer_guide_serves_clients() -> Result<()> {
    let Some(haproxy) = program("haproxy") else {
        missing("HAProxy", "apt-get install haproxy");
        return Ok(());
    };
    let mut cluster = cluster("haproxy")?;
    let balancer = Balancer::haproxy(haproxy, &cluster)?;
    serves_clients_before_and_after_a_node_stops(balancer.front, &mut cluster)
}

#[test]
fn nginx_configuration_from_the_load_balancer_guide_serves_clients() -> Result<()> {
    let Some(nginx) = program("nginx").filter(|_| Path::new(NGINX_STREAM_MODULE).is_file()) else {
        missing("nginx with its stream module", "apt-get install nginx-light libnginx-mod-stream");
        return Ok(());
    };
    let mut cluster = cluster("nginx")?;
    let balancer = Balancer::nginx(nginx, &cluster)?;
    serves_clients_before_and_after_a_node_stops(balancer.front, &mut cluster)
}

fn all_are_connected(cluster: &Cluster) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let page = cluster.nodes[0].rest().get("/clients?conn_state=connected")?.expect(200)?;
        let count = page["data"].as_array().unwrap().len();
        ensure!(count == CLIENTS, "{count} are connected");
        Ok(())
    })
}

/// The clients use MQTT.js, which stops reconnecting after a CONNACK that refuses the connection.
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
    let cluster = cluster("balanced")?;
    let balancer = Balancer::haproxy(haproxy, &cluster)?;
    let front = balancer.front.mqtt;
    let script = format!(
        "const mqtt = require('mqtt'); for (let n = 0; n < {CLIENTS}; n++) mqtt.connect('mqtt://{front}').on('error', () => {{}})"
    );
    let _clients =
        Running::start(Command::new(javascript).args(["-e", &script]).current_dir(scripts()))?;
    all_are_connected(&cluster)?;
    // Let the node see two health checks, from which it learns the balancer's check interval.
    std::thread::sleep(3 * CHECK_PERIOD);

    let (_, notices) = on_node(&cluster.nodes[1], &["cluster", "drain", "--timeout", "60s"], 0)?;
    assert!(notices.contains("waiting until load balancers"), "{notices}");
    all_are_connected(&cluster)
}
