//! `spanmq pub`.

use std::collections::HashMap;
use std::io::{BufRead as _, Read as _};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rumqttc::v5::mqttbytes::v5::{
    Packet, PubAckReason, PubCompReason, PubRecReason, PubRel, Publish,
};
use serde_json::json;
use spanmq_topic::TopicName;

use crate::Exit;
use crate::mqtt::{BrokerArgs, Connection, qos};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};

/// Publishes that wait for their acknowledgement at a time.
const OPEN_MAX: usize = 64;
/// Largest payload of a line or file; the broker's own limit is usually lower.
const PAYLOAD_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Lines that are read ahead of what is sent.
const LINES_MAX: usize = 16;
/// While no line comes, answers and pings are seen to so often.
const QUIET: Duration = Duration::from_millis(300);
/// How long it takes to see what has come.
const LOOK: Duration = Duration::from_millis(1);

/// Publishes messages as an MQTT client.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("payload").required(true),
    after_help = "\
Examples:
  spanmq pub -t fleet/7/position -m '52.5 13.4'
  spanmq pub -t fleet/7/state -q 1 -r -f state.json
  tail -f log | spanmq pub -t logs/host-1 -l -q 1
  spanmq pub -t a --host mqtt.example --cafile ca.pem -u ann --password-file ann.password -n
Exits with 1 when the broker refuses a message, with 4 when it cannot be reached."
)]
pub(crate) struct PubArgs {
    /// Topic
    #[arg(short, long, value_name = "TOPIC")]
    pub topic: String,
    /// The message
    #[arg(short, long, value_name = "TEXT", group = "payload", allow_hyphen_values = true)]
    pub message: Option<String>,
    /// The message is what a file holds; `-` reads all of standard input
    #[arg(short, long, value_name = "FILE", group = "payload")]
    pub file: Option<PathBuf>,
    /// Each line of standard input is a message
    #[arg(short, long, group = "payload")]
    pub lines: bool,
    /// An empty message; with -r it deletes the retained one
    #[arg(short, long, group = "payload")]
    pub null: bool,
    /// QoS
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Retain the message
    #[arg(short, long)]
    pub retain: bool,
    /// How to tell what was sent; nothing is told by default
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    #[command(flatten)]
    pub broker: BrokerArgs,
}

pub(crate) fn run_pub(args: &PubArgs) -> Result<Exit, Failure> {
    let topic = TopicName::new(args.topic.as_str())
        .map_err(|error| Failure::new(Exit::Usage, format!("{:?}: {error}", args.topic)))?;
    let single = single(args)?;
    let mut publisher = Publisher {
        connection: Connection::open(&args.broker)?,
        args,
        topic: topic.as_str().to_owned(),
        open: HashMap::new(),
        sent: 0,
        refused: 0,
    };
    match single {
        Some(payload) => publisher.publish(payload)?,
        None => publisher.publish_lines()?,
    }
    while !publisher.open.is_empty() {
        publisher.settle(None)?;
    }
    let (sent, refused) = (publisher.sent, publisher.refused);
    publisher.connection.close()?;
    if args.output != Format::Table {
        out::document(&json!({ "sent": sent, "refused": refused }), args.output);
    }
    Ok(if refused == 0 { Exit::Ok } else { Exit::Failed })
}

/// The one message; none when lines are read.
fn single(args: &PubArgs) -> Result<Option<Bytes>, Failure> {
    if args.null {
        return Ok(Some(Bytes::new()));
    }
    if let Some(text) = &args.message {
        return Ok(Some(Bytes::copy_from_slice(text.as_bytes())));
    }
    let Some(path) = &args.file else { return Ok(None) };
    let mut bytes = Vec::new();
    let got = match path.as_os_str() == "-" {
        true => std::io::stdin().lock().take(PAYLOAD_BYTES_MAX).read_to_end(&mut bytes),
        false => std::fs::File::open(path)
            .and_then(|file| file.take(PAYLOAD_BYTES_MAX).read_to_end(&mut bytes)),
    };
    got.map_err(|error| Failure::new(Exit::Failed, format!("{}: {error}", path.display())))?;
    Ok(Some(bytes.into()))
}

struct Publisher<'a> {
    connection: Connection,
    args: &'a PubArgs,
    topic: String,
    /// By packet id: the number of the message that is not settled yet.
    open: HashMap<u16, u64>,
    sent: u64,
    refused: u64,
}

impl Publisher<'_> {
    /// Publishes what standard input holds, however long it is quiet in between.
    fn publish_lines(&mut self) -> Result<(), Failure> {
        let lines = read_lines();
        loop {
            match lines.recv_timeout(QUIET) {
                Ok(line) => {
                    let line = line.map_err(|error| {
                        Failure::new(Exit::Failed, format!("standard input: {error}"))
                    })?;
                    self.publish(line)?;
                }
                Err(RecvTimeoutError::Timeout) => {
                    while self.settle(Some(Instant::now() + LOOK))? {}
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    fn publish(&mut self, payload: Bytes) -> Result<(), Failure> {
        let room = OPEN_MAX.min(usize::from(self.connection.receive_max));
        while self.open.len() >= room {
            self.settle(None)?;
        }
        let mut publish = Publish::new(self.topic.as_str(), qos(self.args.qos), payload, None);
        publish.retain = self.args.retain;
        self.sent += 1;
        if self.args.qos > 0 {
            publish.pkid = self.connection.new_id();
            self.open.insert(publish.pkid, self.sent);
        }
        self.connection.send(&Packet::Publish(publish))
    }

    /// Waits until the broker has taken or refused one more; false when the time is over.
    fn settle(&mut self, until: Option<Instant>) -> Result<bool, Failure> {
        loop {
            let Some(packet) = self.connection.receive(until)? else { return Ok(false) };
            let (id, refusal) = match packet {
                Packet::PubAck(ack) => (
                    ack.pkid,
                    match ack.reason {
                        PubAckReason::Success | PubAckReason::NoMatchingSubscribers => None,
                        reason => Some(format!("{reason:?}")),
                    },
                ),
                Packet::PubRec(ack) => match ack.reason {
                    PubRecReason::Success | PubRecReason::NoMatchingSubscribers => {
                        self.connection.send(&Packet::PubRel(PubRel::new(ack.pkid, None)))?;
                        continue;
                    }
                    reason => (ack.pkid, Some(format!("{reason:?}"))),
                },
                Packet::PubComp(ack) => (
                    ack.pkid,
                    match ack.reason {
                        PubCompReason::Success => None,
                        reason => Some(format!("{reason:?}")),
                    },
                ),
                _ => continue,
            };
            let Some(number) = self.open.remove(&id) else { continue };
            if let Some(reason) = refusal {
                self.refused += 1;
                let advice = self.connection.advice(&reason, "publish", &self.topic);
                out::error(None, format!("message {number}: the broker refuses: {reason}{advice}"));
            }
            return Ok(true);
        }
    }
}

/// The lines of standard input, read by a thread of their own, which ends with them or the command.
fn read_lines() -> Receiver<std::io::Result<Bytes>> {
    let (sender, lines) = sync_channel(LINES_MAX);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let mut limited = (&mut input).take(PAYLOAD_BYTES_MAX);
            let line = match limited.read_until(b'\n', &mut line) {
                Ok(0) => return,
                Ok(_) => {
                    let text = line.strip_suffix(b"\n").unwrap_or(&line);
                    let text = text.strip_suffix(b"\r").unwrap_or(text);
                    Ok(Bytes::copy_from_slice(text))
                }
                Err(error) => Err(error),
            };
            let failed = line.is_err();
            if sender.send(line).is_err() || failed {
                return;
            }
        }
    });
    lines
}
