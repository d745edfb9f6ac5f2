//! A producer and a simulated Kafka with the topic `t`, which checks sequence numbers.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::BufMut as _;
use serde_json::{Value, json};

use crate::config::{KafkaOptions, ParseContext, Receiver, merge, parse_create};
use crate::message::{MessageRecord, Qos, Sender};
use crate::reason::ReasonWord;
use crate::sink::kafka::wire::Reader;
use crate::sink::kafka::{Dispatch, Offer, Producer, Reply, Request, Step};
use crate::sink::{Event, Verdict};

/// The bytes of a request's and a response's headers, and of their two TLS records.
const OVERHEAD_BYTES: usize = 40 + 8 + 2 * 29;

/// What happens to one batch. A fault of the connection affects the rest of its request too.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    None,
    Unreachable,
    LoseRequest,
    LoseResponse,
    Refuse(i16),
    StoreAndFail(i16),
}

pub(super) struct Cluster {
    pub(super) options: KafkaOptions,
    pub(super) producer: Producer,
    pub(super) now: Instant,
    pub(super) leaders: Vec<i32>,
    pub(super) faults: VecDeque<Fault>,
    pub(super) silent: Option<i32>,
    pub(super) lookups: Vec<Vec<String>>,
    /// The number of producer IDs given out.
    pub(super) ids: i64,
    pub(super) bytes: usize,
    logs: HashMap<i32, Vec<u16>>,
    /// The first sequence number and the count of the last batch, by partition and producer ID.
    last: HashMap<(i32, i64), (i32, i32)>,
}

pub(super) fn message(client_id: &str, topic: &str, number: u16) -> MessageRecord {
    MessageRecord {
        id: u128::from(number).to_be_bytes(),
        qos: Qos::AtLeastOnce,
        from: Sender::Client(client_id.into()),
        retain: false,
        dup: false,
        topic: topic.into(),
        payload: format!("<<{number}>>").into(),
        timestamp_ms: 1_000,
        publisher: Default::default(),
        properties: Default::default(),
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_i16(text.len() as i16);
    out.put_slice(text.as_bytes());
}

impl Cluster {
    pub(super) fn new(mut section: Value, leaders: &[i32]) -> Self {
        merge(&mut section, &json!({ "topic": "${topic}" }));
        let body = json!({ "name": "k", "protocol": "kafka", "server": "k", "send": ["t"], "kafka": section });
        let link = parse_create(&body, ParseContext { local_cluster: "us" }).unwrap();
        let Receiver::Kafka(options) = &link.sink.as_ref().unwrap().receiver else { panic!() };
        Self {
            producer: Producer::new(options.clone(), Duration::from_secs(15), 0),
            options: options.clone(),
            now: Instant::now(),
            leaders: leaders.to_vec(),
            faults: VecDeque::new(),
            silent: None,
            lookups: Vec::new(),
            ids: 0,
            bytes: 0,
            logs: HashMap::new(),
            last: HashMap::new(),
        }
    }

    /// The numbers of the messages in a partition.
    pub(super) fn log(&self, partition: i32) -> Vec<u16> {
        self.logs.get(&partition).cloned().unwrap_or_default()
    }

    pub(super) fn send(&mut self, messages: &[MessageRecord]) -> Vec<Verdict> {
        let events = Vec::from_iter(messages.iter().map(|record| Event { record, node: "n1" }));
        let mut offer = Offer::new(&self.options, &events);
        loop {
            match self.producer.step(self.now, &mut offer) {
                Step::Done => break,
                Step::Identify => {
                    self.ids += 1;
                    let response = [&[0; 6][..], &self.ids.to_be_bytes(), &[0; 2]].concat();
                    self.producer.identified(&response).unwrap();
                }
                Step::LookUp(names) => {
                    let response = self.metadata(&names);
                    self.count(&Request::metadata(&names), &response);
                    self.producer.described(self.now, &names, &response).unwrap();
                    self.lookups.push(names);
                }
                Step::Produce(all) => all.iter().for_each(|it| self.perform(&mut offer, it)),
            }
        }
        let left = Verdict::Failed(ReasonWord::Starting.into(), None);
        let verdicts = offer.verdicts(&left);
        assert!(!verdicts.contains(&left));
        verdicts
    }

    fn count(&mut self, request: &Request, response: &[u8]) {
        self.bytes += request.body().len() + response.len() + OVERHEAD_BYTES;
    }

    pub(super) fn metadata(&self, names: &[String]) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.put_i32(2);
        for broker in [1, 2] {
            out.put_i32(broker);
            put_string(&mut out, &format!("broker-{broker}.kafka.example"));
            out.put_i32(9092);
            out.put_i16(-1);
        }
        put_string(&mut out, "a cluster ID of 22 b.");
        out.put_i32(1);
        out.put_i32(names.len() as i32);
        for name in names {
            let (code, leaders) = if name == "t" { (0, &self.leaders[..]) } else { (3, &[][..]) };
            out.put_i16(code);
            put_string(&mut out, name);
            out.put_u8(0);
            out.put_i32(leaders.len() as i32);
            for (index, leader) in (0..).zip(leaders) {
                out.put_i16(0);
                [index, *leader, 1, 1, 1, 1].into_iter().for_each(|it| out.put_i32(it));
            }
        }
        out
    }

    fn perform(&mut self, offer: &mut Offer, dispatch: &Dispatch) {
        let reply = match self.silent == Some(dispatch.broker) {
            true if dispatch.was_silent => return,
            true => {
                self.now += dispatch.timeout;
                Reply::Lost(ReasonWord::KafkaUnavailable.into())
            }
            false => self.produce(&dispatch.request).unwrap(),
        };
        self.producer.answered(self.now, offer, dispatch.broker, reply);
    }

    fn produce(&mut self, request: &Request) -> Option<Reply> {
        let (mut reader, reason) = (Reader(&request.body()[8..]), ReasonWord::KafkaUnavailable);
        assert_eq!((reader.i32()?, reader.string()?), (1, "t".to_owned()));
        let batches = reader.array(|it| Some((it.i32()?, it.bytes()?)))?;
        let mut out = vec![0, 0, 0, 1, 0, 1, b't'];
        out.put_i32(batches.len() as i32);
        for (position, (partition, batch)) in batches.into_iter().enumerate() {
            let code = match self.faults.pop_front().unwrap_or(Fault::None) {
                Fault::None => self.append(partition, batch)?,
                Fault::Unreachable if position == 0 => return Some(Reply::Unsent(reason.into())),
                Fault::Unreachable | Fault::LoseRequest => return Some(Reply::Lost(reason.into())),
                Fault::LoseResponse => {
                    return self.append(partition, batch).map(|_| Reply::Lost(reason.into()));
                }
                Fault::Refuse(code) => code,
                Fault::StoreAndFail(code) => self.append(partition, batch).map(|_| code)?,
            };
            out.put_i32(partition);
            out.put_i16(code);
            out.put_bytes(0, 16);
        }
        out.put_i32(0);
        self.count(request, &out);
        Some(Reply::Response(out))
    }

    /// Like Kafka, recognises a duplicate by its sequence numbers alone.
    fn append(&mut self, partition: i32, batch: &[u8]) -> Option<i16> {
        let mut reader = Reader(&batch[43..]);
        let (id, _epoch, numbers) = (reader.i64()?, reader.i16()?, (reader.i32()?, reader.i32()?));
        let last = self.last.entry((partition, id)).or_default();
        if numbers == *last {
            return Some(0);
        }
        if numbers.0 != last.0 + last.1 {
            return Some(45);
        }
        *last = numbers;
        let text = String::from_utf8_lossy(reader.0);
        let marks = text.split(">>").filter_map(|it| it.rsplit_once("<<")?.1.parse::<u16>().ok());
        self.logs.entry(partition).or_default().extend(marks);
        Some(0)
    }
}
