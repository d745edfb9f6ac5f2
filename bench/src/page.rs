//! Updates the published benchmark page. Each workload has a generated section that states its
//! measurement conditions. A run replaces only its own sections, and keeps the surrounding text.

use std::fmt::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

use crate::broker::Recipe;
use crate::steal::Ticks;

/// The conditions under which one invocation measured its results.
pub(crate) struct Conditions {
    text: String,
    command: String,
    start: Option<Ticks>,
}

impl Conditions {
    /// Records machine, versions and command. Call it before the first run, so that the load
    /// average excludes the benchmark.
    pub(crate) fn now(recipes: &[Recipe], rounds: usize, seconds: u64, mqtt: &str) -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let cpu = read("/proc/cpuinfo");
        let model = cpu.lines().find_map(|line| line.strip_prefix("model name"));
        let model = model.unwrap_or("unknown").trim_start_matches([' ', '\t', ':']);
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let load = read("/proc/loadavg");
        let load = load.split(' ').next().unwrap_or_default();
        let date = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let date = date.split('T').next().unwrap_or_default();
        let mut text = format!(
            "{date}; {cores} cores ({model}), load {load} at the start, generator on the same machine; \
             MQTT {mqtt}, {rounds} rounds of {seconds} s, medians"
        );
        for recipe in recipes {
            let _ = write!(text, "; {}", recipe.title());
        }
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        Self { text, command: arguments.join(" "), start: Ticks::now() }
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)?;
        if let Some((now, start)) = Ticks::now().zip(self.start) {
            write!(out, "; steal time {:.1} %", now.percent_stolen_since(start))?;
        }
        write!(out, ". `cargo run --release -p spanmq-bench -- {}`", self.command)
    }
}

/// Writes the new tables into the page, and creates the page if it does not exist.
pub(crate) fn write(
    path: &Path,
    conditions: &Conditions,
    tables: &[(String, String)],
) -> anyhow::Result<()> {
    let mut page = match std::fs::read_to_string(path) {
        Ok(page) => page,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => "# Benchmarks\n".to_owned(),
        Err(error) => return Err(error.into()),
    };
    for (workload, table) in tables {
        let meaning = crate::workloads()
            .chain(crate::SECTIONS)
            .find(|(name, _)| name == workload)
            .map_or("", |(_, meaning)| meaning);
        let body = format!("### {workload}\n{meaning}.\n\n{table}\n{conditions}\n");
        page = merge(&page, workload, &body);
    }
    Ok(std::fs::write(path, page)?)
}

/// Replaces the section of `workload`, or adds it at the end.
fn merge(page: &str, workload: &str, body: &str) -> String {
    let (begin, end) =
        (format!("<!-- bench {workload} -->\n"), format!("<!-- end {workload} -->\n"));
    let old = page.find(&begin).and_then(|from| Some((from, from + page[from..].find(&end)?)));
    match old {
        Some((from, to)) => format!("{}{begin}{body}{}", &page[..from], &page[to..]),
        None => format!("{}\n\n{begin}{body}{end}", page.trim_end()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn benchmark_run_replaces_only_its_own_section_of_the_results_page() {
        let page = merge("# Benchmarks\n\nWords.\n", "q0", "old q0\n");
        let page = merge(&page, "q1", "old q1\n");
        assert!(
            page.starts_with("# Benchmarks\n\nWords.\n\n<!-- bench q0 -->\nold q0\n"),
            "{page}"
        );
        let again = merge(&page, "q0", "new q0\n");
        assert_eq!(again, page.replace("old q0", "new q0"));
        assert_eq!(merge(&again, "q0", "new q0\n"), again);
    }
}
