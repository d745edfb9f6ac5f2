//! Which pairs of features and faults have met in a set of runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::escaped;
use crate::chaos::plan::{Mode, Plan};

/// The pairs that the plans of this many seeds have are taken as all that can meet.
const SAMPLED_SEEDS: u64 = 3_000;

/// For each pair of labels that can meet, the number of runs in which it did.
pub struct Pairs {
    labels: Vec<String>,
    /// By the indexes of the two labels, the smaller one first.
    runs: BTreeMap<(usize, usize), usize>,
}

impl Pairs {
    pub fn of<'a>(played: impl Iterator<Item = &'a Plan>) -> Self {
        let sampled = (0..SAMPLED_SEEDS).map(|seed| (Plan::of_seed(seed, Mode::Short).labels(), 0));
        let plans: Vec<_> = sampled.chain(played.map(|plan| (plan.labels(), 1))).collect();
        let labels = Vec::from_iter(BTreeSet::from_iter(plans.iter().flat_map(|it| it.0.clone())));
        let mut runs = BTreeMap::new();
        for (plan, count) in plans {
            let indexes =
                Vec::from_iter(plan.iter().filter_map(|it| labels.binary_search(it).ok()));
            for (at, first) in indexes.iter().enumerate() {
                indexes[at + 1..]
                    .iter()
                    .for_each(|it| *runs.entry((*first, *it)).or_default() += count);
            }
        }
        Self { labels, runs }
    }

    #[must_use]
    pub fn summary(&self) -> String {
        let met = self.runs.iter().filter(|(_, runs)| **runs > 0).map(|(pair, _)| pair);
        let mut text = format!(
            "{} of {} pairs of features and faults have met.",
            met.clone().count(),
            self.runs.len()
        );
        let drawn: BTreeSet<_> = met.flat_map(|(first, second)| [*first, *second]).collect();
        let absent = (0..self.labels.len()).filter(|at| !drawn.contains(at));
        let absent = Vec::from_iter(absent.map(|at| self.labels[at].as_str()));
        if !absent.is_empty() {
            let _ = write!(text, "\nIn no run: {}", absent.join(" "));
        }
        text
    }

    /// An HTML table with a row and a column for each label.
    pub(super) fn matrix(&self) -> String {
        let labels = Vec::from_iter(self.labels.iter().map(|label| escaped(label)));
        let mut html = format!(
            "<style>#pairs{{font-size:9px;border-spacing:1px}}#pairs th{{font-weight:400;white-space:nowrap}}\
             #pairs thead th{{writing-mode:vertical-rl}}#pairs td{{text-align:center}}#pairs th{{text-align:right}}\
             .met{{background:#9d9}}.open{{background:#fcb}}</style><p>Green: the number of runs that \
             had both. Red: none had both. White: no plan has both.</p>\
             <table id='pairs'><thead><tr><th><th>{}<tbody>",
            labels.join("<th>")
        );
        for (row, label) in labels.iter().enumerate() {
            let _ = write!(html, "<tr><th>{label}");
            for (column, other) in labels.iter().enumerate() {
                let _ = match self.runs.get(&(row.min(column), row.max(column))) {
                    None => write!(html, "<td>"),
                    Some(0) => write!(html, "<td class='open' title='{label} + {other}'>"),
                    Some(runs) => write!(html, "<td class='met' title='{label} + {other}'>{runs}"),
                };
            }
        }
        html + "</table>"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_labels_of_the_same_run_have_met() {
        let pairs = Pairs::of([Plan::classes(0), Plan::sink_outage(0, 1)].iter());
        let matrix = pairs.matrix();
        assert!(matrix.contains("'met' title='http + kafka'>1"));
        assert!(matrix.contains("'met' title='lost-disk + nodes-3'>2"));
        assert!(matrix.contains("'open' title='classes + kafka'"));
        assert!(!matrix.contains("nodes-1 + nodes-3") && pairs.summary().contains(" small-disk "));
    }
}
