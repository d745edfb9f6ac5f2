//! `spanmq-cost STEP ROUNDS` repeats one step of the hot path `ROUNDS` times. `cargo xtask cost`
//! runs it under callgrind, because instruction counts, unlike timings, do not depend on machine
//! load.
#![allow(clippy::print_stdout)]

mod codec;

use std::collections::VecDeque;
use std::hint::black_box;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_link_protocol::forward::{
    Command, Event, ForwardSettings, Forwarder, RemoteKind, Verdict,
};
use spanmq_link_protocol::message::{
    MessageProperties, MessageRecord, Publisher as LinkPublisher, Qos, Sender,
};
use spanmq_link_protocol::send::{Candidate, Engine, Hashes, Protocol};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_session::codec::{
    BurstRest, BurstWriter, MessageReader, MessageWriter, decode_message, encode_message,
};
use spanmq_session::{
    ConnectTerms, InboundDecision, Limits, MatchedOptions, Message, MessageId, Origin, Outgoing,
    Properties, ProtocolVersion, Publisher, QoS, Session, SessionExpiry, SessionMeta,
    SharedBalancer, SharedStrategy, SubscriptionOptions,
};
use spanmq_state::command::{RetainedCommand, RouteChange, RouteCommand};
use spanmq_state::view::ViewWriter;
use spanmq_state::{Batch, Changes, Command as StateCommand, Opaque, State};
use spanmq_topic::{FilterTable, LastMatch, Subscription, TopicFilter};

use codec::{PublishOut, Version, parse};

/// A fixed time, because the node's clock cannot be read under Valgrind.
const NOW: Instant = Instant::BOOT;

/// The name of a step, and a function that runs it for a given number of rounds.
type Step = (&'static str, fn(usize));

const STEPS: &[Step] = &[
    ("topic-match", topic_match),
    ("publish-parse", publish_parse),
    ("burst-encode", burst_encode),
    ("publish-encode", publish_encode),
    ("session-receive", session_receive),
    ("session-deliver", session_deliver),
    ("session-subscribe", session_subscribe),
    ("group-balance", group_balance),
    ("message-record", message_record),
    ("peer-forward", peer_forward::<20>),
    ("peer-forward-singles", peer_forward::<1>),
    ("route-apply", route_apply),
    ("retained-apply", retained_apply),
    ("link-encode", link_encode),
    ("link-decode", link_decode),
    ("link-compact", link_compact),
    ("link-forward", link_forward),
];

fn main() {
    let mut args = std::env::args().skip(1);
    let step = args.next().unwrap_or_default();
    let rounds = args.next().and_then(|rounds| rounds.parse().ok()).unwrap_or(1);
    match STEPS.iter().find(|(name, _)| *name == step) {
        Some((_, run)) => run(rounds),
        None => STEPS.iter().for_each(|(name, _)| println!("{name}")),
    }
}

/// Matches one topic against 10,000 filters, a third of them with wildcards. Three filters match.
/// Each topic differs from the last one in its second level, so no match is reused.
fn topic_match(rounds: usize) {
    let mut table = FilterTable::new();
    for i in 0..10_000 {
        let filter = match i % 3 {
            0 => format!("site/{}/line/{}/+", i % 100, i / 100),
            _ => format!("site/{}/line/{}/speed", i % 100, i),
        };
        let filter: TopicFilter = filter.parse().expect("a filter");
        table.insert(filter, i);
    }
    for filter in ["site/#", "site/+/line/+/speed"] {
        table.insert(filter.parse().expect("a filter"), 0);
    }
    let topics: Vec<String> = (0..64).map(|i| format!("site/{i}/line/{}/speed", i * 3)).collect();
    let mut last = LastMatch::default();
    for round in 0..rounds {
        let mut found = 0;
        let topic = &topics[round % topics.len()];
        table.for_each_match_after(black_box(topic), &mut last, |_| found += 1);
        black_box(found);
    }
}

/// Parses a QoS 1 PUBLISH from a client.
fn publish_parse(rounds: usize) {
    let mut bytes = Vec::new();
    publish().write_head(Version::V5, &mut bytes);
    bytes.extend_from_slice(publish().payload);
    for _ in 0..rounds {
        // Skip the fixed header: the first byte and a one-byte remaining length.
        black_box(parse(Version::V5, bytes[0], black_box(&bytes[2..])).is_ok());
    }
}

/// Packs 100 messages with changing topics into a burst.
fn burst_encode(rounds: usize) {
    let first = message();
    let topic = |number| format!("{}/{number}", first.topic).parse().expect("it is valid");
    let later: Vec<_> = (0..100).map(|it| Message { topic: topic(it), ..first.clone() }).collect();
    for _ in 0..rounds {
        let mut rest = BurstWriter::default();
        assert!(later.iter().all(|message| rest.push(&first, black_box(message))));
        black_box(rest);
    }
}

/// Encodes the same PUBLISH for 100 subscribers.
fn publish_encode(rounds: usize) {
    let publish = publish();
    let mut out = Vec::new();
    for _ in 0..rounds {
        out.clear();
        for _ in 0..100 {
            black_box(&publish).write_head(Version::V5, &mut out);
            out.extend_from_slice(publish.payload);
        }
        black_box(&out);
    }
}

fn publish() -> PublishOut<'static> {
    PublishOut {
        dup: false,
        retain: false,
        qos: 1,
        topic: "site/7/line/3/speed",
        packet_id: NonZeroU16::new(7),
        properties: &[],
        payload: &[b'x'; 64],
    }
}

fn message() -> Message {
    Message {
        id: MessageId([7; 16]),
        topic: "site/7/line/3/speed".parse().expect("a topic"),
        payload: Bytes::from_static(&[b'x'; 64]),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Properties::default().into(),
        from: "sensor-17".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: 1_700_000_000_000,
        received: NOW,
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    }
}

/// A persistent session whose client is connected.
fn session(version: ProtocolVersion) -> Session {
    let expiry = SessionExpiry::After(3_600);
    let meta = SessionMeta { epoch: 1, owner: None, expiry, offline_since_ms: None };
    let mut session = Session::new("client".into(), meta, Arc::new(Limits::default()));
    session.connect(&ConnectTerms::plain(version, expiry), &mut Vec::new());
    session
}

/// Receives a QoS 1 PUBLISH from a 3.1.1 client with 1,000 in flight, and acknowledges the oldest.
fn session_receive(rounds: usize) {
    let mut session = session(ProtocolVersion::V311);
    let (mut ops, mut flows) = (Vec::new(), VecDeque::new());
    for packet_id in (1..=u16::MAX).cycle().take(1_000 + rounds) {
        let decision = session.on_publish(black_box(packet_id), QoS::AtLeastOnce, &mut ops);
        let InboundDecision::Route(flow) = decision else { unreachable!("{decision:?}") };
        flows.push_back(flow);
        if flows.len() == 1_000 {
            black_box(flows.pop_front().map(|oldest| session.publish_held(oldest, &mut ops)));
        }
    }
}

/// Queues a QoS 1 message in a persistent session, sends it, and handles its PUBACK.
fn session_deliver(rounds: usize) {
    let (mut session, mut ops, mut out) = (session(ProtocolVersion::V5), Vec::new(), Vec::new());
    let (message, now) = (Arc::new(message()), NOW);
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..MatchedOptions::default() };
    for _ in 0..rounds {
        session.deliver(now, &message, black_box(&options), &mut ops);
        session.pump(now, usize::MAX, &mut out, &mut ops);
        for packet in out.drain(..) {
            if let Outgoing::Publish(publish) = packet
                && let Some(id) = publish.packet_id
            {
                session.on_puback(id, &mut ops);
            }
        }
        black_box(&mut ops).clear();
    }
}

/// Parses 100 filters, subscribes to them, and unsubscribes again.
fn session_subscribe(rounds: usize) {
    let (mut session, mut ops) = (session(ProtocolVersion::V5), Vec::new());
    let texts: Vec<String> = (0..100).map(|i| format!("site/7/line/{i}/speed")).collect();
    for _ in 0..rounds {
        let parse = |text: &String| Subscription::parse(black_box(text)).expect("a filter");
        let filters: Vec<_> = texts.iter().map(parse).collect();
        for filter in &filters {
            let options = SubscriptionOptions::default();
            black_box(session.subscribe(filter.clone(), options, &mut ops).is_ok());
        }
        for filter in &filters {
            black_box(session.unsubscribe(filter, &mut ops));
        }
        ops.clear();
    }
}

/// Picks the node and worker for a message to a shared subscription group (three nodes, four
/// workers).
fn group_balance(rounds: usize) {
    let (mut balancer, message) = (SharedBalancer::new(SharedStrategy::RoundRobin, 0), message());
    let (nodes, workers) = ([(1, 8), (2, 8), (3, 8)], [(0, 2), (1, 2), (2, 2), (3, 2)]);
    for _ in 0..rounds {
        black_box(balancer.node(black_box(&nodes), &message));
        black_box(balancer.worker(black_box(&workers), &message));
    }
}

/// Encodes and decodes a single message, as the journal does.
fn message_record(rounds: usize) {
    let (message, mut bytes) = (message(), Vec::new());
    for _ in 0..rounds {
        bytes.clear();
        encode_message(black_box(&message), NOW, &mut bytes).expect("it is short");
        black_box(decode_message(&bytes, NOW, Duration::ZERO).is_ok());
    }
}

/// Forwards 100 messages to another node and acknowledges them. Each publisher sends `BURST` of
/// them.
fn peer_forward<const BURST: usize>(rounds: usize) {
    use spanmq_forward::{
        Command, Event, Frame, Item, Limits, Outcome, Receiver, Sender, push_answer,
    };
    let now = std::time::Instant::now();
    let publisher = |id: usize| Message { from: id.to_string().into(), ..message() };
    let publishers: Vec<_> = (0..100 / BURST).map(publisher).collect();
    let (mut sender, mut receiver) = (Sender::new(Limits::default(), 1), Receiver::default());
    let mut pass = spanmq_forward::Pass::default();
    sender.handle(now, Event::Up);
    for _ in 0..rounds {
        let mut records = Vec::with_capacity(100 * 256);
        let mut writer = MessageWriter::new(NOW, &mut records);
        let write = |first| {
            let place = writer.write(black_box(first)).expect("it is short");
            let mut rest = BurstWriter::default();
            assert!((1..BURST).all(|_| rest.push(first, black_box(first))));
            (place, (rest.count(), writer.write_rest(&rest)))
        };
        let places: Vec<_> = publishers.iter().map(write).collect();
        let records = Bytes::from(records);
        for (place, (count, rest)) in places {
            let rest =
                (count > 0).then(|| Box::new(BurstRest { count, bytes: records.slice(rest) }));
            let item = Item { plain: true, message: records.slice(place), rest, ..Item::default() };
            let token = Some(0_u64);
            sender.handle(now, Event::Append { item, token, elsewhere: false, from_link: false });
        }
        let Some(Command::Send(items)) = sender.flush(now).pop() else { unreachable!("it is up") };
        let frame = Frame::Items { stream: 1, items }.encode().into();
        let Ok(Frame::Items { stream, items }) = Frame::decode(&frame) else { unreachable!() };
        let (mut reader, mut answers) = (MessageReader::new(NOW), Vec::new());
        for item in receiver.items(&mut pass, stream, items).deliver {
            let first = black_box(reader.read(&item.message)).expect("it was written");
            item.rest.iter().flat_map(|it| it.messages(&first)).for_each(|it| drop(black_box(it)));
            push_answer(&mut answers, (item.sequences(), Outcome::Held));
        }
        answers.iter().for_each(|answer| _ = receiver.done(stream, answer.clone()));
        black_box(sender.handle(now, Event::Answers(answers)));
    }
}

/// Adds and removes one route among 1,000 others, and updates the routing view that publishers
/// read.
fn route_apply(rounds: usize) {
    let (mut state, mut view) = (State::default(), ViewWriter::new());
    let mut index = 0;
    let mut apply = |command| {
        index += 1;
        let mut changes = Changes::default();
        let replies =
            state.apply(index, &Batch::new(vec![StateCommand::Route(command)]), &mut changes);
        view.absorb(changes.view, index);
        black_box(replies);
    };
    let others = (0..1_000).map(|i| RouteChange::Add(format!("site/{i}/+").into()));
    let routes = others.collect();
    apply(RouteCommand::ReplaceNode { node: 1, incarnation: 1, part: 0, last: true, routes });
    let filter: Arc<str> = "site/7/line/+".into();
    for _ in 0..rounds {
        let changes = vec![RouteChange::Add(filter.clone())];
        apply(RouteCommand::RouteBatch { node: 1, incarnation: 1, changes });
        let changes = vec![RouteChange::Remove(filter.clone())];
        apply(RouteCommand::RouteBatch { node: 1, incarnation: 1, changes });
    }
}

/// Stores and deletes 20 retained messages among 10,000 others.
fn retained_apply(rounds: usize) {
    let topic = |i: usize| Arc::<str>::from(format!("site/{}/device/{i}/state", i % 100));
    let message = Opaque::new(vec![b'x'; 128]);
    let set =
        |i| RetainedCommand::Set { topic: topic(i), message: message.clone(), expiry_at_ms: None };
    let clear = |i| RetainedCommand::Clear { topic: topic(i) };
    let others = Batch::new((20..10_020).map(set).map(StateCommand::Retained).collect());
    let commands = (0..20).map(set).chain((0..20).map(clear));
    let batch = Batch::new(commands.map(StateCommand::Retained).collect());
    let mut state = State::default();
    for (index, batch) in (1..).zip([&others].into_iter().chain(vec![&batch; rounds])) {
        black_box(state.apply(index, batch, &mut Changes::default()));
    }
}

fn record() -> MessageRecord {
    MessageRecord {
        id: [7; 16],
        qos: Qos::AtLeastOnce,
        from: Sender::Client("sensor-17".into()),
        retain: false,
        dup: false,
        topic: "site/7/line/3/speed".into(),
        payload: Bytes::from_static(
            br#"{"t":21.5,"h":40.1,"ts":1797000000000,"unit":"C","ok":true}"#,
        ),
        timestamp_ms: 1_700_000_000_000,
        publisher: LinkPublisher::default(),
        properties: MessageProperties::default(),
    }
}

/// Encodes a message in the link wire format (W-50, W-54).
fn link_encode(rounds: usize) {
    let record = record();
    for _ in 0..rounds {
        black_box(black_box(&record).encode_compressed(true));
    }
}

/// Decodes the output of [`link_encode`].
fn link_decode(rounds: usize) {
    let payload = record().encode_compressed(true);
    for _ in 0..rounds {
        let received = MessageRecord::decode(black_box(payload.clone()), DecodeLimits::default());
        black_box(received.is_ok());
    }
}

/// Encodes and decodes a message in the compact format that SpanMQ clusters use between themselves.
fn link_compact(rounds: usize) {
    let record = record();
    for _ in 0..rounds {
        let payload = black_box(&record).encode_compact(true);
        let received = MessageRecord::decode(black_box(payload), DecodeLimits::default());
        black_box(received.is_ok());
    }
}

/// Passes 100 messages through the send engine and a link forwarder's state machine, and acknowledges
/// them in one batch.
fn link_forward(rounds: usize) {
    let settings =
        ForwardSettings { max_inflight: Some(100), retry_interval: Duration::from_secs(15) };
    let now = std::time::Instant::now();
    let mut forwarder = Forwarder::new(settings, Box::new(|| 0), now);
    let mut engine = Engine::new(Protocol::Mqtt, 1, Box::new(|| 0));
    forwarder.handle(now, Event::Tick);
    let (kind, round_trip) = (RemoteKind::Spanmq, std::time::Duration::ZERO);
    forwarder.handle(now, Event::Connected { receive_maximum: None, kind, round_trip });
    forwarder.handle(now, Event::Checked(Verdict::Works));
    for round in 0..rounds as u64 {
        let mut turn = engine.begin(now, 0, 100);
        let acks = (round * 100..).take(100).map(|seq| {
            black_box(engine.admit(
                &mut turn,
                Candidate { seq, lane: 0, is_qos0: false },
                Hashes::default,
            ));
            forwarder.sent(now, seq, 100);
            (seq, 0.into())
        });
        let acks = acks.collect();
        for command in forwarder.handle(now, Event::Acks(acks)) {
            let Command::Settle(answers) = command else { continue };
            black_box(engine.answered(now, 0, answers, |_| Hashes::default()));
        }
    }
}
