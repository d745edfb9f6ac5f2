//! Runs librdkafka's mock Kafka cluster as a process (`clients/kafka_cluster.py`), and reads its
//! records with kcat.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::tools::{Running, missing, program, scripts};

/// The user name and password for a mock cluster with SASL.
pub const LOGIN: (&str, &str) = ("plant", "s3cret, with a comma");

pub struct Kafka {
    /// The bootstrap servers.
    pub servers: String,
    /// The `-X` settings that kcat needs to log in.
    pub kcat_settings: Vec<String>,
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Kafka {
    /// Starts the mock cluster. Returns `None` if kcat or a Python package is not installed.
    ///
    /// # Errors
    /// When the mock cluster does not start.
    pub fn start(options: &[&str]) -> Result<Option<Self>> {
        let has_packages = |python: &std::path::PathBuf| {
            let found =
                Command::new(python).args(["-c", "import confluent_kafka, scramp"]).output();
            found.is_ok_and(|output| output.status.success())
        };
        let Some(python) = program("kcat").and(program("python3")).filter(has_packages) else {
            missing(
                "kcat or confluent-kafka",
                "apt-get install kcat; pip install -r .ci/requirements.txt",
            );
            return Ok(None);
        };
        let mut command = Command::new(python);
        command.arg(scripts().join("kafka_cluster.py")).args(options);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut answers = BufReader::new(child.stdout.take().context("it is piped")?).lines();
        let servers = answers.next().context("the mock cluster has ended")??;
        Ok(Some(Self { servers, kcat_settings: Vec::new(), child, answers }))
    }

    /// Sends one command line to `kafka_cluster.py`, and waits for its `ok`.
    ///
    /// # Errors
    /// When the command fails, or the mock cluster has exited.
    pub fn command(&mut self, line: &str) -> Result<()> {
        writeln!(self.child.stdin.as_ref().context("it is piped")?, "{line}")?;
        ensure!(self.answers.next().transpose()?.as_deref() == Some("ok"), "{line} has failed");
        Ok(())
    }

    /// The bytes of all requests and of all forwarded responses so far.
    ///
    /// # Errors
    /// When the mock cluster has exited.
    pub fn traffic(&mut self) -> Result<[u64; 2]> {
        self.query("traffic")
    }

    /// The number of Produce requests so far.
    ///
    /// # Errors
    /// When the mock cluster has exited.
    pub fn produce_requests(&mut self) -> Result<usize> {
        self.query("produce-requests")
    }

    fn query<T: serde::de::DeserializeOwned>(&mut self, name: &str) -> Result<T> {
        writeln!(self.child.stdin.as_ref().context("it is piped")?, "{name}")?;
        Ok(serde_json::from_str(&self.answers.next().context("the mock cluster has ended")??)?)
    }

    /// Runs kcat on a topic, and returns its output lines.
    ///
    /// # Errors
    /// When kcat fails.
    pub fn kcat(&self, topic: &str, options: &[&str]) -> Result<Vec<String>> {
        let mut command = Command::new("kcat");
        command.args(["-q", "-b", &self.servers, "-t", topic]);
        command.args(self.kcat_settings.iter().flat_map(|setting| ["-X", setting])).args(options);
        let (mut running, (sender, lines_read)) =
            (Running::start(&mut command)?, std::sync::mpsc::channel());
        running.stream_lines(0, sender)?;
        running.finish()?;
        Ok(lines_read.into_iter().map(|(_, line)| line).collect())
    }

    /// Reads all records of a topic, ordered within each partition. Each is a JSON object with
    /// `partition`, `key`, `payload`, `headers` and `ts`.
    ///
    /// # Errors
    /// When the records cannot be read.
    pub fn records(&self, topic: &str) -> Result<Vec<Value>> {
        let lines = self.kcat(
            topic,
            &["-C", "-e", "-J", "-X", "check.crcs=true", "-X", "fetch.wait.max.ms=10"],
        )?;
        lines.iter().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
