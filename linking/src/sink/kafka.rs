//! Sends records through a producer of `krafka`, one batch at a time (decision 36).

use std::collections::HashSet;
use std::time::{Duration, Instant};

use krafka::error::ErrorCode;
use krafka::producer::{Acks, DeliveryHandle, Producer};
use krafka::{Compression, Kafka, KrafkaError, Record};
use spanmq_link_protocol::config::{KafkaCompression, KafkaOptions};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::sink::{Event, KafkaRecord, Refusal, Verdict};

use super::kafka_security::security;
use crate::client::{self, Failed, Login, Stage, millis};
use crate::probe::ProbeReport;

/// The producer's linger time. It is longer than enqueueing a batch takes, so that the batch is
/// sent only by the explicit flush.
const LINGER: Duration = Duration::from_secs(1);
/// How long a topic may take to appear, for brokers that create it on first use.
const TOPIC_LIMIT: Duration = Duration::from_secs(3);
/// Minimum interval between two checks for added partitions.
const PARTITIONS_PERIOD_MIN: Duration = Duration::from_secs(1);

pub(super) struct KafkaSender {
    login: Login,
    options: KafkaOptions,
    /// The Kafka client. It is replaced after each failure, so that no records of an earlier batch
    /// remain.
    session: Option<Session>,
}

struct Session {
    kafka: Kafka,
    producer: Producer,
    /// The topics written to since `checked_at`.
    topics: HashSet<String>,
    checked_at: Instant,
}

impl KafkaSender {
    pub(super) fn new(login: Login, options: KafkaOptions) -> Self {
        Self { login, options, session: None }
    }

    /// Maximum bytes per batch. The producer could split a larger batch into two requests for one
    /// partition, and the second would then overtake a failed first one.
    pub(super) fn bytes_max(&self) -> usize {
        self.options.max_record_bytes.as_bytes() as usize
    }

    pub(super) async fn check(&mut self) -> Result<(), Reason> {
        let (known, fixed) = (self.session.take(), self.fixed_topic());
        let is_alive = async |session: &Session| match fixed {
            Some(topic) => self.knows_partitions(session, [topic]).await,
            None => client::dial(&self.login).await.is_ok(),
        };
        self.session = Some(match known {
            Some(session) if is_alive(&session).await => session,
            _ => self.open().await.map_err(|failed| failed.reason)?.0,
        });
        Ok(())
    }

    pub(super) async fn send(
        &mut self,
        events: &[Event<'_>],
    ) -> Result<(Vec<Verdict>, usize), Reason> {
        let mut session = self.fresh_session().await?;
        let (mut pending, mut bytes) =
            (Vec::<Result<DeliveryHandle, Verdict>>::with_capacity(events.len()), 0);
        let mut room = self.bytes_max();
        for event in events {
            let next = match (pending.last(), KafkaRecord::of(&self.options, *event)) {
                // Once a record has failed, fail all later records of the batch too, so that none
                // overtakes it when it is retried.
                (Some(Err(failed @ Verdict::Failed(..))), _) => Err(failed.clone()),
                (_, Err(refusal)) => Err(Verdict::Unsendable(refusal)),
                (_, Ok(record)) if record.framed_bytes() > room => break,
                (_, Ok(record)) => {
                    room -= record.framed_bytes();
                    bytes += record.bytes();
                    session.enqueue(record).await
                }
            };
            pending.push(next);
        }
        // Ignore the flush result, since each record's delivery handle reports its own.
        let _ = session.producer.flush().await;
        let mut verdicts = Vec::with_capacity(pending.len());
        for record in pending {
            verdicts.push(match record {
                Ok(handle) => {
                    handle.await.map_or_else(|error| judge(&error), |_| Verdict::Delivered)
                }
                Err(verdict) => verdict,
            });
        }
        self.login.server.meter.count_sent(bytes as u64);
        self.session =
            (!verdicts.iter().any(|it| matches!(it, Verdict::Failed(..)))).then_some(session);
        Ok((verdicts, bytes))
    }

    pub(super) async fn probe(&self) -> ProbeReport {
        let opening = tokio::time::timeout(self.login.time_left() * 2, self.open()).await;
        match opening {
            Ok(Ok((_, done))) => ProbeReport { done, ..ProbeReport::default() },
            Ok(Err(failed)) => failed.into(),
            Err(_) => {
                let failed = Some((Stage::Login, 0, ReasonWord::KafkaUnavailable.into()));
                ProbeReport { failed, ..ProbeReport::default() }
            }
        }
    }

    fn fixed_topic(&self) -> Option<&str> {
        self.options.topic.is_fixed().then(|| self.options.topic.as_text())
    }

    /// Returns the session, reopening it if a topic's partition count has changed. The library
    /// refreshes partitions only after an error, so it would miss added ones.
    async fn fresh_session(&mut self) -> Result<Session, Reason> {
        let period = self.login.link.resource_opts.health_check_interval.as_duration();
        if let Some(mut session) = self.session.take() {
            if session.checked_at.elapsed() < period.max(PARTITIONS_PERIOD_MIN) {
                return Ok(session);
            }
            let topics = std::mem::take(&mut session.topics);
            if self.knows_partitions(&session, topics.iter().map(String::as_str)).await {
                return Ok(Session { checked_at: Instant::now(), ..session });
            }
        }
        self.open().await.map(|(session, _)| session).map_err(|failed| failed.reason)
    }

    /// Whether the brokers respond, and report the same partition counts as the producer has
    /// cached.
    async fn knows_partitions(
        &self,
        session: &Session,
        topics: impl IntoIterator<Item = &str>,
    ) -> bool {
        let comparing = async {
            for (topic, found) in
                session.kafka.admin().describe_topics(topics, Default::default()).await.ok()?
            {
                let known = session.producer.partitions_for(&topic).await.ok()?;
                (found.ok()?.partitions.len() == known.len()).then_some(())?;
            }
            Some(())
        };
        matches!(
            tokio::time::timeout(self.options.timeout.as_duration(), comparing).await,
            Ok(Some(()))
        )
    }

    /// Opens a Kafka session. Connects once with our own client first, to distinguish DNS, TCP and
    /// TLS failures.
    async fn open(&self) -> Result<(Session, Vec<(Stage, u64)>), Failed> {
        let (_, mut done) = client::dial(&self.login).await?;
        let failed =
            |done, stage, began, reason| Failed { done, stage, took_ms: millis(began), reason };
        let began = Instant::now();
        let session = match self.connect().await {
            Ok(session) => session,
            Err(reason) => return Err(failed(done, Stage::Login, began, reason)),
        };
        done.push((Stage::Login, millis(began)));
        if let Some(topic) = self.fixed_topic() {
            let began = Instant::now();
            if let Err(error) = session.producer.partitions_for(topic).await {
                return Err(failed(done, Stage::Topic, began, explain(&error)));
            }
            done.push((Stage::Topic, millis(began)));
        }
        Ok((session, done))
    }

    async fn connect(&self) -> Result<Session, Reason> {
        let (link, options) = (&self.login.link, &self.options);
        let (timeout, bytes_max) = (options.timeout.as_duration(), self.bytes_max());
        let servers: Vec<_> = link.server.addresses().iter().map(ToString::to_string).collect();
        let client = Kafka::builder(servers.join(","))
            .client_id(&link.clientid)
            .security(security(link, options.sasl)?)
            .connect_timeout(timeout)
            .request_timeout(timeout)
            .allow_auto_create_topics(true);
        let kafka = client.connect().await.map_err(|error| explain(&error))?;
        let producer = kafka
            .producer()
            .acks(if options.waits_for_replicas { Acks::All } else { Acks::Leader })
            .idempotent(options.waits_for_replicas)
            .compression(match options.compression {
                KafkaCompression::None => Compression::None,
                KafkaCompression::Gzip => Compression::Gzip,
                KafkaCompression::Snappy => Compression::Snappy,
                KafkaCompression::Lz4 => Compression::Lz4,
            })
            .batch_size(bytes_max)
            .buffer_memory(bytes_max + (32 << 20))
            .linger(LINGER)
            .delivery_timeout(LINGER + timeout)
            .max_block(TOPIC_LIMIT)
            .metrics_push(false);
        let producer = producer.build().await.map_err(|error| explain(&error))?;
        Ok(Session { kafka, producer, topics: HashSet::new(), checked_at: Instant::now() })
    }
}

impl Session {
    async fn enqueue(&mut self, record: KafkaRecord) -> Result<DeliveryHandle, Verdict> {
        if !self.topics.contains(&record.topic) {
            self.topics.insert(record.topic.clone());
        }
        let mut made = Record::new(record.topic, record.value).timestamp(record.timestamp_ms);
        (made.key, made.headers) = (record.key, record.headers);
        if let Err(error) = made.validate() {
            return Err(Verdict::Unsendable(Refusal::new(
                ReasonWord::MessageUnsendable,
                &error.to_string(),
            )));
        }
        self.producer.enqueue(made).await.map_err(|error| judge(&error))
    }
}

fn judge(error: &KrafkaError) -> Verdict {
    let reason = explain(error);
    match reason.word {
        ReasonWord::KafkaRecordTooLarge | ReasonWord::MessageRefused => {
            Verdict::Refused(Refusal { reason, response: String::new() })
        }
        _ => Verdict::Failed(reason, None),
    }
}

fn explain(error: &KrafkaError) -> Reason {
    use {ErrorCode as C, ReasonWord as W};
    let word = match error {
        KrafkaError::Broker { code, .. } => match code {
            C::UnknownTopicOrPartition | C::UnknownTopicId | C::InvalidTopic => {
                W::KafkaTopicMissing
            }
            C::TopicAuthorizationFailed | C::ClusterAuthorizationFailed => W::KafkaTopicDenied,
            C::SaslAuthenticationFailed | C::UnsupportedSaslMechanism => W::SaslRefused,
            C::MessageTooLarge | C::RecordListTooLarge => W::KafkaRecordTooLarge,
            C::InvalidRecord | C::InvalidTimestamp => W::MessageRefused,
            _ => W::KafkaUnavailable,
        },
        KrafkaError::UnknownTopic { .. } => W::KafkaTopicMissing,
        KrafkaError::Auth { message, .. } if message.contains("TLS handshake") => W::TlsFailed,
        KrafkaError::Auth { .. } => W::SaslRefused,
        _ => W::KafkaUnavailable,
    };
    Reason::with_detail(word, &error.to_string())
}
