//! Imports the `bootstrap_file` of the rule source `built_in_database`, and applies its edits. To find
//! them, a node keeps the version that it applied last in its data folder.

use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use spanmq_api::rule_sets::{Checked, FileEdits, from_file};
use spanmq_config::Config;
use spanmq_raft::RaftNode;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, portions};

/// Maximum number of warnings about the file.
const WARNINGS_MAX: usize = 20;
/// The file in the data folder with the version that was applied last.
const APPLIED: &str = "rule-file.json";

/// One version of the file.
#[derive(PartialEq, Serialize, Deserialize)]
struct Version {
    name: String,
    text: String,
}

impl Version {
    fn parse(&self) -> anyhow::Result<Vec<Checked>> {
        from_file(&self.text).map_err(|why| anyhow::anyhow!("{}: {why}", self.name))
    }

    /// The key of the setting that marks this version as imported.
    fn mark(&self) -> String {
        format!("rules.added.{:016x}", SipHasher13::new().hash(self.text.as_bytes()))
    }

    fn is_imported(&self, raft: &RaftNode) -> bool {
        raft.state().cluster().setting(&self.mark()).is_some()
    }
}

/// The file, if one is configured.
fn read(config: &Config) -> anyhow::Result<Option<Version>> {
    let mut enabled = config.authorization.sources.iter().filter(|source| source.enable);
    let Some(path) = enabled.find_map(|source| source.bootstrap_file.as_ref()) else {
        return Ok(None);
    };
    let name = path.display().to_string();
    Ok(Some(Version { text: spanmq_text::read(path).context(name.clone())?, name }))
}

/// Validates the file, and returns the first warnings about its rules.
///
/// # Errors
/// The file is unreadable or invalid; the error names the file, the place and the problem.
pub(crate) fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    let Some(file) = read(config)? else { return Ok(Vec::new()) };
    let warnings = file.parse()?.into_iter().flat_map(|set| set.warnings);
    Ok(warnings.take(WARNINGS_MAX).map(|warning| format!("{}: {warning}", file.name)).collect())
}

/// Stores what is new in the file. Call it before the listeners open, because the file may have deny
/// rules.
///
/// # Errors
/// As [`check`], or the cluster cannot store the rules.
pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let Some(file) = read(config)? else { return Ok(()) };
    let path = config.node.data_dir.join(APPLIED);
    let applied = read_applied(&path).filter(|it| it.name == file.name);
    if applied.as_ref().is_none_or(|it| *it == file) && file.is_imported(raft) {
        if applied.is_none() {
            write_applied(&path, &file);
        }
        return Ok(());
    }
    // A node that has just joined may not have the marks yet.
    raft.read_barrier().await?;
    // A version that this cluster does not know is from the folder's former cluster.
    let before = match applied.filter(|it| it.is_imported(raft)) {
        Some(applied) => applied.parse().unwrap_or_default(),
        None if file.is_imported(raft) => file.parse()?,
        None => Vec::new(),
    };
    let FileEdits { mut commands, conflicts } =
        FileEdits::new(&before, &file.parse()?, raft.state().access());
    let (key, value) = (file.mark().into(), Some("true".into()));
    commands.push(Command::Cluster(ClusterCommand::PutSetting { key, value }));
    for portion in portions(commands) {
        raft.propose(portion).await?;
    }
    if !conflicts.is_empty() {
        let (count, sets) = (conflicts.len(), &conflicts[..conflicts.len().min(WARNINGS_MAX)]);
        tracing::warn!(
            file = file.name,
            count,
            ?sets,
            "these rule sets stay as they are stored, because they were also changed outside the \
             file; change them over REST"
        );
    }
    write_applied(&path, &file);
    Ok(())
}

fn read_applied(path: &Path) -> Option<Version> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn write_applied(path: &Path, file: &Version) {
    let bytes = serde_json::to_vec(file).expect("the version has string keys only");
    if let Err(error) = spanmq_segment::replace_file(path, &bytes) {
        let error = &error as &dyn std::error::Error;
        tracing::warn!(
            error,
            "cannot keep a copy of the rule file, so its next edit may not apply"
        );
    }
}
