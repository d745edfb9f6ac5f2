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

/// Maximum number of unacknowledged publishes.
const IN_FLIGHT_MAX: usize = 64;
/// Largest payload of a line or file; the broker's own limit is usually lower.
const PAYLOAD_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Maximum number of input lines to read ahead of sending.
const LINES_MAX: usize = 16;
/// While standard input is idle, acknowledgements and pings are handled at this interval.
const IDLE_PERIOD: Duration = Duration::from_millis(300);
/// Read timeout when polling for packets that have already arrived.
const POLL_TIMEOUT: Duration = Duration::from_millis(1);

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
Exits with 1 if the broker refuses a message, and with 4 if it is unreachable."
)]
pub(crate) struct PubArgs {
    /// Topic
    #[arg(short, long, value_name = "TOPIC")]
    pub topic: String,
    /// Message payload
    #[arg(short, long, value_name = "TEXT", group = "payload", allow_hyphen_values = true)]
    pub message: Option<String>,
    /// Publish the contents of a file; `-` reads all of standard input
    #[arg(short, long, value_name = "FILE", group = "payload")]
    pub file: Option<PathBuf>,
    /// Publish each line of standard input as a message
    #[arg(short, long, group = "payload")]
    pub lines: bool,
    /// Publish an empty message; with -r, this deletes the retained message
    #[arg(short, long, group = "payload")]
    pub null: bool,
    /// QoS
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Retain the message
    #[arg(short, long)]
    pub retain: bool,
    /// Format of a summary of the sent messages; table prints no summary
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

/// The payload of the single message to publish, or `None` with `--lines`.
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
    /// Maps the packet ID of each unacknowledged message to its sequence number.
    open: HashMap<u16, u64>,
    sent: u64,
    refused: u64,
}

impl Publisher<'_> {
    /// Publishes each line of standard input, and keeps the connection alive while the input is
    /// idle.
    fn publish_lines(&mut self) -> Result<(), Failure> {
        let lines = read_lines();
        loop {
            match lines.recv_timeout(IDLE_PERIOD) {
                Ok(line) => {
                    let line = line.map_err(|error| {
                        Failure::new(Exit::Failed, format!("standard input: {error}"))
                    })?;
                    self.publish(line)?;
                }
                Err(RecvTimeoutError::Timeout) => {
                    while self.settle(Some(Instant::now() + POLL_TIMEOUT))? {}
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    fn publish(&mut self, payload: Bytes) -> Result<(), Failure> {
        let window = IN_FLIGHT_MAX.min(usize::from(self.connection.receive_max));
        while self.open.len() >= window {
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

    /// Waits until the broker acknowledges or rejects one more message. Returns false on timeout.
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
                out::error(None, format!("the broker refused message {number}: {reason}{advice}"));
            }
            return Ok(true);
        }
    }
}

/// Reads the lines of standard input in a separate thread, which ends with the input or the
/// command.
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
