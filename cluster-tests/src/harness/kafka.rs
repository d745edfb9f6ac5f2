//! librdkafka's mock cluster as a process (`clients/kafka_cluster.py`), read back with kcat.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::tools::{Running, missing, program, scripts};

/// The user of a cluster with SASL.
pub const LOGIN: (&str, &str) = ("plant", "s3cret, with a comma");

pub struct Kafka {
    /// The bootstrap servers.
    pub servers: String,
    /// The `-X` settings by which kcat logs in.
    pub kcat_settings: Vec<String>,
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Kafka {
    /// None where a tool is missing.
    ///
    /// # Errors
    /// When it does not start.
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

    /// One of the commands of the script.
    ///
    /// # Errors
    /// When the cluster has ended.
    pub fn command(&mut self, line: &str) -> Result<()> {
        writeln!(self.child.stdin.as_ref().context("it is piped")?, "{line}")?;
        ensure!(self.answers.next().transpose()?.as_deref() == Some("ok"), "{line} has failed");
        Ok(())
    }

    /// Runs kcat on a topic, and gives its lines.
    ///
    /// # Errors
    /// When it fails.
    pub fn kcat(&self, topic: &str, options: &[&str]) -> Result<Vec<String>> {
        let mut command = Command::new("kcat");
        command.args(["-q", "-b", &self.servers, "-t", topic]);
        command.args(self.kcat_settings.iter().flat_map(|setting| ["-X", setting])).args(options);
        let (mut running, (tell, told)) =
            (Running::start(&mut command)?, std::sync::mpsc::channel());
        running.tell_lines(0, tell)?;
        running.finish()?;
        Ok(told.into_iter().map(|(_, line)| line).collect())
    }

    /// All records of a topic, in the order of each partition: `partition`, `key`, `payload`, `headers`, `ts`.
    ///
    /// # Errors
    /// When they cannot be read.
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
