//! Runs tests as child processes, a limited number at a time, and shows their progress.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use super::admission::{Admission, runnable_threads};
use super::list::Test;
use super::report::{Cost, Report};

/// The name of a test's output file. A pipe would not do, because a process that the test leaves
/// behind would keep it open.
const OUTPUT: &str = "output";
const POLL: Duration = Duration::from_millis(10);
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Runner {
    pub(super) admission: Admission,
    /// The time limit of one test. A test that exceeds it is killed and fails.
    pub(super) time_max: Duration,
    /// Holds a folder for each running or failed test, with its output and its temporary files.
    pub(super) folder: PathBuf,
}

struct Running<'a> {
    test: &'a Test<'a>,
    child: Child,
    begun: Instant,
    folder: PathBuf,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        // Kill the test if it still runs. Its nodes exit when their standard input closes.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Runner {
    pub(super) fn run(&mut self, mut queue: Vec<&Test<'_>>) -> anyhow::Result<Report> {
        println!("running {} tests, up to {} at a time", queue.len(), self.admission.jobs_max);
        let mut report = Report::new(queue.len());
        queue.sort_by_key(|test| test.runs_alone());
        let mut queue = Vec::from_iter(queue.into_iter().enumerate());
        let (mut running, mut shown) = (Vec::new(), Instant::now());
        loop {
            while let Some(at) = self.next(&queue, &running) {
                let (number, test) = queue.remove(at);
                running.push(self.start(number, test)?);
            }
            let Some(oldest) = running.first() else { return Ok(report) };
            if shown.elapsed() >= PROGRESS_EVERY {
                shown = Instant::now();
                println!("{}", report.progress(&oldest.test.full_name(), oldest.begun.elapsed()));
            }
            std::thread::sleep(POLL);
            self.admission.observe(runnable_threads().unwrap_or(u32::MAX), POLL);
            for mut one in std::mem::take(&mut running) {
                if !self.collect(&mut one, &mut report)? {
                    running.push(one);
                }
            }
        }
    }

    /// The position of the first test in `queue` that may start beside the running ones.
    fn next(&mut self, queue: &[(usize, &Test<'_>)], running: &[Running<'_>]) -> Option<usize> {
        let has_heavy = running.iter().any(|it| it.test.is_heavy());
        let at = queue.iter().position(|(_, test)| !(has_heavy && test.is_heavy()))?;
        let must_wait = queue[at].1.runs_alone() && !running.is_empty();
        (!must_wait && self.admission.admit(running.len())).then_some(at)
    }

    fn start<'a>(&self, number: usize, test: &'a Test<'a>) -> anyhow::Result<Running<'a>> {
        let folder = self.folder.join(number.to_string());
        let file = fs::create_dir(&folder).and_then(|()| File::create(folder.join(OUTPUT)));
        let file = file.with_context(|| format!("cannot write to {}", folder.display()))?;
        let mut command = test.binary.command();
        command.args(["--exact", &test.name, "--include-ignored", "--nocapture"]);
        // Keep the nodes' logs and data until the test's result is known.
        command.env("TMPDIR", &folder).env("SPANMQ_KEEP", "1");
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        Ok(Running { test, child, begun: Instant::now(), folder })
    }

    /// Records the result of a test that has exited or timed out. Returns false if it is still
    /// running.
    fn collect(&self, running: &mut Running<'_>, report: &mut Report) -> anyhow::Result<bool> {
        let cpu_before = cpu_of_children();
        let (status, took) = (running.child.try_wait()?, running.begun.elapsed());
        if status.is_none() && took < self.time_max {
            return Ok(false);
        }
        let output = String::from_utf8_lossy(&fs::read(running.folder.join(OUTPUT))?).into_owned();
        let failure = match status {
            None => Some(format!("killed after {} s", took.as_secs())),
            Some(status) if !status.success() => Some(status.to_string()),
            // Require the result line in the output, because a test binary also exits with 0 if the
            // name matches no test, or if the test exits the process early.
            Some(_) if !output.contains("test result: ok. 1 passed") => {
                Some("no result".to_owned())
            }
            Some(_) => None,
        };
        let name = running.test.full_name();
        match &failure {
            Some(reason) => {
                let folder = running.folder.display();
                println!(
                    "FAILED {name} ({reason}); its files are in {folder}\n{}\n",
                    output.trim()
                );
            }
            // Ignore errors: an exiting node may still write to the folder. The caller removes any
            // leftovers.
            None => drop(fs::remove_dir_all(&running.folder)),
        }
        let cost = Cost { took, cpu: cpu_of_children().saturating_sub(cpu_before) };
        report.record(name, cost, failure.is_none(), &output);
        Ok(true)
    }
}

/// The CPU time of all processes that this one has waited for, and of those that they waited for.
fn cpu_of_children() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN);
    let micros = usage.map_or(0, |it| (it.user_time() + it.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::suite::list::{Binary, Kind};

    /// A fake test binary whose behaviour depends on the test name. `meets` passes only if two
    /// copies run concurrently.
    const BINARY: &str = r#"#!/bin/sh
case $2 in
  fails) echo "the reason"; exit 101 ;;
  hangs) exec sleep 600 ;;
  exits_early) exit 0 ;;
  meets) mkdir first 2>/dev/null || touch second; until [ -e second ]; do sleep 0.05; done ;;
  slow) touch slow; sleep 0.3; rm slow ;;
  requests::*) sleep 0.1; [ ! -e slow ] || exit 1 ;;
  demo::*) mkdir demo || exit 1; sleep 0.2; rmdir demo ;;
  lacks_a_tool) echo "NOT TESTED: a tool is missing" >&2 ;;
esac
echo "test result: ok. 1 passed; 0 failed"
"#;

    /// Runs the fake tests in `names`, and returns the report and the outputs of the failed tests.
    fn run(names: &[&str], time_max: Duration) -> anyhow::Result<(Report, Vec<String>)> {
        let dir = tempfile::tempdir()?;
        let (path, package) = (dir.path().join("binary"), dir.path().to_owned());
        fs::write(&path, BINARY)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        let binary = Binary { kind: Kind::Unit, name: "b".into(), path, package };
        let test = |name: &&str| Test { binary: &binary, name: (*name).into(), is_ignored: false };
        let tests: Vec<_> = names.iter().map(test).collect();
        let folder = dir.path().join("tests");
        let mut runner = Runner { admission: Admission::fixed(2), time_max, folder };
        fs::create_dir(&runner.folder)?;
        let report = runner.run(tests.iter().collect())?;
        let logs = fs::read_dir(&runner.folder)?;
        let logs = logs.map(|entry| fs::read_to_string(entry?.path().join(OUTPUT)));
        Ok((report, logs.collect::<Result<_, _>>()?))
    }

    #[test]
    fn a_failure_keeps_its_output_and_does_not_stop_the_other_tests() -> anyhow::Result<()> {
        let (report, logs) = run(&["fails", "meets", "meets", "lacks_a_tool"], Duration::MAX)?;
        assert_eq!(logs, ["the reason\n"]);
        let summary = report.summary(5);
        assert!(summary.contains("\nNOT TESTED: a tool is missing\n"), "{summary}");
        assert!(summary.ends_with("FAILED b::fails\n3 passed, 1 failed, 5 skipped"), "{summary}");
        Ok(())
    }

    #[test]
    fn a_test_that_must_run_alone_waits_for_the_others() -> anyhow::Result<()> {
        let (report, _) = run(&["requests::every_request_over_a_link", "slow"], Duration::MAX)?;
        assert!(report.summary(0).ends_with("2 passed, 0 failed, 0 skipped"));
        Ok(())
    }

    #[test]
    fn heavy_tests_run_one_at_a_time() -> anyhow::Result<()> {
        let (report, _) = run(&["demo::first", "demo::second", "slow"], Duration::MAX)?;
        assert!(report.summary(0).ends_with("3 passed, 0 failed, 0 skipped"));
        Ok(())
    }

    #[test]
    fn a_test_that_exits_without_a_result_fails() -> anyhow::Result<()> {
        assert_eq!(run(&["exits_early"], Duration::MAX)?.0.failed, ["b::exits_early"]);
        Ok(())
    }

    #[test]
    fn a_test_that_hangs_is_killed_and_fails() -> anyhow::Result<()> {
        assert_eq!(run(&["hangs"], Duration::from_millis(100))?.0.failed, ["b::hangs"]);
        Ok(())
    }
}
