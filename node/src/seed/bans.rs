//! Imports `banned.bootstrap_file`. Each version of the file is imported only once, so a ban that
//! was lifted stays lifted. An edit can add and extend bans, but never ends one.

use anyhow::Context as _;
use siphasher::sip::SipHasher13;
use spanmq_access::{Ban, Table};
use spanmq_api::bans as stored;
use spanmq_config::Config;
use spanmq_raft::RaftNode;
use spanmq_state::Command;
use spanmq_state::command::ClusterCommand;

/// Maximum number of bans per Raft proposal.
const PORTION: usize = 100;

/// Returns the bans in the file, and the key of the setting that marks this version of the file as
/// imported.
///
/// # Errors
/// The file is unreadable or invalid; the error names the file, the line and the problem.
pub(crate) fn read(config: &Config) -> anyhow::Result<Option<(Vec<Ban>, String)>> {
    let Some(path) = &config.banned.bootstrap_file else { return Ok(None) };
    let name = || path.display().to_string();
    let text = spanmq_text::read(path).with_context(name)?;
    let table = Table::new(&text, &stored::COLUMNS);
    let bans = stored::from_table(&table, spanmq_clock::wall_ms() / 1_000)
        .map_err(anyhow::Error::msg)
        .with_context(name)?;
    // A version is the text as it is read, so a file that was misread before is imported again.
    let version = SipHasher13::new().hash(table.text().as_bytes());
    Ok(Some((bans, format!("banned.added.{version:016x}"))))
}

pub(crate) async fn seed(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let Some((bans, mark)) = read(config)? else { return Ok(()) };
    if raft.state().cluster().setting(&mark).is_some() {
        return Ok(());
    }
    let now_s = spanmq_clock::wall_ms() / 1_000;
    for bans in bans.chunks(PORTION) {
        let holding = bans.iter().filter(|ban| ban.holds(now_s));
        let commands =
            holding.filter_map(|ban| stored::add_or_extend(&raft.state(), ban, now_s)).collect();
        raft.propose(commands).await?;
    }
    let mark = ClusterCommand::PutSetting { key: mark.into(), value: Some("true".into()) };
    raft.propose(vec![Command::Cluster(mark)]).await?;
    Ok(())
}
