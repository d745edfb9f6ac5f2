//! Converts counters to rates at fixed time steps, and merges the samples of all nodes. This module
//! does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_api_model::HistoryView;

/// Maximum number of links in one sample, not counting idle links. Beyond it, the least busy links
/// are omitted and show a gap.
const LINKS_MAX: usize = 64;

/// The name of a metric, and the function that combines its values from two nodes.
type Column = (&'static str, fn(f32, f32) -> f32);
const SUM: fn(f32, f32) -> f32 = |a, b| a + b;
pub(crate) const TOTALS: [Column; 4] =
    [("published", SUM), ("sent", SUM), ("received", SUM), ("clients", SUM)];
pub(crate) const OF_LINK: [Column; 7] = [
    ("sent", SUM),
    ("received", SUM),
    ("buffered", SUM),
    ("lag_ms", f32::max),
    ("p50_us", f32::max),
    ("p95_us", f32::max),
    ("p99_us", f32::max),
];

/// A node's counters and gauges at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reading {
    pub(crate) unix_ms: u64,
    /// Monotonic time of the reading. Rates are computed from it, so that changes of the wall clock
    /// do not affect them.
    pub(crate) uptime: Duration,
    pub(crate) published: u64,
    pub(crate) clients: usize,
    /// The number of members that this node considers running, including itself.
    pub(crate) running: usize,
    pub(crate) links: BTreeMap<Arc<str>, LinkReading>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct LinkReading {
    pub(crate) sent: u64,
    pub(crate) received: u64,
    pub(crate) buffered: u64,
    pub(crate) lag_ms: u64,
    pub(crate) latency_us: Option<[u64; 3]>,
    /// The metrics of the link and its traffic classes that have no field of their own, by name.
    /// Names that end in `_per_s` hold counters, which are converted to rates.
    pub(crate) named: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct LinkSample {
    sent: f32,
    received: f32,
    buffered: f32,
    lag_ms: f32,
    latency_us: Option<[f32; 3]>,
    /// The metrics of the link and its traffic classes that have no field of their own, by name.
    /// Zeros are omitted.
    named: Box<[(Arc<str>, f32)]>,
}

impl LinkSample {
    fn load(&self) -> f32 {
        self.sent + self.received + self.buffered
    }

    /// The sample's values in the column order of [`OF_LINK`].
    fn values(&self) -> Vec<f32> {
        let always = [self.sent, self.received, self.buffered, self.lag_ms];
        always.into_iter().chain(self.latency_us.into_iter().flatten()).collect()
    }
}

#[derive(Debug)]
struct Sample {
    at_ms: u64,
    running: usize,
    totals: [f32; TOTALS.len()],
    links: Box<[(Arc<str>, LinkSample)]>,
}

impl Sample {
    fn between(before: &Reading, now: &Reading, at_ms: u64) -> Self {
        let seconds = now.uptime.saturating_sub(before.uptime).as_secs_f32().max(0.001);
        // If a link's counter decreased, it was reset and has counted from zero since then.
        let rate = |old: u64, new: u64| new.checked_sub(old).unwrap_or(new) as f32 / seconds;
        let link = |(name, new): (&Arc<str>, &LinkReading)| {
            let old = before.links.get(name).cloned().unwrap_or_default();
            let named = new.named.iter().map(|(name, value)| match name.ends_with("_per_s") {
                true => (name.clone(), rate(old.named.get(name).copied().unwrap_or(0), *value)),
                false => (name.clone(), *value as f32),
            });
            let sample = LinkSample {
                sent: rate(old.sent, new.sent),
                received: rate(old.received, new.received),
                buffered: new.buffered as f32,
                lag_ms: new.lag_ms as f32,
                latency_us: new.latency_us.map(|all| all.map(|one| one as f32)),
                named: named.filter(|(_, value)| *value > 0.0).collect(),
            };
            (sample != LinkSample::default()).then(|| (name.clone(), sample))
        };
        let mut links: Vec<_> = now.links.iter().filter_map(link).collect();
        let totals = [
            now.published.saturating_sub(before.published) as f32 / seconds,
            links.iter().fold(0.0, |sum, (_, link)| sum + link.sent),
            links.iter().fold(0.0, |sum, (_, link)| sum + link.received),
            now.clients as f32,
        ];
        links.sort_by(|a, b| b.1.load().total_cmp(&a.1.load()));
        links.truncate(LINKS_MAX);
        Self { at_ms, running: now.running, totals, links: links.into() }
    }

    fn values(&self, link: Option<&str>) -> Vec<f32> {
        let Some(link) = link else { return self.totals.to_vec() };
        let idle = (self.links.len() < LINKS_MAX).then(LinkSample::default);
        self.of(link).or(idle.as_ref()).map(LinkSample::values).unwrap_or_default()
    }

    fn of(&self, link: &str) -> Option<&LinkSample> {
        self.links.iter().find(|(name, _)| &**name == link).map(|(_, sample)| sample)
    }
}

/// One node's metrics history, as sent to the node that answers the REST request. A row is a time
/// and the values at that time; it omits trailing values that were not measured.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Points {
    now_ms: u64,
    rows: Vec<(u64, Vec<f32>)>,
    /// The number of running members at each time. A sum needs that many rows.
    running: Vec<(u64, usize)>,
    /// The (time, value) points of further link and traffic class metrics, by series name. The
    /// value is zero at times that are not listed.
    named: BTreeMap<String, Vec<(u64, f32)>>,
}

impl Points {
    /// For the history of one node, which needs no rows of the others.
    pub(crate) fn alone(self) -> Self {
        Self { running: Vec::new(), ..self }
    }
}

/// A ring buffer with at most one sample per `step_ms`, covering the last `span_ms`.
#[derive(Debug)]
pub(crate) struct Ring {
    step_ms: u64,
    span_ms: u64,
    last: Option<Reading>,
    samples: VecDeque<Sample>,
}

impl Ring {
    pub(crate) fn new(step_ms: u64, span_ms: u64) -> Self {
        Self { step_ms, span_ms, last: None, samples: VecDeque::new() }
    }

    pub(crate) fn note(&mut self, reading: &Reading) {
        let step = reading.unix_ms / self.step_ms;
        if self.last.as_ref().is_some_and(|last| last.unix_ms / self.step_ms == step) {
            return;
        }
        let Some(before) = self.last.replace(reading.clone()) else { return };
        let at_ms = step * self.step_ms;
        // Also drop samples that lie in the future, which happens when the clock is set back.
        self.samples.retain(|old| old.at_ms < at_ms && at_ms - old.at_ms < self.span_ms);
        self.samples.push_back(Sample::between(&before, reading, at_ms));
    }

    pub(crate) fn points(&self, now_ms: u64, link: Option<&str>) -> Points {
        let rows = self.samples.iter().map(|sample| (sample.at_ms, sample.values(link)));
        let mut named = BTreeMap::<String, Vec<_>>::new();
        for sample in &self.samples {
            for (name, value) in
                link.and_then(|link| sample.of(link)).iter().flat_map(|it| &it.named)
            {
                named.entry(name.to_string()).or_default().push((sample.at_ms, *value));
            }
        }
        let running = self.samples.iter().map(|sample| (sample.at_ms, sample.running)).collect();
        Points { now_ms, rows: rows.collect(), running, named }
    }
}

/// Merges the nodes' samples, aligned to the requesting node's clock. The result ends at the last
/// step that all nodes have sampled, because a partial sum would look like a drop in traffic. For
/// the same reason, a step has no values if it lacks the sample of a node that was running then.
pub(crate) fn merge(
    nodes: impl Iterator<Item = Points>,
    columns: &[Column],
    now_ms: u64,
    step_ms: u64,
    span_ms: u64,
) -> HistoryView {
    let mut steps = BTreeMap::<u64, Vec<Vec<f32>>>::new();
    let (mut named, mut end) = (BTreeMap::<String, BTreeMap<u64, f32>>::new(), now_ms);
    let mut running = BTreeMap::<u64, usize>::new();
    for node in nodes {
        let behind_ms = now_ms.wrapping_sub(node.now_ms).cast_signed();
        let shift = behind_ms - behind_ms % step_ms.cast_signed();
        end = node.rows.last().map_or(end, |(at, _)| end.min(at.saturating_add_signed(shift)));
        for (at, values) in node.rows {
            steps.entry(at.saturating_add_signed(shift)).or_default().push(values);
        }
        for (at, count) in node.running {
            let most = running.entry(at.saturating_add_signed(shift)).or_default();
            *most = count.max(*most);
        }
        for (name, values) in node.named {
            let is_time = name.ends_with("lag_ms") || name.ends_with("drain_s");
            let (combine, known) =
                (if is_time { f32::max } else { SUM }, named.entry(name).or_default());
            for (at, value) in values {
                let known = known.entry(at.saturating_add_signed(shift)).or_default();
                *known = combine(*known, value);
            }
        }
    }
    let first = steps.range(now_ms.saturating_sub(span_ms)..).next().map(|(at, _)| *at);
    let times = std::iter::successors(first, |at| at.checked_add(step_ms));
    let times: Vec<u64> = times.take_while(|at| *at <= end).collect();
    let is_partial = |at: &u64| {
        let measured = steps.get(at).into_iter().flatten().filter(|row| !row.is_empty()).count();
        measured > 0 && running.get(at).is_some_and(|running| measured < *running)
    };
    let incomplete = Vec::from_iter(times.iter().copied().filter(is_partial));
    for at in &incomplete {
        steps.remove(at);
    }
    let series = columns.iter().enumerate().map(|(index, (name, combine))| {
        let value =
            |at| steps.get(at)?.iter().filter_map(|row| row.get(index).copied()).reduce(combine);
        ((*name).to_owned(), times.iter().map(value).collect())
    });
    let named = named.into_iter().map(|(name, values)| {
        let is_measured =
            |at| steps.get(at).is_some_and(|rows| rows.iter().any(|row| !row.is_empty()));
        let value = |at| is_measured(at).then(|| values.get(at).copied().unwrap_or(0.0));
        (name, times.iter().map(value).collect())
    });
    let series = series.chain(named).collect();
    HistoryView { step_ms, series, times, incomplete, unreachable: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a ring from readings taken one second apart, each given as (wall clock in seconds,
    /// value of all counters).
    fn ring(readings: impl IntoIterator<Item = (u64, u64)>) -> Ring {
        let mut ring = Ring::new(1_000, 10_000);
        for (uptime, (wall, count)) in (0..).zip(readings) {
            let named = [("class/a/lag_ms".into(), 7), ("line_bytes_per_s".into(), count)].into();
            let link = LinkReading { sent: count, lag_ms: 7, named, ..LinkReading::default() };
            let (uptime, links) = (Duration::from_secs(uptime), [("eu".into(), link)].into());
            ring.note(&Reading {
                unix_ms: wall * 1_000,
                uptime,
                published: count,
                clients: 1,
                running: 2,
                links,
            });
        }
        ring
    }

    #[test]
    fn ring_drops_samples_older_than_its_span() {
        assert_eq!(ring((0..100).map(|n| (n, n))).samples.len(), 10);
    }

    #[test]
    fn counter_reset_or_clock_step_back_causes_no_spike_in_the_rates() {
        let rows = ring([(1, 0), (2, 500), (3, 4), (9, 8), (4, 12)]).points(0, Some("eu")).rows;
        let sent: Vec<_> = rows.iter().map(|(at, values)| (*at, values[0])).collect();
        assert_eq!(sent, [(2_000, 500.0), (3_000, 4.0), (4_000, 4.0)]);
    }

    #[test]
    fn merge_with_skewed_clocks_returns_only_times_that_all_nodes_have_sampled() {
        let here = ring([(1, 0), (2, 5), (3, 10), (4, 15)]).points(4_000, Some("eu"));
        let ahead = ring([(61, 0), (62, 1), (63, 2)]).points(64_000, Some("eu"));
        let view = merge([here, ahead].into_iter(), &OF_LINK, 4_000, 1_000, 10_000);
        assert_eq!(view.times, [2_000, 3_000]);
        assert_eq!(view.series["sent"], [Some(6.0); 2]);
        assert_eq!(view.series["line_bytes_per_s"], [Some(6.0); 2]);
        assert_eq!(view.series["class/a/lag_ms"], [Some(7.0); 2]);
        assert_eq!((view.series["lag_ms"][0], view.series["p50_us"][0]), (Some(7.0), None));
    }

    #[test]
    fn times_before_the_restart_of_a_node_have_no_sum() {
        let points = |from| ring((from..=4).map(|n| (n, n))).points(4_000, None);
        let view = merge([points(1), points(3)].into_iter(), &TOTALS, 4_000, 1_000, 10_000);
        assert_eq!(view.series["clients"], [None, None, Some(2.0)]);
        assert_eq!(view.incomplete, [2_000, 3_000]);
        let view = merge([points(1).alone()].into_iter(), &TOTALS, 4_000, 1_000, 10_000);
        assert_eq!(view.series["clients"], [Some(1.0); 3]);
    }

    #[test]
    fn times_in_which_a_node_was_down_have_the_sum_of_the_others() {
        let mut survivor = ring((1..=4).map(|n| (n, n)));
        survivor.samples.back_mut().unwrap().running = 1;
        let view = merge([survivor.points(4_000, None)].into_iter(), &TOTALS, 4_000, 1_000, 10_000);
        assert_eq!(view.series["clients"], [None, None, Some(1.0)]);
    }

    #[test]
    fn sample_of_too_many_links_omits_the_least_busy_but_counts_them_in_the_total() {
        let link =
            |sent: u64| (sent.to_string().into(), LinkReading { sent, ..LinkReading::default() });
        let (uptime, links) = (Duration::from_secs(1), (1..=100).map(link).collect());
        let sample = Sample::between(
            &Reading::default(),
            &Reading { uptime, links, ..Reading::default() },
            0,
        );
        assert_eq!((sample.totals[1], sample.values(Some("100"))[0]), (5_050.0, 100.0));
        assert!(sample.values(Some("1")).is_empty());
    }
}
