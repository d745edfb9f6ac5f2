//! Checks that a PromQL query uses only metrics and labels that exist.

use promql_parser::label::{MatchOp, Matcher};
use promql_parser::parser::{self, Expr, VectorSelector};
use promql_parser::util::{ExprVisitor, walk_expr};

use super::exposition::Exposition;

/// Labels that Prometheus itself adds.
const PROMETHEUS_LABELS: [&str; 2] = ["instance", "job"];

/// # Errors
/// Fails if the query is not valid PromQL, or uses a metric or label that is not exported.
pub(crate) fn check(query: &str, exported: &Exposition) -> anyhow::Result<()> {
    let parsed = parser::parse(query).map_err(|error| anyhow::anyhow!("{query}: {error}"))?;
    let mut names = Names { exported, query, seen: 0 };
    walk_expr(&mut names, &parsed)?;
    anyhow::ensure!(names.seen > 0, "{query} names no metric");
    Ok(())
}

struct Names<'a> {
    exported: &'a Exposition,
    query: &'a str,
    seen: usize,
}

impl ExprVisitor for Names<'_> {
    type Error = anyhow::Error;

    fn pre_visit(&mut self, expr: &Expr) -> anyhow::Result<bool> {
        match expr {
            Expr::VectorSelector(selector) => self.selector(selector)?,
            Expr::MatrixSelector(matrix) => self.selector(&matrix.vs)?,
            Expr::Aggregate(aggregate) => {
                if let Some(parser::LabelModifier::Include(labels)) = &aggregate.modifier {
                    let metrics = self.exported;
                    let known = |label: &String| {
                        PROMETHEUS_LABELS.contains(&label.as_str())
                            || metrics.families.values().any(|f| f.labels.contains_key(label))
                    };
                    let unknown: Vec<_> = labels.labels.iter().filter(|l| !known(l)).collect();
                    anyhow::ensure!(unknown.is_empty(), "{}: labels {unknown:?}", self.query);
                }
            }
            _ => {}
        }
        Ok(true)
    }
}

impl Names<'_> {
    fn selector(&mut self, selector: &VectorSelector) -> anyhow::Result<()> {
        self.seen += 1;
        let query = self.query;
        let name = selector.name.as_deref().unwrap_or_default();
        if name == "up" {
            return Ok(());
        }
        let family = self.exported.family_of(name);
        let family = family.and_then(|name| self.exported.families.get(&name));
        let family = family.ok_or_else(|| anyhow::anyhow!("{query}: no node exports {name:?}"))?;
        for Matcher { op, name: label, value } in &selector.matchers.matchers {
            let values = family.labels.get(label);
            let given = PROMETHEUS_LABELS.contains(&label.as_str());
            anyhow::ensure!(given || values.is_some(), "{query}: {name} has no label {label}");
            let exact = *op == MatchOp::Equal && !given;
            let there = values.is_some_and(|values| values.contains(value));
            anyhow::ensure!(!exact || there, "{query}: {label} of {name} is never {value:?}");
        }
        Ok(())
    }
}

#[test]
fn promql_checker_rejects_queries_with_unknown_metrics_or_labels() {
    let text = "# HELP a A.\n# TYPE a gauge\na{state=\"x\"} 1\n\
                # HELP h H.\n# TYPE h histogram\nh_bucket{le=\"+Inf\"} 0\nh_sum 0\nh_count 0\n";
    let exported = Exposition::parse(text).unwrap();
    for good in ["sum by (state) (a)", "a{state=\"x\", instance=~\".*\"}", "rate(h_sum[5m])"] {
        check(good, &exported).unwrap();
    }
    for bad in ["b", "a{state=\"y\"}", "a{other=\"x\"}", "sum by (other) (a)", "a +", "h_total"] {
        assert!(check(bad, &exported).is_err(), "{bad}");
    }
}
