//! Decides the requests for an offer, and settles batches by their responses.
//!
//! *Invariant*: a partition never gets two different batches with the same producer ID and sequence
//! number if it may have stored the first. Kafka would acknowledge the second and discard it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use spanmq_hash::{HashMap, HashSet};

use super::batch::{Batch, Sequence};
use super::codes::{self, Outcome};
use super::offer::Offer;
use super::record::MessageId;
use super::topic::{Partition, Topic};
use super::wire::{self, ProducerId, Request};
use crate::config::{KafkaOptions, ServerAddress};
use crate::reason::{Reason, ReasonWord};

/// Maximum steps for one offer. The records that are left are offered again.
const STEPS_MAX: u32 = 12;
/// A broker counts as silent if a request to it failed after this long.
const SILENCE: Duration = Duration::from_secs(1);
/// A silent broker's timeout doubles up to this many times, in case a proxy hides the progress.
const DOUBLINGS_MAX: u32 = 3;
/// A batch is built anew after this many transmissions in doubt, which takes minutes. Otherwise one
/// that always causes an error would block its partition even after its messages were discarded.
const DOUBTS_MAX: u32 = 32;
const THROTTLE_MAX: Duration = Duration::from_secs(300);
// Limits of the producer's memory. What it forgets can cause duplicates, but no loss.
const TOPICS_MAX: usize = 10_000;
const STORED_IDS_MAX: usize = 65_536;
const DOUBTFUL_BYTES_MAX: usize = 64 << 20;

/// What the caller does next for an offer.
pub enum Step {
    /// Send [`Request::metadata`] for these topics to any broker, and call [`Producer::described`].
    LookUp(Vec<String>),
    /// Send [`Request::producer_id`] to any broker, and call [`Producer::identified`].
    Identify,
    /// Send these requests in parallel, and call [`Producer::answered`] for each.
    Produce(Vec<Dispatch>),
    /// Every record has its verdict.
    Done,
}

/// A Produce request for one broker.
pub struct Dispatch {
    pub broker: i32,
    pub address: ServerAddress,
    pub request: Request,
    /// How long the request may go without any bytes moving.
    pub timeout: Duration,
    /// Whether the broker was silent before. The caller then takes the next step without waiting
    /// long for the reply, and reports it whenever it comes.
    pub was_silent: bool,
}

/// The end of a [`Dispatch`].
pub enum Reply {
    Response(Vec<u8>),
    /// No connection could be opened.
    Unsent(Reason),
    /// The request was written, but no response came.
    Lost(Reason),
}

/// The topic, partition and serial number of each batch in a request.
type Flight = Vec<(String, usize, u64)>;

#[derive(Default)]
struct Broker {
    /// The request in flight, and its start.
    flight: Option<(Instant, Flight)>,
    /// The number of consecutive requests that ended in silence.
    silences: u32,
    throttle: Duration,
}

/// The waiting records of one partition.
struct Group {
    topic: String,
    partition: usize,
    slots: Vec<usize>,
}

/// The state of one producer. It outlives offers and connections.
pub struct Producer {
    options: KafkaOptions,
    /// How long the partition count of a topic is trusted.
    age_max: Duration,
    /// The ID for partitions without a sequence. None of them has used it before.
    id: Option<ProducerId>,
    addresses: BTreeMap<i32, ServerAddress>,
    brokers: HashMap<i32, Broker>,
    topics: HashMap<String, Topic>,
    /// Messages that Kafka has stored, until an offer learns of it.
    stored: HashSet<MessageId>,
    stored_at: Option<Instant>,
    /// The size of all batches in flight or in doubt.
    doubtful_bytes: usize,
    serial: u64,
    /// Selects the partition for records without a key.
    turn: usize,
}

impl Producer {
    /// `age_max` is the time after which a topic in use is checked for added partitions.
    pub fn new(options: KafkaOptions, age_max: Duration, random: u16) -> Self {
        Self {
            options,
            age_max,
            id: None,
            addresses: BTreeMap::new(),
            brokers: HashMap::default(),
            topics: HashMap::default(),
            stored: HashSet::default(),
            stored_at: None,
            doubtful_bytes: 0,
            serial: 0,
            turn: random.into(),
        }
    }

    /// The addresses of the brokers, as of the last lookup.
    pub fn addresses(&self) -> impl Iterator<Item = &ServerAddress> {
        self.addresses.values()
    }

    /// Lets the next offer try all topics and partitions that have failed.
    pub fn end_pauses(&mut self) {
        self.topics.values_mut().for_each(Topic::end_pauses);
    }

    /// Whether a partition's first batch would need [`Step::Identify`].
    pub fn lacks_id(&self) -> bool {
        self.options.waits_for_replicas && self.id.is_none()
    }

    /// Gives verdicts to the records that need no request, and returns the next step for the rest.
    pub fn step(&mut self, now: Instant, offer: &mut Offer) -> Step {
        offer.deliver(|id| self.stored.remove(id));
        if offer.steps == 0 {
            self.trim();
            self.turn = self.turn.wrapping_add(1);
        }
        offer.steps += 1;
        let (mut stale, mut groups) = (Vec::new(), Vec::new());
        for (name, slots) in offer.waiting() {
            match self.plan(now, offer, &name, &slots) {
                Some(ready) => groups.extend(ready),
                None => stale.push(name),
            }
        }
        if offer.steps > STEPS_MAX {
            for (name, slots) in offer.waiting() {
                offer.postpone(&slots, &about(&name, None, &unavailable("too many retries")));
            }
            return Step::Done;
        }
        let is_first =
            |it: &Group| self.topics[&it.topic].partitions[it.partition].sequence.is_none();
        if !stale.is_empty() {
            Step::LookUp(stale)
        } else if groups.is_empty() {
            Step::Done
        } else if self.lacks_id() && groups.iter().any(is_first) {
            Step::Identify
        } else {
            Step::Produce(self.dispatch(now, offer, groups))
        }
    }

    /// Postpones the records of a topic that cannot be sent now, and returns the others. Returns
    /// `None` if they need a lookup first.
    fn plan(
        &mut self,
        now: Instant,
        offer: &mut Offer,
        name: &str,
        slots: &[usize],
    ) -> Option<Vec<Group>> {
        let Self { addresses, brokers, topics, stored_at, .. } = self;
        let topic = topics.entry_ref(name).or_insert_with(|| Topic::new(now));
        topic.used_at = now;
        if let Some(failure) = topic.failure.as_ref().filter(|it| it.is_pausing(now, *stored_at)) {
            offer.postpone(slots, &about(name, None, &failure.reason));
            return Some(Vec::new());
        }
        let pausing = |partition: &Partition| {
            let failure = partition.failure.as_ref();
            failure.filter(|it| it.is_pausing(now, *stored_at)).map(|it| it.reason.clone())
        };
        let obstacle = |partition: &Partition| {
            let is_busy = brokers.get(&partition.leader).is_some_and(|it| it.flight.is_some());
            match addresses.get(&partition.leader) {
                None => Some(unavailable("no leader")),
                Some(address) => is_busy.then(|| unavailable(&format!("{address}: no response"))),
            }
        };
        let is_usable = |it: &Partition| pausing(it).is_none() && obstacle(it).is_none();
        let mut routed = topic.route((offer, slots), self.turn, is_usable);
        routed.retain(|index, slots| {
            let reason = pausing(&topic.partitions[*index]);
            reason.inspect(|it| offer.postpone(slots, &about(name, Some(*index), it))).is_none()
        });
        let is_stale =
            |index: &usize| topic.is_stale(now, self.age_max) || topic.partitions[*index].is_stale;
        if topic.partitions.is_empty() || routed.keys().any(is_stale) {
            return None;
        }
        routed.retain(|index, slots| {
            let partition = &mut topic.partitions[*index];
            let Some(reason) = obstacle(partition) else { return true };
            offer.postpone(slots, &about(name, Some(*index), &reason));
            partition.fail(now, reason);
            false
        });
        // A topic that has denied a write is tried with one partition.
        let count = if topic.failure.is_some() { 1 } else { usize::MAX };
        let group = |(partition, slots)| Group { topic: name.to_owned(), partition, slots };
        Some(routed.into_iter().take(count).map(group).collect())
    }

    /// Builds one request for each leader, of at most `kafka.max_record_bytes`.
    fn dispatch(&mut self, now: Instant, offer: &mut Offer, groups: Vec<Group>) -> Vec<Dispatch> {
        let bytes_max = self.options.max_record_bytes.as_bytes() as usize;
        let mut flights = BTreeMap::<i32, (usize, Vec<_>)>::new();
        for Group { topic: name, partition: index, slots } in groups {
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            // A topic that has denied a write is tried with one record.
            let count = if topic.failure.is_some() { 1 } else { usize::MAX };
            let records =
                Vec::from_iter(slots.iter().take(count).filter_map(|it| offer.record(*it)));
            let Partition { leader, sequence, batch, .. } = &mut topic.partitions[index];
            let (bytes, flight) = flights.entry(*leader).or_default();
            let new_bytes = || records.iter().map(|record| record.framed_bytes()).sum();
            *bytes += batch.as_ref().map_or_else(new_bytes, |batch| batch.bytes.len());
            if *bytes > bytes_max && !flight.is_empty() {
                continue;
            }
            let is_new = batch.is_none();
            let batch = batch.get_or_insert_with(|| {
                *sequence = sequence.or(self.id.map(|producer| Sequence { producer, next: 0 }));
                self.serial += 1;
                Batch::new(self.serial, &records, *sequence, self.options.compression)
            });
            if is_new {
                self.doubtful_bytes += batch.bytes.len();
                offer.note_batch(batch.serial, slots);
            }
            batch.in_doubt = batch.in_doubt.saturating_add(1);
            flight.push((name, index, batch.serial));
        }
        flights.into_iter().map(|(id, (_, flight))| self.launch(now, id, flight)).collect()
    }

    fn launch(&mut self, now: Instant, id: i32, flight: Flight) -> Dispatch {
        let batches = flight.iter().filter_map(|(name, index, _)| {
            let batch = self.topics[name].partitions[*index].batch.as_ref()?;
            Some((name.as_str(), *index, &batch.bytes[..]))
        });
        let acks = if self.options.waits_for_replicas { -1 } else { 1 };
        let timeout = self.options.timeout.as_duration();
        let request = Request::produce(acks, timeout, &Vec::from_iter(batches));
        let broker = self.brokers.entry(id).or_default();
        broker.flight = Some((now, flight));
        Dispatch {
            broker: id,
            address: self.addresses[&id].clone(),
            request,
            timeout: timeout * (1 << broker.silences.min(DOUBLINGS_MAX)) + broker.throttle,
            was_silent: broker.silences > 0,
        }
    }

    /// Takes the response to [`Request::producer_id`].
    ///
    /// # Errors
    /// Kafka gave no ID.
    pub fn identified(&mut self, response: &[u8]) -> Result<(), Reason> {
        wire::read_producer_id(response).map(|id| self.id = Some(id))
    }

    /// Takes the response to [`Request::metadata`], and returns the failures of topics in `names`.
    ///
    /// # Errors
    /// The response is malformed.
    pub fn described(
        &mut self,
        now: Instant,
        names: &[String],
        response: &[u8],
    ) -> Result<Vec<Reason>, Reason> {
        let metadata = wire::read_metadata(response)?;
        self.addresses = metadata.brokers.into_iter().collect();
        self.brokers.retain(|id, it| it.flight.is_some() || self.addresses.contains_key(id));
        let (mut found, mut failures) = (HashMap::<_, _>::from_iter(metadata.topics), Vec::new());
        for name in names {
            let leaders = found.remove(name).unwrap_or(Err(codes::UNKNOWN_TOPIC));
            // A topic with fewer partitions than before has been deleted and created again.
            let known = self.topics.get(name).map_or(0, |topic| topic.partitions.len());
            if leaders.as_ref().is_ok_and(|leaders| leaders.len() < known) {
                self.forget(name);
            }
            let topic = self.topics.entry_ref(name.as_str()).or_insert_with(|| Topic::new(now));
            match leaders.map_err(codes::reason) {
                Ok(leaders) => topic.describe(now, &leaders),
                Err(reason) => {
                    failures.push(about(name, None, &reason));
                    topic.fail_lookup(now, reason);
                }
            }
        }
        Ok(failures)
    }

    /// Takes the end of the request to `broker`, which may have been sent for an earlier offer.
    pub fn answered(&mut self, now: Instant, offer: &mut Offer, broker: i32, reply: Reply) {
        let Some(broker) = self.brokers.get_mut(&broker) else { return };
        let Some((began, flight)) = broker.flight.take() else { return };
        let response = match reply {
            Reply::Response(bytes) => wire::read_produced(&bytes).map_err(Outcome::InDoubt),
            Reply::Unsent(reason) => Err(Outcome::NotStored(reason)),
            Reply::Lost(reason) => Err(Outcome::InDoubt(reason)),
        };
        let mut found = HashMap::default();
        for (name, partitions) in response.iter().flat_map(|it| &it.topics) {
            found.extend(partitions.iter().map(|(index, code)| ((name.as_str(), *index), *code)));
        }
        let has_failed =
            response.is_err() || found.values().any(|it| *it == codes::REQUEST_TIMED_OUT);
        let is_silent =
            has_failed && now >= began + SILENCE.min(self.options.timeout.as_duration());
        broker.silences = if is_silent { broker.silences.saturating_add(1) } else { 0 };
        broker.throttle =
            response.as_ref().map_or(Duration::ZERO, |it| it.throttle.min(THROTTLE_MAX));
        for (name, index, serial) in &flight {
            let outcome = match (&response, found.get(&(name.as_str(), *index))) {
                (Err(outcome), _) => outcome.clone(),
                (_, Some(code)) => codes::outcome(*code),
                (_, None) => Outcome::InDoubt(unavailable("missing from the response")),
            };
            self.settle(now, offer, (name, *index, *serial), outcome);
        }
    }

    fn settle(
        &mut self,
        now: Instant,
        offer: &mut Offer,
        (name, index, serial): (&str, usize, u64),
        outcome: Outcome,
    ) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        let Some(partition) = topic.partitions.get_mut(index) else { return };
        // A new leader may have settled the batch before the former one replied.
        let Some(mut batch) = partition.batch.take_if(|it| it.serial == serial) else { return };
        batch.in_doubt -= u32::from(!matches!(outcome, Outcome::InDoubt(_)));
        let (is_settled, restarts) = match outcome {
            Outcome::Stored => (true, false),
            Outcome::Refused(_) => (true, batch.in_doubt > 0),
            Outcome::OutOfSequence(_) => (true, true),
            _ if batch.in_doubt >= DOUBTS_MAX => (true, true),
            // Without a sequence, Kafka would not recognise the batch, so it is not kept.
            _ => (batch.in_doubt == 0 || partition.sequence.is_none(), false),
        };
        if outcome == Outcome::Stored {
            partition.sequence.iter_mut().for_each(|it| it.advance(batch.ids.len()));
            self.stored.extend(&batch.ids);
            self.stored_at = Some(now);
        }
        if restarts {
            restart(partition, &mut self.id);
        }
        match is_settled {
            true => self.doubtful_bytes -= batch.bytes.len(),
            false => partition.batch = Some(batch),
        }
        match outcome {
            Outcome::Stored => (partition.failure, topic.failure) = (None, None),
            Outcome::Refused(reason) => {
                (partition.failure, topic.failure) = (None, None);
                offer.refuse(serial, about(name, Some(index), &reason));
            }
            Outcome::Denied(reason) => topic.fail(now, reason),
            Outcome::NotStored(reason)
            | Outcome::InDoubt(reason)
            | Outcome::OutOfSequence(reason) => partition.fail(now, reason),
        }
    }

    /// Enforces the memory limits, by forgetting the topics that were used longest ago.
    fn trim(&mut self) {
        if self.stored.len() > STORED_IDS_MAX {
            self.stored = HashSet::default();
        }
        if self.topics.len() <= TOPICS_MAX && self.doubtful_bytes <= DOUBTFUL_BYTES_MAX {
            return;
        }
        let mut names = Vec::from_iter(self.topics.iter().map(|it| (it.1.used_at, it.0.clone())));
        names.sort_unstable();
        for (_, name) in names {
            if self.topics.len() > TOPICS_MAX / 2 || self.doubtful_bytes > DOUBTFUL_BYTES_MAX / 2 {
                self.forget(&name);
            }
        }
    }

    fn forget(&mut self, name: &str) {
        for mut partition in self.topics.remove(name).into_iter().flat_map(|it| it.partitions) {
            self.doubtful_bytes -= partition.batch.as_ref().map_or(0, |it| it.bytes.len());
            restart(&mut partition, &mut self.id);
        }
    }
}

/// Ends a partition's sequence. Its next batch gets an ID that the partition has never seen, while
/// the other partitions keep theirs.
fn restart(partition: &mut Partition, id: &mut Option<ProducerId>) {
    let used = partition.sequence.take().map(|sequence| sequence.producer);
    id.take_if(|id| Some(*id) == used);
}

fn unavailable(detail: &str) -> Reason {
    Reason::with_detail(ReasonWord::KafkaUnavailable, detail)
}

/// Adds the topic and the partition to the detail of `reason`.
fn about(topic: &str, partition: Option<usize>, reason: &Reason) -> Reason {
    let partition = partition.map(|index| format!(", partition {index}")).unwrap_or_default();
    let detail = reason.detail.as_deref().unwrap_or_default();
    Reason::of_this_node(reason.word, &format!("Kafka topic {topic}{partition}: {detail}"))
}
