//! The six requests that a producer needs, and their responses.
//!
//! Each has one fixed version, which Kafka has served since 1.0 and still serves in 4.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _};

use super::codes;
use crate::config::ServerAddress;
use crate::reason::{Reason, ReasonWord};

/// Maximum size of a response. Text and TLS alerts begin with a larger number.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The key, version and name of a request type.
type Api = (i16, i16, &'static str);

const PRODUCE: Api = (0, 3, "Produce");
const METADATA: Api = (3, 4, "Metadata");
const SASL_HANDSHAKE: Api = (17, 1, "SaslHandshake");
const API_VERSIONS: Api = (18, 0, "ApiVersions");
const INIT_PRODUCER_ID: Api = (22, 0, "InitProducerId");
const SASL_AUTHENTICATE: Api = (36, 0, "SaslAuthenticate");

/// The ID and epoch under which Kafka tracks the sequence numbers of a producer.
pub(super) type ProducerId = (i64, i16);

/// A request without its header.
pub struct Request {
    api: Api,
    body: Vec<u8>,
}

impl Request {
    /// Asks for the request versions that a broker serves.
    pub fn versions() -> Self {
        Self { api: API_VERSIONS, body: Vec::new() }
    }

    /// Asks for a producer ID, without a transaction.
    pub fn producer_id() -> Self {
        let mut body = Vec::new();
        body.put_i16(-1);
        body.put_i32(i32::MAX);
        Self { api: INIT_PRODUCER_ID, body }
    }

    /// Asks for the brokers and for the leaders of `topics`, which Kafka may create.
    pub fn metadata(topics: &[String]) -> Self {
        let mut body = Vec::new();
        body.put_i32(topics.len() as i32);
        topics.iter().for_each(|topic| put_string(&mut body, topic));
        body.put_u8(1);
        Self { api: METADATA, body }
    }

    /// Writes batches, each given with its topic and partition. Those of one topic are adjacent.
    pub(super) fn produce(acks: i16, timeout: Duration, batches: &[(&str, usize, &[u8])]) -> Self {
        let topics = || batches.chunk_by(|a, b| a.0 == b.0);
        let bytes = batches.iter().map(|(topic, _, batch)| topic.len() + batch.len() + 14);
        let mut body = Vec::with_capacity(bytes.sum::<usize>() + 12);
        // No transactional ID.
        body.put_i16(-1);
        body.put_i16(acks);
        body.put_i32(i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX));
        body.put_i32(topics().count() as i32);
        for partitions in topics() {
            put_string(&mut body, partitions[0].0);
            body.put_i32(partitions.len() as i32);
            for (_, partition, batch) in partitions {
                body.put_i32(*partition as i32);
                put_bytes(&mut body, batch);
            }
        }
        Self { api: PRODUCE, body }
    }

    pub(super) fn sasl_handshake(mechanism: &str) -> Self {
        let mut body = Vec::new();
        put_string(&mut body, mechanism);
        Self { api: SASL_HANDSHAKE, body }
    }

    pub(super) fn sasl_authenticate(message: &str) -> Self {
        let mut body = Vec::new();
        put_bytes(&mut body, message.as_bytes());
        Self { api: SASL_AUTHENTICATE, body }
    }

    /// The size field and the header, which precede [`Self::body`] on the connection.
    pub fn head(&self, correlation_id: i32, client_id: &str) -> Vec<u8> {
        let mut header = Vec::new();
        header.put_i16(self.api.0);
        header.put_i16(self.api.1);
        header.put_i32(correlation_id);
        put_string(&mut header, client_id);
        [&((header.len() + self.body.len()) as i32).to_be_bytes()[..], &header].concat()
    }

    pub fn body(&self) -> &[u8] {
        &self.body
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
    out.put_i16(text.len() as i16);
    out.put_slice(text.as_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_i32(bytes.len() as i32);
    out.put_slice(bytes);
}

/// Returns the body of the response in `input`, or `None` while it is incomplete.
///
/// # Errors
/// `input` is not the response to the request with this ID.
pub fn response_in(input: &[u8], correlation_id: i32) -> Result<Option<&[u8]>, Reason> {
    let Some((size, rest)) = input.split_first_chunk() else { return Ok(None) };
    let size = u32::from_be_bytes(*size) as usize;
    if size > RESPONSE_BYTES_MAX {
        let detail = "the response is not Kafka's; perhaps the port expects TLS";
        return Err(Reason::with_detail(ReasonWord::KafkaUnavailable, detail));
    }
    if rest.len() < size {
        return Ok(None);
    }
    let body = rest.strip_prefix(&correlation_id.to_be_bytes()).filter(|_| rest.len() == size);
    body.map(Some).ok_or_else(|| malformed("response"))
}

fn malformed(what: &str) -> Reason {
    Reason::with_detail(ReasonWord::KafkaUnavailable, &format!("malformed {what}"))
}

pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn i16(&mut self) -> Option<i16> {
        self.0.try_get_i16().ok()
    }

    pub(super) fn i32(&mut self) -> Option<i32> {
        self.0.try_get_i32().ok()
    }

    pub(super) fn i64(&mut self) -> Option<i64> {
        self.0.try_get_i64().ok()
    }

    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    /// Reads a string. Null is read as empty, as it is for bytes and arrays.
    pub(super) fn string(&mut self) -> Option<String> {
        let count = self.i16()?.max(0);
        Some(String::from_utf8_lossy(self.take(count as usize)?).into_owned())
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.i32()?.max(0);
        self.take(count as usize)
    }

    /// Reads an array. Memory grows with the items read, not with the announced count.
    pub(super) fn array<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        (0..self.i32()?).map(|_| item(self)).collect()
    }
}

fn read<'a, T>(
    api: Api,
    response: &'a [u8],
    fields: impl FnOnce(&mut Reader<'a>) -> Option<T>,
) -> Result<T, Reason> {
    fields(&mut Reader(response)).ok_or_else(|| malformed(&format!("{} response", api.2)))
}

/// Checks the response to [`Request::versions`].
///
/// # Errors
/// The broker does not serve a version that the producer needs.
pub fn check_versions(response: &[u8], is_idempotent: bool) -> Result<(), Reason> {
    let (code, served) = read(API_VERSIONS, response, |it| {
        Some((it.i16()?, it.array(|it| Some((it.i16()?, it.i16()?..=it.i16()?)))?))
    })?;
    codes::check(code)?;
    let mut needed =
        [PRODUCE, METADATA].into_iter().chain(is_idempotent.then_some(INIT_PRODUCER_ID));
    needed.try_for_each(|(key, version, name)| {
        if served.iter().any(|(served, range)| *served == key && range.contains(&version)) {
            return Ok(());
        }
        let detail = format!("the broker does not serve version {version} of {name}");
        Err(Reason::with_detail(ReasonWord::KafkaUnavailable, &detail))
    })
}

pub(super) fn read_producer_id(response: &[u8]) -> Result<ProducerId, Reason> {
    let (code, id) = read(INIT_PRODUCER_ID, response, |it| {
        let _throttle_ms = it.i32()?;
        Some((it.i16()?, (it.i64()?, it.i16()?)))
    })?;
    codes::check(code).map(|()| id)
}

pub(super) struct Metadata {
    pub(super) brokers: Vec<(i32, ServerAddress)>,
    /// For each topic, the leader of each partition, or Kafka's error code.
    pub(super) topics: Vec<(String, Result<Vec<i32>, i16>)>,
}

pub(super) fn read_metadata(response: &[u8]) -> Result<Metadata, Reason> {
    read(METADATA, response, |it| {
        let _throttle_ms = it.i32()?;
        let brokers = it.array(|it| {
            let (id, host, port, _rack) = (it.i32()?, it.string()?, it.i32()?, it.string()?);
            Some((id, ServerAddress { host, port: port.try_into().ok()? }))
        })?;
        let (_cluster, _controller) = (it.string()?, it.i32()?);
        Some(Metadata { brokers, topics: it.array(read_topic)? })
    })
}

fn read_topic(it: &mut Reader<'_>) -> Option<(String, Result<Vec<i32>, i16>)> {
    let (code, name, _is_internal) = (it.i16()?, it.string()?, it.take(1)?);
    // A partition's error code is ignored: it may concern a follower, and a missing leader is -1.
    let partitions = it.array(|it| {
        let (_code, index, leader) = (it.i16()?, it.i32()?, it.i32()?);
        let (_replicas, _in_sync) = (it.array(Reader::i32)?, it.array(Reader::i32)?);
        Some((usize::try_from(index).ok()?, leader))
    })?;
    let mut leaders = vec![-1; partitions.len()];
    for (index, leader) in partitions {
        *leaders.get_mut(index)? = leader;
    }
    let described = match code {
        codes::NONE if leaders.is_empty() => Err(codes::LEADER_NOT_AVAILABLE),
        codes::NONE => Ok(leaders),
        code => Err(code),
    };
    Some((name, described))
}

pub(super) struct Produced {
    /// For each topic, the error code of each partition.
    pub(super) topics: Vec<(String, Vec<(usize, i16)>)>,
    /// How long a quota makes the broker ignore the connection.
    pub(super) throttle: Duration,
}

pub(super) fn read_produced(response: &[u8]) -> Result<Produced, Reason> {
    let partition = |it: &mut Reader<'_>| {
        let (index, code, _offset, _time) = (it.i32()?, it.i16()?, it.i64()?, it.i64()?);
        Some((usize::try_from(index).ok()?, code))
    };
    read(PRODUCE, response, |it| {
        let topics = it.array(|it| Some((it.string()?, it.array(partition)?)))?;
        Some(Produced { topics, throttle: Duration::from_millis(it.i32()?.max(0) as u64) })
    })
}

/// Returns the error code, and the mechanisms that the broker offers.
pub(super) fn read_sasl_handshake(response: &[u8]) -> Result<(i16, Vec<String>), Reason> {
    read(SASL_HANDSHAKE, response, |it| Some((it.i16()?, it.array(Reader::string)?)))
}

/// Returns the error code, the error text, and the broker's SASL message.
pub(super) fn read_sasl_authenticate(response: &[u8]) -> Result<(i16, String, &[u8]), Reason> {
    read(SASL_AUTHENTICATE, response, |it| Some((it.i16()?, it.string()?, it.bytes()?)))
}
