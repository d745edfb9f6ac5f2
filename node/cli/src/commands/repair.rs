//! `spanmq repair`: inspects the files of a node that does not start, and salvages intact records.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use spanmq_raft::{RaftCondition, RaftRepair};
use spanmq_segment::{Inspection, inspect, salvage};

use crate::terminal::out::{self, Format};
use crate::{Exit, fail};

/// The Raft subfolder of the data folder. It also contains the lock file of a running node.
const RAFT: &str = "raft";

const APPLY: &str = "To salvage the intact records, run the same command with --apply.";
const ENTRIES_LOST: &str = "The changes in the lost entries of the Raft log are undone. They may \
    include retained messages, and changes of users, bans, access rules and links: check the recent \
    ones. Sessions and their queues are kept.";
const REPLACE_MEMBER: &str = "The Raft log is damaged, and this node is one of several members, so it \
    cannot be repaired. Remove this node (through any other node), move its data folder away and let \
    it join again. The others take over the queues of which they have copies.";
const START_ANEW: &str = "The Raft log is damaged beyond repair. A member of a larger cluster must be \
    removed, and join again with an empty data folder. For a single node, move only the folder `raft` \
    out of the data folder, and start the node with --init: it keeps its sessions and queues. Then \
    `spanmq restore FILE` brings back the users, links and retained messages of a backup.";

/// Checks the files of a stopped node, and salvages the intact records of damaged files.
///
/// Without --apply, nothing is changed. With it, each damaged session store, peer spool and link
/// buffer is rebuilt from its intact records. The old files are kept next to it, with `.damaged-`
/// and a timestamp in the name. So is the Raft log of a single node, which keeps its sessions and
/// queues. The Raft log of a member of a larger cluster is never repaired, because a node with a gap
/// in its log must not vote; the command explains how to replace such a node.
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
    /// Set for the Raft log.
    raft: Option<RaftFinding>,
    seen: Inspection,
    /// The folder to which the damaged log's files were moved, if the log was rebuilt.
    aside: Option<PathBuf>,
}

/// The result of checking the Raft log against the files beside it.
struct RaftFinding {
    condition: RaftCondition,
    problems: Vec<String>,
    lost: u64,
}

impl Finding {
    fn is_damaged(&self) -> bool {
        !self.seen.damage.is_empty() || self.raft.as_ref().is_some_and(|it| !it.problems.is_empty())
    }

    fn is_unrepaired(&self) -> bool {
        self.is_damaged() && self.aside.is_none()
    }

    /// What the operator must do next, or must know after the repair.
    fn advice(&self) -> Option<&'static str> {
        let raft = self.raft.as_ref();
        if !self.is_unrepaired() {
            return raft.filter(|it| self.aside.is_some() && it.lost > 0).map(|_| ENTRIES_LOST);
        }
        Some(match raft.map(|it| it.condition) {
            Some(RaftCondition::HasOtherMembers) => REPLACE_MEMBER,
            Some(RaftCondition::BeyondRepair) => START_ANEW,
            _ => APPLY,
        })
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
    let lock = lock(&args.data_dir)?;
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let suffix = format!(".damaged-{time}");
    let mut dirs = Vec::new();
    logs_below(&args.data_dir, &mut dirs)?;
    dirs.retain(|dir| !dir.starts_with(args.data_dir.join(RAFT)));
    dirs.sort();
    let checked = dirs.into_iter().map(|dir| check_log(dir, args.apply, &suffix));
    let mut findings = checked.collect::<anyhow::Result<Vec<_>>>()?;
    // The check of the Raft files takes the lock itself.
    drop(lock);
    findings.extend(check_raft(args, &suffix)?);
    findings.sort_by(|one, other| one.dir.cmp(&other.dir));
    Ok(findings)
}

fn check_log(dir: PathBuf, apply: bool, suffix: &str) -> anyhow::Result<Finding> {
    let seen = inspect(&dir)?;
    let mut aside = None;
    if apply && !seen.damage.is_empty() {
        let mut name = dir.clone().into_os_string();
        name.push(suffix);
        salvage(&dir, Path::new(&name))?;
        aside = Some(name.into());
    }
    Ok(Finding { dir, raft: None, seen, aside })
}

fn check_raft(args: &RepairArgs, suffix: &str) -> anyhow::Result<Option<Finding>> {
    let Some(repair) = RaftRepair::open(&args.data_dir)? else { return Ok(None) };
    let dir = args.data_dir.join(RAFT).join("raft/log");
    let mut seen = if dir.is_dir() { inspect(&dir)? } else { Inspection::default() };
    let RaftRepair { condition, lost, .. } = repair;
    if lost > 0 {
        // What looks like a torn write had been synced.
        seen.torn_bytes = 0;
    }
    let is_wanted = args.apply && condition == RaftCondition::Repairable;
    let aside = is_wanted.then(|| repair.rebuild(suffix)).transpose()?;
    let raft = Some(RaftFinding { condition, problems: repair.problems, lost });
    Ok(Some(Finding { dir, raft, seen, aside }))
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
        let Inspection { segments, records, torn_bytes, damage, .. } = &finding.seen;
        let dir = finding.dir.strip_prefix(data_dir).unwrap_or(&finding.dir).display();
        let state = match (finding.is_damaged(), &finding.aside) {
            (false, _) => "intact",
            (true, None) => "DAMAGED",
            (true, Some(_)) => "repaired",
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
        if let Some(RaftFinding { problems, lost, .. }) = &finding.raft
            && !problems.is_empty()
        {
            let _ = writeln!(text, "  {}; {lost} entries are lost", problems.join("; "));
        }
        if let Some(aside) = &finding.aside {
            let _ = writeln!(text, "  the old files are kept in {}", aside.display());
        }
    }
    for advice in BTreeSet::from_iter(findings.iter().filter_map(Finding::advice)) {
        let _ = writeln!(text, "\n{advice}");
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
            "problems": finding.raft.as_ref().map_or(&[][..], |it| &it.problems),
            "advice": finding.advice(),
            "kept_in": finding.aside,
        })
    };
    findings.iter().map(one).collect()
}
