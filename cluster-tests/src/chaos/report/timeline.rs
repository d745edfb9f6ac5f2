//! `report.html`: a self-contained page with a timeline. It has rows for each node, the links, the
//! routes and the publishes.

use std::fmt::Write as _;

use serde_json::Value;

use super::Done;
use super::{details, escaped};
use crate::chaos::history::{Event, Kind, Op, faults, operations, phase};

const WIDTH: u64 = 1_200;
/// Width of the left margin, which holds the row labels.
const MARGIN: u64 = 60;
const ROW: u64 = 34;
/// Height of a fault label. The labels are spread over `NAME_ROWS` lines.
const NAME: u64 = 13;
const NAME_ROWS: u64 = 5;
/// Maximum number of marks drawn per kind. More would slow the page down and add no information.
const DOTS_MAX: usize = 4_000;
/// The width, in microseconds of the timeline, of the mark for one sample of a node's Raft state.
const SAMPLE_US: u64 = 280_000;

pub(super) fn page(done: &Done, history: &[Event]) -> String {
    let end = history.last().map_or(1, |event| event.t_us).max(1);
    let mut nodes: Vec<&str> =
        history.iter().map(|e| e.node.as_str()).filter(|n| !n.is_empty()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    // Below the node rows, reserve one row per link direction if there is a link. The row for
    // routes follows them.
    let links = 2 * u64::from(nodes.iter().any(|node| node.starts_with("b/")));
    let below = nodes.len() as u64 + links;
    let bottom = ROW * (below + 3) + ROW / 2;
    // The fault labels are drawn below the chart of publishes, and the time axis below the labels.
    let names = bottom + NAME;
    let height = names + NAME * (NAME_ROWS + 1);
    let mut svg = String::new();
    bands(&mut svg, history, end, names);
    axes(&mut svg, end, bottom, height);
    node_rows(&mut svg, history, &nodes, end);
    crossings(&mut svg, history, end, ROW * (nodes.len() as u64 + 1) - ROW / 2);
    routes(&mut svg, history, end, ROW * (below + 1) - ROW / 2);
    dots(&mut svg, history, end, bottom);
    if let Some(first) = done.findings.violations.first() {
        let x = place(first.at_us, end);
        let _ = write!(
            svg,
            "<line x1='{x}' x2='{x}' y1='0' y2='{bottom}' stroke='#c00' stroke-width='2'/>\
             <text x='{x}' y='{bottom}' dx='4' dy='-62' fill='#c00'>first violation: {:?}</text>",
            first.promise
        );
    }
    format!(
        "<!doctype html><meta charset='utf-8'><title>SpanMQ chaos, seed {seed}</title>\
         <style>body{{font:14px system-ui,sans-serif;margin:2em;max-width:1300px}}\
         svg{{border:1px solid #ccc;font-size:11px}}pre{{white-space:pre-wrap}}\
         td,th{{text-align:left;padding:2px 1em 2px 0;vertical-align:top}}.no{{color:#a60}}</style>\
         <h1>SpanMQ chaos: seed {seed}, {verdict:?}</h1><p>{counts}</p>\
         <p>A replay repeats the plan, not the interleaving of threads and packets.</p>\
         <svg width='{width}' height='{height}'>{svg}</svg>\
         <p>One row per node: green = responding, dark green = leader, red = killed, yellow = \
         paused, white = not responding. Then messages delivered over a link, and subscribes \
         (grey) and unsubscribes (black), until the route tables converged (green line). Grey bands: \
         faults. Bottom: publishes, by latency (log scale, 1 ms to 10 s); red = refused, \
         orange = outcome unknown.</p><pre>{details}</pre>{table}\
         <details><summary>Plan</summary><pre>{plan}</pre></details>",
        seed = done.plan.seed,
        verdict = done.findings.verdict,
        width = MARGIN + WIDTH + 10,
        counts = counts(done),
        table = table(history),
        details = escaped(&details(done)),
        plan = escaped(&serde_json::to_string_pretty(&done.plan).unwrap_or_default()),
    )
}

fn counts(done: &Done) -> String {
    let counts = &done.findings.counts;
    format!(
        "{} operations succeeded, {} were refused, {} have an unknown outcome. Of {} deliveries {} \
         were duplicates; {} messages were lost, {} arrived out of order. The longest time without an \
         acknowledgement was {} ms.",
        counts.ok,
        counts.refused,
        counts.unknown,
        counts.deliveries,
        counts.duplicates,
        counts.lost,
        counts.order_breaks,
        counts.longest_pause_ms
    )
}

/// Renders an HTML table with the name, time, affected nodes and actual effect of each fault.
fn table(history: &[Event]) -> String {
    let mut rows = String::new();
    for (from, until, event) in faults(history) {
        let healed = history.iter().find(|e| e.op == Op::Healed && e.key == event.key);
        let effective = healed.is_some_and(|event| event.flag("effective"));
        let did = healed
            .map_or_else(|| "did not end".to_owned(), |e| format_details(&e.value["details"]));
        let nodes = event.value["affected"].as_array().into_iter().flatten();
        let nodes: Vec<&str> = nodes.filter_map(|node| node.as_str()).collect();
        let ended = if until == u64::MAX { from } else { until };
        let _ = write!(
            rows,
            "<tr class='{}'><td>{}</td><td>{:.1}–{:.1} s</td><td>{}</td><td>{}</td></tr>",
            if effective { "" } else { "no" },
            escaped(event.value["fault"].as_str().unwrap_or_default()),
            from as f64 / 1e6,
            ended as f64 / 1e6,
            escaped(&nodes.join(", ")),
            escaped(&did),
        );
    }
    format!("<table><tr><th>fault<th>when<th>on<th>what it did</tr>{rows}</table>")
}

/// Formats a fault's details as `name: value` pairs, omitting null values.
fn format_details(details: &Value) -> String {
    let Some(fields) = details.as_object() else { return String::new() };
    let shown = fields.iter().filter(|(_, value)| !value.is_null());
    let shown = shown.map(|(name, value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        format!("{}: {value}", name.replace('_', " "))
    });
    shown.collect::<Vec<_>>().join("; ")
}

/// Draws the time axis at the bottom and the publish latency axis on the left.
fn axes(svg: &mut String, end: u64, bottom: u64, height: u64) {
    let seconds = end / 1_000_000;
    let step = [5, 10, 20, 60, 300].into_iter().find(|step| seconds / step <= 16).unwrap_or(1_800);
    for second in (0..=seconds / step).map(|number| number * step) {
        let x = place(second * 1_000_000, end);
        let _ = write!(svg, "<text x='{x}' y='{}' fill='#666'>{second} s</text>", height - 4);
    }
    for (power, name) in ["1 ms", "10 ms", "100 ms", "1 s"].into_iter().enumerate() {
        let y = bottom - power as u64 * 2 * ROW / 4;
        let _ = write!(
            svg,
            "<line x1='{MARGIN}' x2='{}' y1='{y}' y2='{y}' stroke='#ddd'/>\
             <text x='2' y='{}' fill='#666'>{name}</text>",
            MARGIN + WIDTH,
            y + 4
        );
    }
}

fn place(at_us: u64, end: u64) -> u64 {
    MARGIN + at_us.min(end) * WIDTH / end
}

fn bands(svg: &mut String, history: &[Event], end: u64, height: u64) {
    for (number, (from, until, event)) in faults(history).into_iter().enumerate() {
        let (x, to) = (place(from, end), place(until, end));
        let name = escaped(event.value["fault"].as_str().unwrap_or_default());
        let _ = write!(
            svg,
            "<rect x='{x}' y='0' width='{}' height='{height}' fill='#999' opacity='.18'>\
             <title>{name}</title></rect><text x='{x}' y='{}'>{name}</text>",
            (to - x).max(1),
            height + NAME * (number as u64 % NAME_ROWS + 1) - 4,
        );
    }
    for name in ["load", "faults", "heal", "drain"] {
        if let Some(at) = phase(history, name) {
            let x = place(at, end);
            let _ = write!(
                svg,
                "<line x1='{x}' x2='{x}' y1='0' y2='{height}' stroke='#36c' stroke-dasharray='4'/>\
                 <text x='{}' y='12' fill='#36c'>{name}</text>",
                x + 2
            );
        }
    }
}

fn node_rows(svg: &mut String, history: &[Event], nodes: &[&str], end: u64) {
    let faults = faults(history);
    let mark = (SAMPLE_US * WIDTH / end).max(2);
    for (row, node) in nodes.iter().enumerate() {
        let y = ROW * (row as u64 + 1) - ROW / 2;
        for (from, until, event) in &faults {
            let Some(colour) = stopped(event, node) else { continue };
            let (x, to) = (place(*from, end), place(*until, end));
            let width = (to - x).max(1);
            let _ =
                write!(svg, "<rect x='{x}' y='{y}' width='{width}' height='14' fill='{colour}'/>");
        }
        for sample in history.iter().filter(|e| e.op == Op::Raft && e.node == **node) {
            let colour = if sample.value["role"] == "leader" { "#064" } else { "#7c9" };
            let x = place(sample.t_us, end);
            let _ =
                write!(svg, "<rect x='{x}' y='{y}' width='{mark}' height='14' fill='{colour}'/>");
        }
        let _ = write!(svg, "<text x='2' y='{}' font-weight='bold'>{node}</text>", y + 11);
    }
}

/// The colour for `node` if this fault killed or paused it.
fn stopped(fault: &Event, node: &str) -> Option<&'static str> {
    let name = fault.value["fault"].as_str()?;
    let hit = fault.value["affected"]
        .as_array()?
        .iter()
        .any(|of| of == node || of == "*" && node.starts_with("a/"));
    let kills = ["N8", "N12", "N13", "N15", "N18", "N19", "N16 link RemoteRestarts"];
    match name {
        _ if !hit => None,
        _ if name.starts_with("N9") => Some("#fd6"),
        _ if kills.iter().any(|kill| name.starts_with(kill)) => Some("#f99"),
        _ => None,
    }
}

/// Draws a mark for each message delivered over a link, in one row per direction.
fn crossings(svg: &mut String, history: &[Event], end: u64, top: u64) {
    for (row, (from, to)) in [("a", "b"), ("b", "a")].into_iter().enumerate() {
        let y = top + ROW * row as u64;
        let publisher = format!("link-{from}-");
        let delivered: Vec<_> = history
            .iter()
            .filter(|e| e.op == Op::Deliver && e.cluster() == to)
            .filter(|e| e.value["p"].as_str().is_some_and(|p| p.starts_with(&publisher)))
            .collect();
        if delivered.is_empty() {
            continue;
        }
        for event in delivered.iter().step_by(delivered.len().div_ceil(DOTS_MAX).max(1)) {
            let x = place(event.t_us, end);
            let _ = write!(svg, "<rect x='{x}' y='{y}' width='2' height='14' fill='#86c'/>");
        }
        let _ = write!(svg, "<text x='2' y='{}' font-weight='bold'>{from} → {to}</text>", y + 11);
    }
}

fn routes(svg: &mut String, history: &[Event], end: u64, y: u64) {
    let of_churn = |e: &&Event| e.kind == Kind::Ok && e.proc.starts_with("routes-");
    let changes: Vec<&Event> = history.iter().filter(of_churn).collect();
    for event in changes.iter().step_by(changes.len().div_ceil(DOTS_MAX).max(1)) {
        let colour = match event.op {
            Op::Subscribe => "#aaa",
            Op::Unsubscribe => "#222",
            _ => continue,
        };
        let x = place(event.t_us, end);
        let _ = write!(svg, "<rect x='{x}' y='{y}' width='1' height='14' fill='{colour}'/>");
    }
    let equal = history.iter().find(|e| e.op == Op::Recovered && e.key == "routes");
    if let Some(event) = equal.filter(|event| event.flag("done")) {
        let x = place(event.t_us, end);
        let _ = write!(svg, "<rect x='{x}' y='{y}' width='3' height='14' fill='#0a0'/>");
    }
    let _ = write!(svg, "<text x='2' y='{}' font-weight='bold'>routes</text>", y + 11);
}

fn dots(svg: &mut String, history: &[Event], end: u64, bottom: u64) {
    let all = operations(history);
    let publishes: Vec<_> =
        all.iter().filter(|o| o.invoke.op == Op::Publish && o.invoke.number("qos") > 0).collect();
    let every = publishes.len().div_ceil(DOTS_MAX).max(1);
    for operation in publishes.into_iter().step_by(every) {
        let Some(ended) = operation.end else { continue };
        let took_ms = (ended.t_us - operation.start_us()).max(1_000) as f64 / 1_000.0;
        let up = (took_ms.log10() / 4.0 * (2 * ROW) as f64) as u64;
        let colour = match ended.kind {
            Kind::Ok => "#38a",
            Kind::Fail => "#c00",
            _ => "#e80",
        };
        let (x, y) = (place(operation.start_us(), end), bottom.saturating_sub(up));
        let _ = write!(svg, "<circle cx='{x}' cy='{y}' r='1.5' fill='{colour}'/>");
    }
}
