//! Sends records to Kafka: performs the steps that [`Producer`] decides (decision 55).

mod brokers;
mod connection;

use std::time::{Duration, Instant};

use spanmq_link_protocol::config::KafkaOptions;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::sink::kafka::{Offer, Producer, Request, Step};
use spanmq_link_protocol::sink::{Event, Verdict};

use crate::client::{Failed, Login, Stage, millis};
use crate::probe::ProbeReport;
use brokers::Brokers;
use connection::{Dialer, Stages};

/// Pauses within the first check, while Kafka creates the topic or allocates its first producer IDs.
const FIRST_PAUSES_MS: [u64; 3] = [250, 750, 2_000];
/// Minimum interval between two checks for added partitions.
const PARTITIONS_PERIOD_MIN: Duration = Duration::from_secs(1);

pub(super) struct KafkaSender {
    login: Login,
    options: KafkaOptions,
    producer: Producer,
    brokers: Brokers,
    /// What is left of [`FIRST_PAUSES_MS`].
    pauses_ms: std::slice::Iter<'static, u64>,
}

impl KafkaSender {
    pub(super) fn new(login: Login, options: KafkaOptions) -> Self {
        let period = login.link.resource_opts.health_check_interval.as_duration();
        Self {
            producer: Producer::new(
                options.clone(),
                period.max(PARTITIONS_PERIOD_MIN),
                rand::random(),
            ),
            brokers: Brokers::new(Dialer::new(login.clone(), &options)),
            pauses_ms: FIRST_PAUSES_MS.iter(),
            login,
            options,
        }
    }

    /// Maximum bytes per call of [`Self::send`], so that each partition gets a single batch.
    pub(super) fn bytes_max(&self) -> usize {
        self.options.max_record_bytes.as_bytes() as usize
    }

    pub(super) fn end_pauses(&mut self) {
        self.producer.end_pauses();
    }

    pub(super) fn close_idle(&mut self) -> Option<Instant> {
        self.brokers.close_idle()
    }

    /// Checks that a broker responds, and that the topic exists unless it has placeholders.
    pub(super) async fn check(&mut self) -> Result<(), Reason> {
        self.inspect().await.map(drop).map_err(|failed| failed.reason)
    }

    /// Returns the verdicts for a prefix of `events`, and the bytes of the Produce requests.
    ///
    /// # Errors
    /// The whole cluster or the login is unusable, and no event has another verdict.
    pub(super) async fn send(
        &mut self,
        events: &[Event<'_>],
    ) -> Result<(Vec<Verdict>, usize), Reason> {
        let (mut offer, mut bytes) = (Offer::new(&self.options, events), 0);
        let failure = self.perform(&mut offer, &mut bytes).await.err();
        let reason = failure.unwrap_or(ReasonWord::KafkaUnavailable.into());
        let failed = Verdict::Failed(reason.clone(), None);
        let verdicts = offer.verdicts(&failed);
        self.brokers.has_failed |= verdicts.iter().any(|it| *it != Verdict::Delivered);
        let has_all_failed = !verdicts.is_empty() && verdicts.iter().all(|it| *it == failed);
        if has_all_failed { Err(reason) } else { Ok((verdicts, bytes)) }
    }

    async fn perform(&mut self, offer: &mut Offer, bytes: &mut usize) -> Result<(), Reason> {
        let (Self { producer, brokers, .. }, mut has_produced) = (self, false);
        loop {
            while let Some((broker, reply)) = brokers.late_reply() {
                producer.answered(Instant::now(), offer, broker, reply);
            }
            match producer.step(Instant::now(), offer) {
                Step::Done => return Ok(()),
                Step::Identify => {
                    let asked = brokers.ask_any(producer, &Request::producer_id()).await;
                    producer.identified(&asked.map_err(|failed| failed.reason)?.0)?;
                }
                Step::LookUp(topics) => {
                    brokers.has_failed |= has_produced;
                    let asked = brokers.ask_any(producer, &Request::metadata(&topics)).await;
                    let (response, _) = asked.map_err(|failed| failed.reason)?;
                    producer.described(Instant::now(), &topics, &response)?;
                }
                Step::Produce(dispatches) => {
                    *bytes += dispatches.iter().map(|it| it.request.body().len()).sum::<usize>();
                    let answered =
                        |broker, reply| producer.answered(Instant::now(), offer, broker, reply);
                    brokers.produce(dispatches, answered).await;
                    has_produced = true;
                }
            }
        }
    }

    pub(super) async fn probe(&self) -> ProbeReport {
        let mut sender = Self::new(self.login.clone(), self.options.clone());
        match tokio::time::timeout(self.login.time_left().saturating_mul(2), sender.inspect()).await
        {
            Ok(Ok(done)) => ProbeReport { done, ..ProbeReport::default() },
            Ok(Err(failed)) => failed.into(),
            Err(_) => {
                let failed = Some((Stage::Login, 0, ReasonWord::KafkaUnavailable.into()));
                ProbeReport { failed, ..ProbeReport::default() }
            }
        }
    }

    /// Logs in, gets a producer ID, and looks up a topic without placeholders. Returns the duration
    /// of each stage.
    async fn inspect(&mut self) -> Result<Stages, Failed> {
        let topic = &self.options.topic;
        let topics = Vec::from_iter(topic.is_fixed().then(|| topic.as_text().to_owned()));
        let (mut done, mut began) = (Vec::new(), Instant::now());
        for stage in [Stage::Login, Stage::Topic] {
            let (dialled, result) = match stage {
                Stage::Topic if topics.is_empty() => break,
                Stage::Topic => self.look_up(&topics).await?,
                _ if self.producer.lacks_id() => self.identify().await?,
                _ => self.look_up(&[]).await?,
            };
            let mut took_ms = millis(std::mem::replace(&mut began, Instant::now()));
            if stage == Stage::Login {
                took_ms = took_ms.saturating_sub(dialled.iter().map(|(_, ms)| ms).sum());
                done = dialled;
            }
            match result {
                Ok(()) => done.push((stage, took_ms)),
                Err(reason) => return Err(Failed { done, stage, took_ms, reason }),
            }
        }
        Ok(done)
    }

    async fn identify(&mut self) -> Result<Answer, Failed> {
        self.ask_patiently(&Request::producer_id(), Producer::identified).await
    }

    async fn look_up(&mut self, topics: &[String]) -> Result<Answer, Failed> {
        let described = |producer: &mut Producer, response: &[u8]| {
            producer.described(Instant::now(), topics, response)?.pop().map_or(Ok(()), Err)
        };
        self.ask_patiently(&Request::metadata(topics), described).await
    }

    /// Asks any broker, and asks again after a passing error while [`FIRST_PAUSES_MS`] last.
    async fn ask_patiently(
        &mut self,
        request: &Request,
        take: impl Fn(&mut Producer, &[u8]) -> Result<(), Reason>,
    ) -> Result<Answer, Failed> {
        use ReasonWord::{KafkaTopicMissing, KafkaUnavailable};
        loop {
            let (response, dialled) = self.brokers.ask_any(&self.producer, request).await?;
            let result = take(&mut self.producer, &response);
            self.brokers.has_failed |= result.is_err();
            let may_pass =
                matches!(result, Err(Reason { word: KafkaTopicMissing | KafkaUnavailable, .. }));
            match may_pass.then(|| self.pauses_ms.next()).flatten() {
                Some(pause_ms) => tokio::time::sleep(Duration::from_millis(*pause_ms)).await,
                None => return Ok((dialled, result)),
            }
        }
    }
}

/// The stages of the connection on which a broker responded, and the error in its response.
type Answer = (Stages, Result<(), Reason>);
