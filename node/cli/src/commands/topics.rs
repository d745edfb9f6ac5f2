//! `spanmq topics top`: starts a sample, waits for its end, and prints the busiest topics.

use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Value, json};
use spanmq_api_model::{TopicCount, TopicRanking, TopicSample};
use spanmq_link_protocol::line::size;

use super::trace::on_interrupt;
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::progress::Progress;
use crate::terminal::table::{table, topic_cell};

const SAMPLES: &str = "/topic_samples";
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// The pause between reads when the sample is about to end.
const POLL_PERIOD_MIN: Duration = Duration::from_millis(50);

/// Inspects the traffic of topics.
#[derive(Debug, clap::Args)]
pub(crate) struct TopicsArgs {
    #[command(subcommand)]
    command: TopicsCommand,
    #[command(flatten)]
    remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
enum TopicsCommand {
    Top(TopArgs),
}

/// Counts messages and bytes by topic for a while, and lists the busiest topics.
///
/// It counts what is published on all nodes, or with --link what a link or site sends and receives.
/// Bytes are those of topics and payloads, without headers, compression or TLS. With more than
/// 4,096 topics on a node, a count may be shown as a range.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq topics top
  spanmq topics top --link eu-west --levels 2 --duration 1m
  spanmq topics top --topic 'fleet/#' --sort messages -o json")]
struct TopArgs {
    /// Count what crosses this link or site, in both directions
    #[arg(long, value_name = "NAME")]
    link: Option<String>,
    /// Group topics by their first N levels
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=128))]
    levels: Option<u8>,
    /// Count only the topics that match this filter
    #[arg(long, value_name = "FILTER")]
    topic: Option<String>,
    /// How long to count, at most 1h; Ctrl-C shows the counts so far
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// Order of the topics
    #[arg(long, value_name = "BY", default_value = "bytes", value_parser = ["bytes", "messages"])]
    sort: String,
    /// Number of topics to list, at most 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_valid = (1..=3_600).contains(&duration.as_secs());
    is_valid.then_some(duration).ok_or_else(|| "use between 1s and 1h".to_owned())
}

pub(crate) fn run_topics(args: &TopicsArgs) -> Result<Exit, Failure> {
    let TopicsCommand::Top(top) = &args.command;
    let client = Client::for_links(&Target::of(&args.remote)?, &args.remote)?;
    let document = take_sample(&client, top)?;
    let sample = parse(&document)?;
    let exit = match args.remote.output {
        Format::Table => print(&sample),
        format => out::document(&document, format),
    };
    if sample.state == "abandoned" {
        out::warning(None, "the sample stopped early, because a node was not asked for 15 s");
    }
    for node in sample.unreachable.iter().map(|it| printable(it)) {
        let why = "it does not answer, or has restarted";
        out::warning(None, format!("the messages of {node} are missing: {why}"));
    }
    Ok(exit)
}

fn parse(document: &Value) -> Result<TopicSample, Failure> {
    TopicSample::deserialize(document).map_err(|_| Failure::unexpected(SAMPLES))
}

/// Runs a sample until its end or Ctrl-C. Reading it keeps it running.
fn take_sample(client: &Client, args: &TopArgs) -> Result<Value, Failure> {
    let body = json!({
        "duration_s": args.duration.as_secs(),
        "levels": args.levels,
        "link": args.link,
        "topic": args.topic,
    });
    let mut sample = parse(&client.post(SAMPLES, &body)?)?;
    let (path, limit) = (format!("{SAMPLES}/{}", segment(&sample.id)), args.limit.to_string());
    let (interrupt, mut progress) = (on_interrupt(), Progress::new());
    loop {
        let left = args.duration.saturating_sub(Duration::from_millis(sample.elapsed_ms));
        let is_interrupted =
            interrupt.recv_timeout(left.clamp(POLL_PERIOD_MIN, POLL_PERIOD)).is_ok();
        let query = [("sort", Some(&*args.sort)), ("limit", Some(&*limit))];
        let document = client.get_query(&path, &query)?;
        sample = parse(&document)?;
        if is_interrupted || sample.state != "running" {
            // If this fails, the nodes discard the sample by themselves.
            let _ = client.delete(&path);
            return Ok(document);
        }
        progress.update(|| {
            let messages: u64 = sample.directions.iter().map(|it| it.messages).sum();
            let (done, all) = (sample.elapsed_ms / 1_000, sample.duration_s);
            format!("counting: {done} of {all} s, {messages} messages; Ctrl-C ends it early")
        });
    }
}

fn print(sample: &TopicSample) -> Exit {
    let mut exit = Exit::Ok;
    for (index, ranking) in sample.directions.iter().enumerate() {
        let gap = if index == 0 { "" } else { "\n" };
        exit = out::print(format!("{gap}{}\n", heading(sample, ranking)));
        if ranking.messages > 0 {
            let header = ["TOPIC", "MESSAGES", "MESSAGES/S", "BYTES", "BYTES/S", "SHARE"];
            exit = table(&header, rows(sample, ranking));
        }
        caveat(sample, ranking).into_iter().for_each(out::notice);
    }
    if sample.link.is_some() && sample.directions.iter().any(|it| it.messages > 0) {
        out::notice(
            "these are topics and payloads; a cap counts headers and TLS too, after compression",
        );
    }
    exit
}

fn heading(sample: &TopicSample, ranking: &TopicRanking) -> String {
    let link = printable(sample.link.as_deref().unwrap_or_default());
    let what = match &*ranking.direction {
        "out" => format!("Sent to {link}"),
        "in" => format!("Received from {link}"),
        _ => "Published".to_owned(),
    };
    let counts = match ranking.messages {
        0 => "no messages".to_owned(),
        1 => format!("1 message, {}", size(ranking.bytes)),
        messages => format!("{messages} messages, {}", size(ranking.bytes)),
    };
    format!("{what} in {:.1} s: {counts}", sample.elapsed_ms as f64 / 1e3)
}

/// The rows of the table, and a last one for the topics that are not listed.
fn rows(sample: &TopicSample, ranking: &TopicRanking) -> Vec<Vec<String>> {
    let seconds = sample.elapsed_ms.max(1) as f64 / 1e3;
    let range = |min: String, max: String| if min == max { min } else { format!("{min} to {max}") };
    let row = |it: &TopicCount| {
        let (part, all) = match &*sample.sort {
            "messages" => (it.messages, ranking.messages),
            _ => (it.bytes, ranking.bytes),
        };
        vec![
            topic_cell(&it.topic),
            range(it.messages.to_string(), it.messages_max.to_string()),
            format!("{:.1}", it.messages as f64 / seconds),
            range(size(it.bytes), size(it.bytes_max)),
            size((it.bytes as f64 / seconds).round() as u64),
            format!("{:.1}%", 100.0 * part as f64 / all.max(1) as f64),
        ]
    };
    let topic = match ranking.topics {
        Some(all) => format!("({} more)", all.saturating_sub(ranking.data.len())),
        None => "(all others)".to_owned(),
    };
    let (messages, bytes) = (ranking.other.messages, ranking.other.bytes);
    let other = TopicCount { topic, messages, bytes, messages_max: messages, bytes_max: bytes };
    ranking.data.iter().chain((messages > 0).then_some(&other)).map(row).collect()
}

/// Says what is uncertain, if the topics were too many to keep.
fn caveat(sample: &TopicSample, ranking: &TopicRanking) -> Option<String> {
    let rows = match ranking.exact {
        true => "The listed counts are exact",
        false => "A range holds the true count, and rates and shares use its lower end",
    };
    let largest = match &*sample.sort {
        "messages" => format!("{} messages", ranking.other.topic_messages_max),
        _ => size(ranking.other.topic_bytes_max),
    };
    ranking.topics.is_none().then(|| {
        format!(
            "there were too many topics to keep them all. {rows}; no unlisted topic had more than \
             {largest}. Narrow the sample with --levels or --topic"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_shown_as_ranges_and_topics_are_escaped() {
        let sample = json!({
            "id": "1", "state": "finished", "duration_s": 2, "elapsed_ms": 2000, "link": "eu",
            "sort": "messages", "unreachable": [],
            "directions": [{
                "direction": "out", "messages": 100, "bytes": 5000, "exact": false,
                "data": [{ "topic": "a\u{1b}", "messages": 60, "messages_max": 63, "bytes": 3000, "bytes_max": 3200 }],
                "other": { "messages": 40, "bytes": 2000, "topic_messages_max": 4, "topic_bytes_max": 250 },
            }],
        });
        let sample = parse(&sample).unwrap();
        let ranking = &sample.directions[0];
        assert_eq!(heading(&sample, ranking), "Sent to eu in 2.0 s: 100 messages, 5.0 kB");
        let expected = [
            ["a\\u{1b}", "60 to 63", "30.0", "3.0 kB to 3.2 kB", "1.5 kB", "60.0%"],
            ["(all others)", "40", "20.0", "2.0 kB", "1.0 kB", "40.0%"],
        ];
        assert_eq!(rows(&sample, ranking), expected);
        assert!(caveat(&sample, ranking).unwrap().contains("more than 4 messages"));
        assert_eq!(caveat(&sample, &TopicRanking { topics: Some(9), ..ranking.clone() }), None);
    }
}
