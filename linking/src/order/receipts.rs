//! The receipts in Raft, by which a failed node learns what others have recovered from its buffers.

use std::sync::Arc;

use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, NodeId, State};

use crate::buffer::{LinkBuffer, Records};

/// The key of a receipt continues with `NODE/LINK/LOG/FIRST_RECORD.DATE`.
const PREFIX: &str = "links.recovered/";

/// One log of a link's buffer on some node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    /// The node that has written it.
    pub node: NodeId,
    /// The name of the link.
    pub link: Arc<str>,
    /// The name of the log; `None` for that of the default class.
    pub log: Option<Arc<str>>,
}

/// The command that stores the receipt for `records` of `source`.
pub(super) fn record(Source { node, link, log }: &Source, records: &Records) -> Command {
    let (first, date_ms) = (records.numbers.start, records.dates_ms.start());
    let log = log.as_deref().unwrap_or_default();
    let key = format!("{PREFIX}{node}/{link}/{log}/{first}.{date_ms}");
    put(key.into(), serde_json::to_string(records).ok())
}

fn put(key: Arc<str>, value: Option<String>) -> Command {
    Command::Cluster(ClusterCommand::PutSetting { key, value: value.map(Arc::from) })
}

/// Records of a node's buffer that another node has recovered.
pub(crate) struct Receipt {
    key: Arc<str>,
    pub(super) source: Source,
    records: Records,
}

impl Receipt {
    fn parse(key: &str, value: &str) -> Option<Self> {
        let mut parts = key.strip_prefix(PREFIX)?.split('/');
        let (node, link) = (parts.next()?.parse().ok()?, parts.next()?.into());
        let log = Some(parts.next()?).filter(|it| !it.is_empty()).map(Arc::from);
        let records = serde_json::from_str(value).ok()?;
        Some(Self { key: key.into(), source: Source { node, link, log }, records })
    }

    pub(super) fn remove(self) -> Command {
        put(self.key, None)
    }

    pub(super) fn skip(&self, buffer: &mut LinkBuffer) -> u64 {
        buffer.skip(self.source.log.as_deref(), &self.records) as u64
    }
}

/// What other nodes have recovered from the buffers of `node`.
pub(crate) fn receipts(state: &State, node: NodeId) -> impl Iterator<Item = Receipt> {
    let all = state.cluster().settings_below(PREFIX);
    let node = format!("{PREFIX}{node}/");
    let own = all.filter(move |(key, _)| key.starts_with(&node));
    own.filter_map(|(key, setting)| Receipt::parse(key, &setting.value))
}

/// The commands that remove the receipts of former members and of deleted links.
pub(super) fn obsolete_receipts(state: &State) -> Vec<Command> {
    let all = state.cluster().settings_below(PREFIX);
    let all = all.filter_map(|(key, setting)| Receipt::parse(key, &setting.value));
    let is_needed = |Source { node, link, .. }: &Source| {
        state.cluster().member(*node).is_some() && state.links().get(link).is_some()
    };
    all.filter(|it| !is_needed(&it.source)).map(Receipt::remove).collect()
}
