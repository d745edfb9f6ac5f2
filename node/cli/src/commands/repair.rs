//! `spanmq repair`: inspects the files of a node that does not start, and salvages intact records.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use spanmq_segment::{Inspection, inspect, salvage};

use crate::terminal::out::{self, Format};
use crate::{Exit, fail};

/// The Raft subfolder of the data folder. It also contains the lock file of a running node.
const RAFT: &str = "raft";

/// Checks the files of a stopped node, and salvages the intact records of damaged files.
///
/// Without --apply, nothing is changed. With it, each damaged session store, peer spool and link
/// buffer is rebuilt from its intact records. The old files are kept next to it, with `.damaged-`
/// and a timestamp in the name. A Raft log is never repaired, because a node with a gap in its log
/// must not vote; the command explains how to restore such a node.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Check for damage:
    spanmq repair --data-dir /var/lib/spanmq
  Salvage the intact records (start the node afterwards):
    spanmq repair --data-dir /var/lib/spanmq --apply

Exit codes: 0 no damage, or all damage was repaired; 1 damage remains")]
pub(crate) struct RepairArgs {
    /// The node's data folder
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Rebuild damaged stores from their intact records
    #[arg(long)]
    apply: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// The result of inspecting one of the node's segment logs.
struct Finding {
    dir: PathBuf,
    is_raft: bool,
    seen: Inspection,
    /// The folder to which the damaged log's files were moved, if the log was rebuilt.
    aside: Option<PathBuf>,
}

impl Finding {
    fn is_unrepaired(&self) -> bool {
        !self.seen.damage.is_empty() && self.aside.is_none()
    }
}

pub(crate) fn run_repair(args: &RepairArgs) -> Exit {
    match repair(args) {
        Ok(findings) => {
            let printed = match args.output {
                Format::Table => out::print(table(&findings, &args.data_dir)),
                format => out::document(&document(&findings), format),
            };
            let damaged = findings.iter().any(Finding::is_unrepaired);
            if damaged { Exit::Failed } else { printed }
        }
        Err(error) => fail(format!("{error:#}")),
    }
}

fn repair(args: &RepairArgs) -> anyhow::Result<Vec<Finding>> {
    let _lock = lock(&args.data_dir)?;
    let mut dirs = Vec::new();
    logs_below(&args.data_dir, &mut dirs)?;
    dirs.sort();
    dirs.into_iter().map(|dir| check_log(dir, args)).collect()
}

fn check_log(dir: PathBuf, args: &RepairArgs) -> anyhow::Result<Finding> {
    let is_raft = dir.starts_with(args.data_dir.join(RAFT));
    let seen = inspect(&dir)?;
    let mut aside = None;
    if args.apply && !is_raft && !seen.damage.is_empty() {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut name = dir.clone().into_os_string();
        name.push(format!(".damaged-{time}"));
        salvage(&dir, Path::new(&name))?;
        aside = Some(name.into());
    }
    Ok(Finding { dir, is_raft, seen, aside })
}

/// Takes the lock of the data folder. This fails while a node is running, because it holds the same
/// lock.
fn lock(data_dir: &Path) -> anyhow::Result<File> {
    let path = data_dir.join(RAFT).join("lock");
    let shown = data_dir.display();
    if !data_dir.join(RAFT).is_dir() {
        bail!("{shown} is not the data folder of a node, or the node never ran");
    }
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("a node is running on {shown}; stop it first"),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

/// Collects the folders that contain segment files, except those left by an earlier repair.
fn logs_below(dir: &Path, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let entries = dir.read_dir().with_context(|| format!("cannot list {}", dir.display()))?;
    let mut has_segments = false;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            let is_ours = name.contains(".damaged-") || name.ends_with(".salvage");
            if !is_ours {
                logs_below(&path, found)?;
            }
        } else {
            // Also accept the marker file of a cleanly closed log, so that a log that has lost all
            // its segments is still found and reported.
            has_segments |= name.ends_with(".seg") || name == spanmq_segment::CLOSED;
        }
    }
    if has_segments {
        found.push(dir.to_owned());
    }
    Ok(())
}

fn table(findings: &[Finding], data_dir: &Path) -> String {
    let mut text = String::new();
    for finding in findings {
        let Inspection { segments, records, torn_bytes, damage } = &finding.seen;
        let dir = finding.dir.strip_prefix(data_dir).unwrap_or(&finding.dir).display();
        let state = match (damage.is_empty(), &finding.aside) {
            (true, _) => "intact",
            (false, None) => "DAMAGED",
            (false, Some(_)) => "repaired",
        };
        let _ = writeln!(text, "{dir}: {state}, {records} records in {segments} files");
        if *torn_bytes > 0 {
            let _ = writeln!(
                text,
                "  {torn_bytes} bytes at the end were never synced; the next start truncates them"
            );
        }
        for lost in damage {
            let _ = writeln!(
                text,
                "  {} at offset {}: {} records are lost, starting at record {}",
                lost.file.display(),
                lost.offset,
                lost.lost,
                lost.first
            );
        }
        if let Some(aside) = &finding.aside {
            let _ = writeln!(text, "  the old files are kept in {}", aside.display());
        }
    }
    if findings.iter().any(|finding| finding.is_unrepaired() && !finding.is_raft) {
        text += "\nTo salvage the intact records, run the same command with --apply.\n";
    }
    if findings.iter().any(|finding| finding.is_unrepaired() && finding.is_raft) {
        text += "\nThe Raft log is damaged. In a cluster of several nodes, remove this node (through \
             any other node), move its data folder away and let it join again. For a single node, \
             restore its data folder from a backup.\n";
    }
    text
}

fn document(findings: &[Finding]) -> Value {
    let one = |finding: &Finding| {
        let damage = finding.seen.damage.iter().map(|lost| {
            json!({"file": lost.file, "offset": lost.offset, "first": lost.first, "lost": lost.lost})
        });
        json!({
            "dir": finding.dir,
            "segments": finding.seen.segments,
            "records": finding.seen.records,
            "torn_bytes": finding.seen.torn_bytes,
            "damage": damage.collect::<Vec<_>>(),
            "kept_in": finding.aside,
        })
    };
    findings.iter().map(one).collect()
}
