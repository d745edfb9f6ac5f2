//! What waits for sessions that have left this node, in the session journal: it outlives this run.
//!
//! A session may be back before everything has followed it, so each has a journal of its own here,
//! under a name that no client can have. Messages that another node still answers for are not in it.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use spanmq_session::{Entry, JournalOp, MatchedOptions, Message, SessionExpiry, SessionMeta};
use spanmq_state::NodeId;
use spanmq_topic::Subscription;

use super::Waiting;
use crate::shared::Shared;
use crate::store::{Records, StoreHandle, Update, Updates};
use crate::worker::handover::claimant::subscriptions_of;
use crate::worker::handover::owner::complete;
use crate::worker::handover::steps::queued;
use crate::worker::moving::Subscriptions;

/// No client id has it [MQTT-1.5.4-2].
const MARK: char = '\0';

pub(super) struct Journal(Option<StoreHandle>);

impl Journal {
    pub(super) fn new(store: Option<StoreHandle>) -> Self {
        Self(store)
    }

    /// Replaces what was kept for the session.
    pub(super) fn keep<T>(
        &self,
        client_id: &str,
        subscriptions: &Subscriptions,
        owing: &HashSet<NodeId>,
        waiting: &VecDeque<Waiting<T>>,
    ) {
        let Some(store) = &self.0 else { return };
        let plain = subscriptions.iter().filter(|(of, _)| matches!(of, Subscription::Plain(_)));
        let plain = plain.cloned();
        let mut ops = vec![JournalOp::Meta(meta(owing))];
        ops.extend(plain.map(|(filter, options)| JournalOp::Subscribed { filter, options }));
        let acknowledged = || waiting.iter().filter(|waiting| waiting.token.is_none());
        ops.extend(acknowledged().map(|Waiting { message, options, kept, .. }| {
            JournalOp::Enqueued(entry(message, options, *kept))
        }));
        let mut records = Records::default();
        acknowledged().for_each(|waiting| records.body(&waiting.message));
        records.replace(name_of(client_id), ops);
        store.note(records);
    }

    /// These are with the session.
    pub(super) fn given<T>(&self, client_id: &str, given: &[Waiting<T>]) {
        let Some(store) = &self.0 else { return };
        let kept = given.iter().filter(|waiting| waiting.token.is_none());
        let dropped = kept.map(|waiting| JournalOp::Dropped { seq: waiting.kept });
        let mut records = Records::default();
        records.ops(&name_of(client_id), dropped);
        store.note(records);
    }

    pub(super) fn forget(&self, client_id: &str) {
        if let Some(store) = &self.0 {
            let mut records = Records::default();
            records.forget(name_of(client_id));
            store.note(records);
        }
    }
}

pub(super) fn entry(message: &Message, options: &MatchedOptions, seq: u64) -> Entry {
    Entry {
        seq,
        message: message.id,
        size: u32::try_from(message.weight()).unwrap_or(u32::MAX),
        qos: message.qos.min(options.qos),
        retain: options.retain.apply(message.retain),
        ids: options.ids.clone(),
        shared: options.shared.clone(),
    }
}

/// Whether a recovered session is none, but what waits for one that left.
pub(crate) fn is_left_behind(client_id: &str) -> bool {
    client_id.starts_with(MARK)
}

/// Takes up what an earlier run had kept, before anything comes from other nodes.
pub(crate) async fn recover(shared: &Shared, found: &mut Updates) {
    let kept: Updates = found.extract_if(.., |(client_id, _)| is_left_behind(client_id)).collect();
    for (_, update) in kept {
        let Update::Whole(recovered) = update else { continue };
        let mut session = recovered.session;
        let Some(client_id) = session.client_id().strip_prefix(MARK).map(Arc::<str>::from) else {
            continue;
        };
        let owing = owing(session.meta());
        let mut export = session.export();
        complete(shared, &mut export).await;
        let (subscriptions, waits) = (subscriptions_of(&export), queued(&export, 0));
        tracing::info!(%client_id, ?owing, waiting = waits.len(), "a session had left; messages may follow it");
        // Nobody waits for an answer yet.
        let _ = shared.left_behind.keep(&client_id, subscriptions, owing, waits);
    }
}

fn name_of(client_id: &str) -> Arc<str> {
    format!("{MARK}{client_id}").into()
}

/// In the place of a principal: the nodes that may hold something.
fn meta(owing: &HashSet<NodeId>) -> SessionMeta {
    let mut owing: Vec<_> = owing.iter().map(NodeId::to_string).collect();
    owing.sort_unstable();
    let owner = Some(owing.join(" ").into());
    SessionMeta { epoch: 0, owner, expiry: SessionExpiry::Never, offline_since_ms: None }
}

fn owing(meta: &SessionMeta) -> Vec<NodeId> {
    let nodes = meta.owner.as_deref().unwrap_or_default().split(' ');
    nodes.filter_map(|node| node.parse().ok()).collect()
}
