//! The samples of one node: which messages each one counts, and when it ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_topic::matches;

use super::tally::Tally;

/// Maximum number of samples that count at the same time.
pub const RUNNING_MAX: usize = 4;
/// Maximum number of samples, including those that have ended. The oldest of these gives way.
pub(super) const SAMPLES_MAX: usize = 8;
/// A sample stops if it is not read for this long.
pub(super) const UNREAD_LIMIT: Duration = Duration::from_secs(15);
/// How long a sample can be read after its end.
pub(super) const RETENTION: Duration = Duration::from_secs(60);
/// Longer names are cut, which bounds the size of a row.
const NAME_BYTES_MAX: usize = 256;

/// The other end of a link, by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remote<Name = String> {
    Link(Name),
    Site(Name),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Direction {
    /// Published in this cluster, by any source.
    Published,
    /// Sent to a remote.
    Out,
    /// Received from a remote.
    In,
}

/// What a sample counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub duration: Duration,
    /// `None` for all that is published in the cluster.
    pub remote: Option<Remote>,
    /// Topics with more levels are counted together, as `their/first/levels/#`.
    pub levels: Option<usize>,
    pub filter: Option<String>,
}

impl Spec {
    fn remote(&self) -> Option<Remote<&str>> {
        self.remote.as_ref().map(|remote| match remote {
            Remote::Link(name) => Remote::Link(&**name),
            Remote::Site(name) => Remote::Site(&**name),
        })
    }

    /// The tallies with which a sample starts.
    fn empty_tallies(&self) -> Vec<(Direction, Tally)> {
        let directions: &[Direction] = match self.remote {
            Some(_) => &[Direction::Out, Direction::In],
            None => &[Direction::Published],
        };
        directions.iter().map(|it| (*it, Tally::default())).collect()
    }

    /// Sets `name` to that of the row in which `topic` counts.
    fn write_name(&self, topic: &str, name: &mut String) {
        let last_slash = |levels: usize| topic.match_indices('/').nth(levels.saturating_sub(1));
        let (start, end) = match self.levels.and_then(last_slash) {
            Some((at, _)) => (&topic[..at], "/#"),
            None => (topic, ""),
        };
        name.clear();
        if start.len() <= NAME_BYTES_MAX {
            return name.extend([start, end]);
        }
        let cut = (0..=NAME_BYTES_MAX).rfind(|at| start.is_char_boundary(*at)).unwrap_or(0);
        name.extend([&start[..cut], "…"]);
    }
}

/// The state of a sample in a cluster is the greatest among its nodes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum State {
    Finished,
    /// Stopped early, because it was not read.
    Abandoned,
    Running,
}

/// What one node has counted for a sample.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Part {
    pub spec: Spec,
    pub state: State,
    pub elapsed: Duration,
    pub tallies: Vec<(Direction, Tally)>,
}

impl Part {
    /// Adds the part of another node.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        (self.state, self.elapsed) = (self.state.max(other.state), self.elapsed.max(other.elapsed));
        for ((_, ours), (_, theirs)) in self.tallies.iter_mut().zip(other.tallies) {
            ours.merge(theirs);
        }
        self
    }
}

#[derive(Debug)]
struct Sample {
    id: String,
    part: Part,
    started_at: Instant,
    read_at: Instant,
    /// A buffer for the name of a row, which spares each message an allocation.
    name: String,
}

impl Sample {
    fn is_running(&self) -> bool {
        self.part.state == State::Running
    }

    fn ends_at(&self) -> Instant {
        self.started_at + self.part.spec.duration
    }

    /// When a running sample stops, or a stopped one is discarded.
    fn deadline(&self) -> Instant {
        match self.is_running() {
            true => self.ends_at().min(self.read_at + UNREAD_LIMIT),
            false => self.started_at + self.part.elapsed + RETENTION,
        }
    }

    fn advance(&mut self, now: Instant) {
        if self.is_running() {
            self.part.elapsed = now.saturating_duration_since(self.started_at);
            if now >= self.ends_at() {
                self.part.state = State::Finished;
            } else if now >= self.deadline() {
                self.part.state = State::Abandoned;
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct Sampler {
    is_on: AtomicBool,
    samples: Mutex<Vec<Sample>>,
}

impl Sampler {
    #[must_use]
    pub const fn new() -> Self {
        Self { is_on: AtomicBool::new(false), samples: Mutex::new(Vec::new()) }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Stops and discards the samples that are due, and then makes a change.
    fn at<T>(&self, now: Instant, change: impl FnOnce(&mut Vec<Sample>) -> T) -> T {
        let mut samples = self.samples.lock();
        samples.iter_mut().for_each(|it| it.advance(now));
        samples.retain(|it| now < it.deadline());
        let result = change(&mut samples);
        self.is_on.store(samples.iter().any(Sample::is_running), Ordering::Relaxed);
        result
    }

    /// Starts a sample, unless too many are running. The caller must then call [`Self::check`].
    pub fn start(&self, id: &str, spec: Spec, now: Instant) -> bool {
        self.at(now, |samples| {
            if samples.iter().filter(|it| it.is_running()).count() >= RUNNING_MAX {
                return false;
            }
            let oldest = samples.iter().position(|it| !it.is_running());
            if let Some(index) = oldest.filter(|_| samples.len() >= SAMPLES_MAX) {
                samples.remove(index);
            }
            let tallies = spec.empty_tallies();
            let part = Part { spec, state: State::Running, elapsed: Duration::ZERO, tallies };
            let (id, name) = (id.to_owned(), String::new());
            samples.push(Sample { id, part, started_at: now, read_at: now, name });
            true
        })
    }

    /// Ends what is due. Returns when to call it again, or `None` once the sample is discarded.
    pub fn check(&self, id: &str, now: Instant) -> Option<Instant> {
        self.at(now, |samples| samples.iter().find(|it| it.id == id).map(Sample::deadline))
    }

    /// Returns the counts so far, and keeps the sample running.
    pub fn read(&self, id: &str, now: Instant) -> Option<Part> {
        self.at(now, |samples| {
            let sample = samples.iter_mut().find(|it| it.id == id)?;
            sample.read_at = now;
            Some(sample.part.clone())
        })
    }

    /// Discards a sample. Returns whether it existed.
    pub fn discard(&self, id: &str, now: Instant) -> bool {
        self.at(now, |samples| {
            let index = samples.iter().position(|it| it.id == id);
            index.map(|index| samples.remove(index)).is_some()
        })
    }

    /// Whether a running sample counts the messages of `remote`.
    pub fn watches(&self, remote: Remote<&str>) -> bool {
        self.samples
            .lock()
            .iter()
            .any(|it| it.is_running() && it.part.spec.remote() == Some(remote))
    }

    /// Counts a message, with the size of its topic and payload. `remote` is `None` only for
    /// [`Direction::Published`].
    pub fn count(
        &self,
        (direction, remote): (Direction, Option<Remote<&str>>),
        topic: &str,
        payload_bytes: usize,
    ) {
        // The control topics of links are not users' traffic.
        if topic.starts_with("$LINK/") {
            return;
        }
        for sample in self.samples.lock().iter_mut().filter(|it| it.is_running()) {
            let Part { spec, tallies, .. } = &mut sample.part;
            if spec.remote() == remote
                && spec.filter.as_ref().is_none_or(|filter| matches(topic, filter))
                && let Some((_, tally)) = tallies.iter_mut().find(|it| it.0 == direction)
            {
                spec.write_name(topic, &mut sample.name);
                tally.count(&sample.name, (topic.len() + payload_bytes) as u64);
            }
        }
    }
}
