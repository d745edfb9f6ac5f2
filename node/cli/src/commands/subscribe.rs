//! `spanmq sub`.

use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    Filter, Packet, PubAck, PubComp, PubRec, Publish, RetainForwardRule, Subscribe,
    SubscribeReasonCode,
};
use serde_json::{Value, json};
use spanmq_topic::Subscription;

use crate::Exit;
use crate::mqtt::{BrokerArgs, Connection, qos};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};

/// Timeout for the SUBACK.
const SUBACK_LIMIT: Duration = Duration::from_secs(30);

/// Maximum number of messages that may arrive before the SUBACK.
const EARLY_MAX: usize = 10_000;

/// Subscribes as an MQTT client and prints the received messages.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq sub -t 'fleet/#' -v
  spanmq sub -t fleet/7/state -C 1                 prints the retained message, then exits
  spanmq sub -t 'a/#' -t 'b/#' -q 1 -o json | jq .payload
  spanmq sub -t alarms -C 1 -W 30s                 exits with 5 if nothing arrives in 30 s
On a terminal, control characters in payloads are escaped; otherwise payloads are unchanged.
Exits with 1 if the broker refuses, and with 4 if it is unreachable or the connection is lost.")]
pub(crate) struct SubArgs {
    /// Topic filter; may be repeated
    #[arg(short = 't', long = "topic", value_name = "FILTER", required = true)]
    pub topics: Vec<String>,
    /// Maximum QoS
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Exit after this many messages
    #[arg(short = 'C', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Exit after this time, with code 5 if --count was not reached
    #[arg(short = 'W', long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub wait: Option<Duration>,
    /// Print the topic before each payload
    #[arg(short, long)]
    pub verbose: bool,
    /// Do not receive stored retained messages
    #[arg(short = 'R', long)]
    pub no_retained: bool,
    /// Output format; json prints one object per line
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    #[command(flatten)]
    pub broker: BrokerArgs,
}

pub(crate) fn run_sub(args: &SubArgs) -> Result<Exit, Failure> {
    for filter in &args.topics {
        Subscription::parse(filter)
            .map_err(|error| Failure::new(Exit::Usage, format!("{filter:?}: {error}")))?;
    }
    out::exit_when_stdout_closes();
    let mut connection = Connection::open(&args.broker)?;
    let early = subscribe(args, &mut connection)?;
    let until = args.wait.map(|wait| Instant::now() + wait);
    let mut early = early.into_iter();
    let mut count = 0;
    while args.count.is_none_or(|wanted| count < wanted) {
        let packet = match early.next() {
            Some(early) => Some(Packet::Publish(early)),
            None => connection.receive(until)?,
        };
        match packet {
            Some(Packet::Publish(publish)) => {
                if !show(args, &publish)? {
                    return Ok(Exit::Ok);
                }
                count += 1;
                acknowledge(&mut connection, &publish)?;
            }
            Some(Packet::PubRel(release)) => {
                connection.send(&Packet::PubComp(PubComp::new(release.pkid, None)))?;
            }
            Some(_) => {}
            None => break,
        }
    }
    connection.close()?;
    match args.count {
        Some(wanted) if count < wanted => {
            let what = format!("{count} of {wanted} messages arrived in time");
            Err(Failure::new(Exit::ConditionNotMet, what))
        }
        _ => Ok(Exit::Ok),
    }
}

/// Subscribes, and returns the messages that arrived before the SUBACK.
fn subscribe(args: &SubArgs, connection: &mut Connection) -> Result<Vec<Publish>, Failure> {
    let rule = match args.no_retained {
        true => RetainForwardRule::Never,
        false => RetainForwardRule::OnEverySubscribe,
    };
    let filters = args.topics.iter().map(|filter| {
        let mut filter = Filter::new(filter, qos(args.qos));
        filter.preserve_retain = true;
        filter.retain_forward_rule = rule.clone();
        filter
    });
    let mut subscribe = Subscribe::new_many(filters, None);
    subscribe.pkid = connection.new_id();
    connection.send(&Packet::Subscribe(subscribe))?;
    let until = Instant::now() + SUBACK_LIMIT;
    let mut early = Vec::new();
    loop {
        match connection.receive(Some(until))? {
            Some(Packet::SubAck(ack)) => {
                let mut answers = args.topics.iter().zip(&ack.return_codes);
                let refused =
                    |code: &SubscribeReasonCode| !matches!(code, SubscribeReasonCode::Success(_));
                return match answers.find(|(_, code)| refused(code)) {
                    Some((filter, code)) => {
                        let code = format!("{code:?}");
                        let advice = connection.advice(&code, "subscribe", filter);
                        let what = format!(
                            "{filter:?}: the broker refused the subscription: {code}{advice}"
                        );
                        Err(Failure::new(Exit::Failed, what))
                    }
                    None => Ok(early),
                };
            }
            Some(Packet::Publish(_)) if early.len() >= EARLY_MAX => {
                return Err(Failure::new(Exit::Failed, "the broker sends messages, but no SUBACK"));
            }
            Some(Packet::Publish(publish)) => early.push(publish),
            Some(_) => {}
            None => {
                return Err(Failure::new(Exit::Failed, "timed out waiting for SUBACK"));
            }
        }
    }
}

fn acknowledge(connection: &mut Connection, publish: &Publish) -> Result<(), Failure> {
    match publish.qos {
        QoS::AtMostOnce => Ok(()),
        QoS::AtLeastOnce => connection.send(&Packet::PubAck(PubAck::new(publish.pkid, None))),
        QoS::ExactlyOnce => connection.send(&Packet::PubRec(PubRec::new(publish.pkid, None))),
    }
}

/// Prints a message. Returns false if standard output has been closed.
fn show(args: &SubArgs, publish: &Publish) -> Result<bool, Failure> {
    let mut stdout = io::stdout().lock();
    let mut bytes = Vec::new();
    match args.output {
        Format::Table => {
            let topic = String::from_utf8_lossy(&publish.topic);
            if args.verbose {
                bytes.extend_from_slice(printable(&topic).as_bytes());
                bytes.push(b' ');
            }
            match stdout.is_terminal() {
                true => {
                    let text = String::from_utf8_lossy(&publish.payload);
                    bytes.extend_from_slice(printable(&text).as_bytes());
                }
                false => bytes.extend_from_slice(&publish.payload),
            }
            bytes.push(b'\n');
        }
        format => bytes = out::record(&document(publish), format).into_bytes(),
    }
    match stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(Exit::Failed, format!("standard output: {error}"))),
    }
}

fn document(publish: &Publish) -> Value {
    let mut document = json!({
        "received_at": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "topic": String::from_utf8_lossy(&publish.topic),
        "qos": publish.qos as u8,
        "retain": publish.retain,
    });
    match std::str::from_utf8(&publish.payload) {
        Ok(text) => document["payload"] = json!(text),
        Err(_) => document["payload_base64"] = json!(STANDARD.encode(&publish.payload)),
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_payload_is_printed_as_base64() {
        let message =
            |payload: &'static [u8]| document(&Publish::new("t", QoS::AtLeastOnce, payload, None));
        assert_eq!(message(b"\xff\x00")["payload_base64"], "/wA=");
        let text = message("ü".as_bytes());
        assert_eq!((&text["payload"], &text["qos"]), (&json!("ü"), &json!(1)));
    }
}
