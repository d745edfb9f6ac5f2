//! Imports the `bootstrap_file` of the rule source `built_in_database`. Each version of the file is
//! imported only once, so rules that were deleted stay deleted.

use anyhow::Context as _;
use siphasher::sip::SipHasher13;
use spanmq_api::rule_sets::{Checked, from_file};
use spanmq_config::Config;
use spanmq_raft::RaftNode;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, portions};

/// Maximum number of warnings about the file.
const WARNINGS_MAX: usize = 20;

/// The name and the text of the file, if one is configured.
fn read(config: &Config) -> anyhow::Result<Option<(String, String)>> {
    let mut enabled = config.authorization.sources.iter().filter(|source| source.enable);
    let Some(path) = enabled.find_map(|source| source.bootstrap_file.as_ref()) else {
        return Ok(None);
    };
    let name = path.display().to_string();
    Ok(Some((name.clone(), spanmq_text::read(path).context(name)?)))
}

fn parse(name: &str, text: &str) -> anyhow::Result<Vec<Checked>> {
    from_file(text).map_err(|why| anyhow::anyhow!("{name}: {why}"))
}

/// Validates the file, and returns the first warnings about its rules.
///
/// # Errors
/// The file is unreadable or invalid; the error names the file, the place and the problem.
pub(crate) fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    let Some((name, text)) = read(config)? else { return Ok(Vec::new()) };
    let warnings = parse(&name, &text)?.into_iter().flat_map(|set| set.warnings);
    Ok(warnings.take(WARNINGS_MAX).map(|warning| format!("{name}: {warning}")).collect())
}

/// Stores the file's rule sets, and retries until the cluster accepts them. Call it before the
/// listeners open, because the file may have deny rules.
///
/// # Errors
/// As [`check`].
pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let Some((name, text)) = read(config)? else { return Ok(()) };
    let mark = format!("rules.added.{:016x}", SipHasher13::new().hash(text.as_bytes()));
    if raft.state().cluster().setting(&mark).is_some() {
        return Ok(());
    }
    let sets = parse(&name, &text)?;
    let mut commands = Vec::from_iter(sets.into_iter().map(|set| set.put(true)));
    let (key, value) = (mark.as_str().into(), Some("true".into()));
    commands.push(Command::Cluster(ClusterCommand::PutSetting { key, value }));
    while let Err(error) = store(raft, &mark, commands.clone()).await {
        let error = format!("{error:#}");
        tracing::warn!(file = name, error, "cannot store the rules in the cluster yet; retrying");
        tokio::time::sleep(super::PAUSE).await;
    }
    Ok(())
}

async fn store(raft: &RaftNode, mark: &str, commands: Vec<Command>) -> anyhow::Result<()> {
    // A node that has just joined may not have the mark yet.
    raft.read_barrier().await?;
    for portion in portions(commands) {
        if raft.state().cluster().setting(mark).is_some() {
            break;
        }
        raft.propose(portion).await?;
    }
    Ok(())
}
