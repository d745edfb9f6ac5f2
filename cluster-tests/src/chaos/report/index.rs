//! The HTML overview of several runs, with links to their timelines.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use super::Done;
use super::{Pairs, Part, escaped};
use crate::chaos::check::Verdict;

/// Writes `index.html` into the output folder `out`, and returns its path.
///
/// # Errors
/// If the file cannot be written.
pub fn index(
    parts: &[Part],
    runs: &[Done],
    pairs: &Pairs,
    verdict: Verdict,
    out: &Path,
) -> anyhow::Result<PathBuf> {
    let mut body = String::new();
    for done in runs {
        let (folder, faults) = (escaped(&done.plan.folder()), done.findings.counts.faults);
        let _ = write!(
            body,
            "<li class='{verdict:?}'><a href='{folder}/report.html'>{folder}</a>: {verdict:?}, \
             {faults} faults",
            verdict = done.findings.verdict
        );
    }
    let timelines = format!("<h2>Timelines</h2><ul>{body}</ul>");
    let mut sections = String::new();
    for part in parts {
        let _ = write!(
            sections,
            "<h2 class='{verdict:?}'>{}: {verdict:?}</h2><pre>{}</pre>",
            part.title,
            escaped(&part.text),
            verdict = part.verdict
        );
    }
    let _ = write!(
        sections,
        "<h2>Pairs</h2><pre>{}</pre>{}",
        escaped(&pairs.summary()),
        pairs.matrix()
    );
    let page = format!(
        "<!doctype html><meta charset='utf-8'><title>SpanMQ chaos: {verdict:?}</title>\
         <style>body{{font:14px system-ui,sans-serif;margin:2em;max-width:1300px}}\
         pre{{white-space:pre-wrap}}.Fail{{color:#c00}}.Unknown{{color:#a60}}</style>\
         <h1 class='{verdict:?}'>SpanMQ chaos: {verdict:?}</h1>{timelines}{sections}"
    );
    let path = out.join("index.html");
    fs::write(&path, page)?;
    Ok(path)
}
