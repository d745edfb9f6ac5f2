//! Parses the Prometheus text format, and generates the metrics reference from the result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::Context;

/// A metric: all samples of one name.
#[derive(Debug, Default)]
pub(crate) struct Family {
    pub(crate) kind: String,
    pub(crate) help: String,
    /// Label names, each with the values seen for it.
    pub(crate) labels: BTreeMap<String, BTreeSet<String>>,
}

/// Metrics by name.
#[derive(Debug, Default)]
pub(crate) struct Exposition {
    pub(crate) families: BTreeMap<String, Family>,
}

impl Exposition {
    /// # Errors
    /// The first line that does not follow the format, or a metric without type, help or samples.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut all = Self::default();
        let mut sampled = BTreeSet::new();
        for line in text.lines() {
            let mut words = line.splitn(4, ' ');
            if line.starts_with("# ") {
                let (_, what) = (words.next(), words.next().unwrap_or_default());
                let name = words.next().with_context(|| line.to_owned())?;
                let family = all.families.entry(name.to_owned()).or_default();
                let rest = words.next().with_context(|| line.to_owned())?.to_owned();
                if what == "TYPE" {
                    family.kind = rest
                } else {
                    family.help = rest
                }
                continue;
            }
            sampled.insert(all.sample(line)?);
        }
        for (name, family) in &all.families {
            anyhow::ensure!(!family.kind.is_empty(), "{name} has no type");
            anyhow::ensure!(!family.help.is_empty(), "{name} has no help");
            anyhow::ensure!(sampled.contains(name), "{name} has no samples");
        }
        Ok(all)
    }

    fn sample(&mut self, line: &str) -> anyhow::Result<String> {
        let (series, value) = line.rsplit_once(' ').with_context(|| line.to_owned())?;
        value.parse::<f64>().with_context(|| line.to_owned())?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let name = self.family_of(name).with_context(|| format!("no type before: {line}"))?;
        let labels = labels.strip_suffix('}').with_context(|| line.to_owned())?;
        let family = self.families.get_mut(&name).with_context(|| line.to_owned())?;
        // Splitting on commas is safe, because no label value in these tests contains one.
        for label in labels.split(',').filter(|label| !label.is_empty()) {
            let (label, value) = label.split_once('=').with_context(|| line.to_owned())?;
            family.labels.entry(label.to_owned()).or_default().insert(value.replace('"', ""));
        }
        Ok(name)
    }

    /// Returns the metric that a sample belongs to, removing a histogram's `_bucket`, `_sum` or
    /// `_count`.
    pub(crate) fn family_of(&self, sample: &str) -> Option<String> {
        if self.families.contains_key(sample) {
            return Some(sample.to_owned());
        }
        let parts = ["_bucket", "_sum", "_count"];
        let base = parts.iter().find_map(|part| sample.strip_suffix(part))?;
        let family = self.families.get(base)?;
        (family.kind == "histogram").then(|| base.to_owned())
    }

    /// Generates the text of docs/metrics.md.
    pub(crate) fn reference(&self) -> String {
        let mut out = INTRODUCTION.to_owned();
        let groups = [
            ("Links", "spanmq_cluster_link_"),
            ("Sites, at their hub", "spanmq_site"),
            ("Cluster", "spanmq_cluster_"),
            ("Cluster, Raft", "spanmq_raft_"),
            ("Backlogs", "spanmq_backlog_"),
            ("Process", "spanmq_process_"),
            ("Broker", "spanmq_"),
        ];
        for (title, prefix) in groups {
            let _ = write!(out, "\n## {title}\n\n| metric | type | labels | meaning |\n");
            out += "|---|---|---|---|\n";
            for (name, family) in &self.families {
                let first = groups.iter().find(|(_, prefix)| name.starts_with(prefix));
                if first.is_some_and(|(_, first)| *first == prefix) {
                    let (kind, help) = (&family.kind, &family.help);
                    let labels = labels(family);
                    let _ = writeln!(out, "| `{name}` | {kind} | {labels} | {help} |");
                }
            }
        }
        out
    }
}

/// Formats a metric's label names, with the values of those labels that have a fixed set.
fn labels(family: &Family) -> String {
    let label = |(name, values): (&String, &BTreeSet<String>)| {
        let values: Vec<String> = values.iter().map(|value| format!("`{value}`")).collect();
        match name.as_str() {
            "state" | "reason" | "result" => format!("`{name}`: {}", values.join(" ")),
            _ => format!("`{name}`"),
        }
    };
    family.labels.iter().map(label).collect::<Vec<_>>().join(", ")
}

const INTRODUCTION: &str = "\
# Metrics

Each node serves these metrics at `GET /api/v5/prometheus/stats`, in the Prometheus text format 0.0.4. \
This page is generated from a running node's response; do not edit it. \
[Operations](operations.md#monitoring) shows how to set up scraping, and \
[deploy/grafana](../deploy/grafana) has a dashboard and alert rules.

- The endpoint needs an API key with the role `viewer`; the scope `monitoring` is enough. It works \
without a quorum.
- Counters reset to 0 when a node starts. Times are in seconds, and sizes in bytes.
- Client IDs and topics are never labels, so the number of series stays small.
- For a cluster total, sum over the nodes. If a metric is described as *the same on all nodes*, take \
the maximum instead.
- `spanmq_cluster_link_forward_failed_total` gets an additional `reason` for each code with which the \
remote has refused a message.
";
