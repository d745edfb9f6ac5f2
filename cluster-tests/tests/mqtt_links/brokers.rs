//! Runs mosquitto and RabbitMQ as child processes, on loopback and with a temporary data directory.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually, free_port};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use cluster_tests::harness::tools::{Running, missing, program};

/// The real start script. Debian's wrapper in `/usr/sbin` would use the system's user and folders.
const RABBITMQ: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

/// Start timeout. RabbitMQ needs seconds on an idle machine, and minutes on a busy one.
const START_LIMIT: std::time::Duration = WAIT_TIMEOUT.saturating_mul(3);

pub(crate) trait Remote {
    fn port(&self) -> u16;
    fn stop(&mut self) -> Result<()>;
    fn start(&mut self) -> Result<()>;
}

pub(crate) struct Foreign {
    pub(crate) port: u16,
    command: Command,
    child: Option<Child>,
    _epmd: Option<Running>,
    dir: tempfile::TempDir,
}

impl Foreign {
    /// Starts mosquitto with `files` in its working directory. Returns `None` if it is not
    /// installed.
    pub(crate) fn mosquitto(config: &str, files: &[(&str, &str)]) -> Result<Option<Self>> {
        if program("mosquitto").is_none() {
            missing("mosquitto", "apt-get install mosquitto");
            return Ok(None);
        }
        let (dir, port) = (tempfile::tempdir()?, free_port()?.port());
        let config =
            format!("user root\nallow_anonymous true\nlistener {port} 127.0.0.1\n{config}\n");
        for (name, text) in files.iter().chain([&("conf", &*config)]) {
            fs::write(dir.path().join(name), text)?;
        }
        let mut command = Command::new("mosquitto");
        command.args(["-c", "conf"]);
        let mut broker = Self { port, command, child: None, _epmd: None, dir };
        broker.start()?;
        Ok(Some(broker))
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    pub(crate) fn rabbitmq() -> Result<Option<Self>> {
        if !fs::exists(RABBITMQ)? {
            missing("RabbitMQ", "apt-get install rabbitmq-server");
            return Ok(None);
        }
        let (dir, port, epmd_port) =
            (tempfile::tempdir()?, free_port()?.port(), free_port()?.port().to_string());
        let file = |name: &str| dir.path().join(name);
        fs::write(file("plugins"), "[rabbitmq_mqtt].")?;
        let config = format!("listeners.tcp = none\nmqtt.listeners.tcp.1 = 127.0.0.1:{port}\n");
        fs::write(file("rabbitmq.conf"), config)?;
        let epmd = Running::start(Command::new("epmd").args([
            "-address",
            "127.0.0.1",
            "-port",
            &epmd_port,
        ]))?;
        let mut command = Command::new(RABBITMQ);
        command
            .env("HOME", dir.path())
            .env("ERL_EPMD_PORT", epmd_port)
            .env("RABBITMQ_NODENAME", "test@localhost")
            .env("RABBITMQ_DIST_PORT", free_port()?.port().to_string())
            .env("RABBITMQ_CONFIG_FILE", file("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins"))
            .env("RABBITMQ_MNESIA_BASE", file("data"))
            .env("RABBITMQ_LOG_BASE", dir.path())
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
            .env("RABBITMQ_MAX_NUMBER_OF_PROCESSES", "32768")
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "+S 1 +SDio 1 -kernel inet_dist_use_interface {127,0,0,1}",
            );
        let mut broker = Self { port, command, child: None, _epmd: Some(epmd), dir };
        broker.start()?;
        Ok(Some(broker))
    }
}

impl Remote for Foreign {
    fn port(&self) -> u16 {
        self.port
    }

    /// Stops the broker with SIGTERM, because mosquitto saves its sessions only on a clean
    /// shutdown.
    fn stop(&mut self) -> Result<()> {
        let child = self.child.as_mut().context("the broker is not running")?;
        kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM)?;
        eventually(WAIT_TIMEOUT, || child.try_wait()?.context("the broker is still running"))?;
        self.child = None;
        Ok(())
    }

    fn start(&mut self) -> Result<()> {
        let path = self.dir.path().join("log");
        let log = fs::File::create(&path)?;
        self.command.current_dir(self.dir.path()).process_group(0);
        self.child =
            Some(self.command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        // mosquitto needs a username with `use_username_as_clientid`; `guest` is RabbitMQ's
        // default.
        let ready = Connect::new("ready").v311().login("guest", "guest");
        let ready = eventually(START_LIMIT, || Client::connect(self.port, &ready));
        ready.map(drop).with_context(|| fs::read_to_string(path).unwrap_or_default())
    }
}

impl Drop for Foreign {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
            let _ = child.wait();
        }
    }
}

impl Remote for Cluster {
    fn port(&self) -> u16 {
        crate::port(self)
    }

    fn stop(&mut self) -> Result<()> {
        self.nodes[0].kill();
        Ok(())
    }

    fn start(&mut self) -> Result<()> {
        self.nodes[0].start()
    }
}
