//! Imports the `bootstrap_file` of the rule source `built_in_database`, and applies its edits.

use spanmq_api::rule_sets::{Checked, FileEdits, from_file};
use spanmq_config::Config;
use spanmq_raft::RaftNode;

use super::versions::{Past, Records, Version};

/// Maximum number of warnings about the file, and of sets that the log names.
const WARNINGS_MAX: usize = 20;

/// The file, if one is configured.
fn read(config: &Config) -> anyhow::Result<Option<Version>> {
    let mut enabled = config.authorization.sources.iter().filter(|source| source.enable);
    enabled.find_map(|source| source.bootstrap_file.as_deref()).map(Version::read).transpose()
}

fn parse(file: &Version) -> anyhow::Result<Vec<Checked>> {
    from_file(&file.text).map_err(|why| anyhow::anyhow!("{}: {why}", file.name))
}

/// Validates the file, and returns the first warnings about its rules.
///
/// # Errors
/// The file is unreadable or invalid; the error names the file, the place and the problem.
pub(crate) fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    let Some(file) = read(config)? else { return Ok(Vec::new()) };
    let warnings = parse(&file)?.into_iter().flat_map(|set| set.warnings);
    Ok(warnings.take(WARNINGS_MAX).map(|warning| format!("{}: {warning}", file.name)).collect())
}

/// Stores what is new in the file. Call it before the listeners open, because the file may have deny
/// rules.
///
/// # Errors
/// As [`check`], or the cluster cannot store the rules.
pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let Some(file) = read(config)? else { return Ok(()) };
    let records = Records::new(raft, "rules", &config.node.data_dir);
    let Some(past) = records.past(&file).await? else { return Ok(()) };
    let before = match &past {
        Past::Applied(applied) => parse(applied).unwrap_or_default(),
        Past::Imported | Past::Nothing => Vec::new(),
    };
    let FileEdits { commands, conflicts } =
        FileEdits::new(&before, &parse(&file)?, raft.state().access());
    // A set that is missing since the import was deleted on purpose.
    let commands = if matches!(past, Past::Imported) { Vec::new() } else { commands };
    records.apply(&file, commands).await?;
    if !conflicts.is_empty() {
        let (count, sets) = (conflicts.len(), &conflicts[..conflicts.len().min(WARNINGS_MAX)]);
        tracing::warn!(
            file = file.name,
            count,
            ?sets,
            "these stored rule sets differ from the file and stay in force, because they may have been \
             changed over REST; store the file's rules over REST, and later edits apply again"
        );
    }
    Ok(())
}
