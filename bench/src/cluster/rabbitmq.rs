//! A three-node cluster of Debian's RabbitMQ on loopback, with quorum queues for persistent MQTT
//! sessions.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::fleet::{SETTLE, eventually};
use crate::process::{Monitored, Process};

const SERVER: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const CONFIG: &str = "\
listeners.tcp = none
distribution.listener.interface = 127.0.0.1
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = r0@localhost
log.console = true
mqtt.prefetch = 1000
";

/// A running RabbitMQ cluster. Dropping it kills the nodes and removes their folder.
pub(super) struct Rabbits {
    /// For each node, the process of its start script and its MQTT address.
    nodes: Vec<(Process, SocketAddr)>,
    _port_mapper: Process,
    dir: TempDir,
}

fn free() -> anyhow::Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

impl Rabbits {
    /// Starts the cluster. Returns `None` if RabbitMQ is not installed.
    pub(super) fn start() -> anyhow::Result<Option<Self>> {
        if !Path::new(SERVER).exists() {
            return Ok(None);
        }
        let (dir, mapper) = (tempfile::tempdir()?, free()?.port());
        let at = dir.path().display().to_string();
        fs::write(format!("{at}/plugins"), "[rabbitmq_mqtt].")?;
        fs::write(
            format!("{at}/advanced.config"),
            "[{rabbitmq_mqtt, [{durable_queue_type, quorum}]}].\n",
        )?;
        let _port_mapper = Process::start(
            &format!("epmd -address 127.0.0.1 -port {mapper}"),
            &dir.path().join("epmd.log"),
        )?;
        let mut all = Self { nodes: Vec::new(), _port_mapper, dir };
        for node in 0..3 {
            let (mqtt, peers, log) = (free()?, free()?.port(), format!("{at}/{node}.log"));
            fs::write(
                format!("{at}/{node}.conf"),
                format!("{CONFIG}mqtt.listeners.tcp.1 = {mqtt}\n"),
            )?;
            let command = format!(
                "env HOME={at} ERL_EPMD_PORT={mapper} ERL_EPMD_ADDRESS=127.0.0.1 \
                 RABBITMQ_NODENAME=r{node}@localhost RABBITMQ_DIST_PORT={peers} \
                 RABBITMQ_CONFIG_FILE={at}/{node}.conf RABBITMQ_PID_FILE={at}/{node}.pid \
                 RABBITMQ_ADVANCED_CONFIG_FILE={at}/advanced.config \
                 RABBITMQ_ENABLED_PLUGINS_FILE={at}/plugins RABBITMQ_MNESIA_BASE={at} \
                 RABBITMQ_LOG_BASE={at} {SERVER}"
            );
            all.nodes.push((Process::start(&command, Path::new(&log))?, mqtt));
            eventually(SETTLE, || {
                let output = fs::read_to_string(&log)?;
                anyhow::ensure!(
                    output.contains("Server startup complete"),
                    "RabbitMQ does not start:\n{output}"
                );
                Ok(())
            })?;
        }
        Ok(Some(all))
    }

    pub(super) fn mqtt(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|(_, mqtt)| *mqtt).collect()
    }

    /// Sends SIGKILL to the node that joined last.
    pub(super) fn kill_last(&mut self) -> anyhow::Result<()> {
        let _script = self.nodes.pop();
        Ok(kill(Pid::from_raw(self.pid(self.nodes.len())?.try_into()?), Signal::SIGKILL)?)
    }

    /// The process ID of a node's Erlang runtime.
    fn pid(&self, node: usize) -> anyhow::Result<u32> {
        Ok(fs::read_to_string(self.dir.path().join(format!("{node}.pid")))?.trim().parse()?)
    }
}

impl Monitored for Rabbits {
    fn pids(&self) -> Vec<u32> {
        let pid = |node| self.pid(node).expect("a node that has started has a PID file");
        (0..self.nodes.len()).map(pid).collect()
    }
}

impl Drop for Rabbits {
    fn drop(&mut self) {
        while !self.nodes.is_empty() {
            // Ignore errors: the node may never have started.
            let _ = self.kill_last();
        }
    }
}
