//! One node of the demo: a child process of this binary with a folder of its own.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};

use crate::wait::Waiter;

#[derive(Debug, Clone, serde::Deserialize)]
pub(crate) struct Addresses {
    mqtt: std::collections::BTreeMap<String, SocketAddr>,
    pub(crate) api: SocketAddr,
    pub(crate) cluster: String,
}

impl Addresses {
    pub(crate) fn mqtt_port(&self) -> u16 {
        self.mqtt.get("tcp:default").map_or(0, SocketAddr::port)
    }
}

pub(crate) struct DemoNode {
    dir: PathBuf,
    config: PathBuf,
    name: String,
    cluster: &'static str,
    /// The cluster address to join. `None` for the first node of a cluster.
    pub(crate) join: Option<String>,
    /// The addresses from the node's first run. A restart reuses them, as in a real deployment.
    pub(crate) addresses: Option<Addresses>,
    child: Option<Child>,
}

impl DemoNode {
    /// Defines node `number` (from 1) of `cluster`, without starting it.
    pub(crate) fn new(folder: &Path, cluster: &'static str, number: usize) -> Self {
        let name = format!("n{number}@127.0.0.1");
        let dir = folder.join(cluster).join(&name);
        let config = folder.join("spanmq.conf");
        Self { dir, config, name, cluster, join: None, addresses: None, child: None }
    }

    pub(crate) fn spawn(&mut self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.dir)?;
        let _ = fs::remove_file(self.dir.join("data/addresses.json"));
        let log = File::create(self.dir.join("log"))?;
        let known = self.addresses.as_ref();
        let any = || "127.0.0.1:0".to_owned();
        let mqtt = known.map_or_else(any, |a| format!("127.0.0.1:{}", a.mqtt_port()));
        let api = known.map_or_else(any, |a| a.api.to_string());
        let port = known.map_or_else(any, |a| a.cluster.clone());
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["start", "--dev", "--exit-with-stdin", "--node-name", &self.name])
            .args(["--cluster-name", self.cluster, "--listen-mqtt", &mqtt])
            .args(["--listen-api", &api, "--listen-cluster", &port])
            .arg("--config")
            .arg(&self.config)
            .arg("--data-dir")
            .arg(self.dir.join("data"))
            // Start the node in its own process group, so that Ctrl-C does not reach it; the demo
            // stops its nodes itself.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log);
        // Do not inherit SpanMQ settings from the environment, which are meant for another broker.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(spanmq_config::is_for_spanmq) {
                command.env_remove(name);
            }
        }
        match &self.join {
            Some(seed) => command.args(["--join", seed]),
            None => command.arg("--init"),
        };
        self.child = Some(command.spawn().context("cannot start a node")?);
        Ok(())
    }

    /// Waits until the node serves clients, and returns its addresses.
    pub(crate) fn wait_ready(&mut self, waiter: &Waiter) -> anyhow::Result<&Addresses> {
        let file = self.dir.join("data/addresses.json");
        let what = format!("{} of {} is not ready", self.name, self.cluster);
        let addresses = waiter.until(&what, || {
            if let Some(status) = self.child.as_mut().and_then(|c| c.try_wait().ok().flatten()) {
                self.child = None;
                bail!(
                    "{} of {} exited ({status}): {}",
                    self.name,
                    self.cluster,
                    self.last_log_line()
                );
            }
            Ok(serde_json::from_slice(&fs::read(&file).unwrap_or_default()).ok())
        })?;
        Ok(self.addresses.insert(addresses))
    }

    /// The last non-empty line of the node's log, without an `error: ` prefix.
    fn last_log_line(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let line = log.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
        line.strip_prefix("error: ").unwrap_or(line).to_owned()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Kills the process with SIGKILL and reaps it.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        self.kill();
    }
}
