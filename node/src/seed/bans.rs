//! Imports `banned.bootstrap_file`, and applies its edits. They add and extend bans, but never end one.
//! A ban that was lifted stays lifted until its line changes.

use std::collections::HashSet;

use anyhow::Context as _;
use spanmq_access::{Ban, Table};
use spanmq_api::bans as stored;
use spanmq_config::Config;
use spanmq_raft::RaftNode;

use super::versions::{Past, Records, Version};

/// The file, if one is configured.
fn read(config: &Config) -> anyhow::Result<Option<Version>> {
    let Some(path) = &config.banned.bootstrap_file else { return Ok(None) };
    let Version { name, text } = Version::read(path)?;
    // A version is the text as it is read, so a file that was misread before is imported again.
    Ok(Some(Version { name, text: Table::new(&text, &stored::COLUMNS).text().to_owned() }))
}

fn parse(file: &Version, now_s: u64) -> anyhow::Result<Vec<Ban>> {
    let bans = stored::from_table(&Table::new(&file.text, &stored::COLUMNS), now_s);
    bans.map_err(anyhow::Error::msg).with_context(|| file.name.clone())
}

/// # Errors
/// The file is unreadable or invalid; the error names the file, the line and the problem.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    read(config)?.map_or(Ok(()), |file| parse(&file, spanmq_clock::wall_ms() / 1_000).map(drop))
}

pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let Some(file) = read(config)? else { return Ok(()) };
    let records = Records::new(raft, "banned", &config.node.data_dir);
    let Some(past) = records.past(&file).await? else { return Ok(()) };
    let now_s = spanmq_clock::wall_ms() / 1_000;
    let line = |ban: &Ban| (ban.name(), ban.until_s);
    let mut bans = parse(&file, now_s)?;
    match past {
        Past::Applied(applied) => {
            let before = parse(&applied, now_s).unwrap_or_default();
            let before: HashSet<_> = before.iter().map(line).collect();
            bans.retain(|ban| !before.contains(&line(ban)));
        }
        Past::Imported => bans.retain(|ban| stored::find(&raft.state(), &ban.name()).is_some()),
        Past::Nothing => {}
    }
    let holding = bans.iter().filter(|ban| ban.holds(now_s));
    let commands = holding.filter_map(|ban| stored::add_or_extend(&raft.state(), ban, now_s));
    records.apply(&file, commands.collect()).await
}
