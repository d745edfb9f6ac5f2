//! Extra duties of a site's link to its hub: it reports the site's state, applies the hub's edits, and
//! stores the hub's demand (its wanted filters), so that every node knows it in an outage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{Stream, stream};
use serde::{Deserialize, Serialize};
use spanmq_clock::expiry_clock_ms;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::control::{Control, HubEdit};
use spanmq_link_protocol::hub::{Reporting, SiteBacklog, SiteDemand, SiteHealth, SiteReport};
use spanmq_link_protocol::reason::{Reason, ReasonWord, bounded};
use spanmq_link_protocol::topics::{site_of, site_report};
use spanmq_sites::{Followed, PendingEdit, follow_edit};
use spanmq_state::command::LinkCommand;
use spanmq_state::{AlarmKind, Command, Reply, Subject};

use crate::buffer::is_late;
use crate::context::{Common, LinkContext};
use crate::nodes::{self, Kind};
use crate::registry::{LinkState, Registry};
use crate::spec::link_spec;

/// How often a hub's edit is applied to a link that keeps changing. After that, the hub repeats it.
const EDIT_ATTEMPTS_MAX: usize = 4;

const POLL_PERIOD: Duration = Duration::from_secs(2);
const ASK_LIMIT: Duration = Duration::from_millis(500);

/// One node's part of its site's report.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Share {
    /// All zero if the buffer holds only recent messages.
    #[serde(flatten)]
    backlog: SiteBacklog,
    dropped: u64,
    is_disk_full: bool,
    /// Not for the report: retained sync asks for these two with the backlog.
    owes_repeat: bool,
    is_cut_off: bool,
}

impl Share {
    pub(crate) fn of(state: &LinkState, registry: &Registry) -> Self {
        let (stats, now_ms) = (state.buffer_stats().unwrap_or_default(), expiry_clock_ms());
        let backlog = |at_ms: u64| SiteBacklog {
            messages: stats.messages,
            bytes: stats.bytes,
            lag_ms: now_ms - at_ms,
        };
        let oldest_ms = stats.oldest_at_ms.filter(|at_ms| is_late(*at_ms, now_ms));
        let dropped = stats.dropped_expired + stats.dropped_queue_full + stats.dropped_other;
        Self {
            backlog: oldest_ms.map(backlog).unwrap_or_default(),
            dropped: dropped + state.status.given_up(),
            is_disk_full: registry.is_disk_full.load(Ordering::Relaxed),
            owes_repeat: state.owes_repeat(),
            is_cut_off: !state.status.is_online(),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            backlog: self.backlog.plus(other.backlog),
            dropped: self.dropped + other.dropped,
            is_disk_full: self.is_disk_full || other.is_disk_full,
            owes_repeat: self.owes_repeat || other.owes_repeat,
            is_cut_off: self.is_cut_off || other.is_cut_off,
        }
    }
}

async fn report(LinkContext { common, link, state, .. }: &LinkContext) -> SiteReport {
    let others = nodes::ask_others(common, Kind::Backlog, &link.name, ASK_LIMIT).await;
    let Share { backlog, dropped, is_disk_full, .. } =
        others.into_iter().flatten().fold(Share::of(state, &common.registry), Share::plus);
    let mut kinds: BTreeSet<String> = common.ports.cluster.get(|it| {
        let kinds = it.alarms().standing().filter_map(|alarm| alarm.name.split(':').next());
        kinds.map(str::to_owned).collect()
    });
    kinds.extend(is_disk_full.then(|| AlarmKind::DiskFull.name().to_owned()));
    let health = SiteHealth {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        alarms: kinds.into_iter().collect(),
        dropped,
        volume: state.volume.lock().map(|it| (it.used, it.limit)),
    };
    let key = HubEdit::key(link);
    let edited_ms = common.ports.cluster.get(|it| it.cluster().setting(&key)?.value.parse().ok());
    let unapproved = common.ports.cluster.get(|it| PendingEdit::of(it, link)).map(|it| it.report());
    let ceiling = link.mqtt.as_ref().and_then(|mqtt| mqtt.ceiling.clone());
    SiteReport {
        backlog,
        on_demand: link.sends_on_demand(),
        health,
        edited_ms,
        ceiling,
        unapproved,
    }
}

/// Yields the topic and payload of each report to the hub. Runs for one connection, and yields the
/// first report immediately.
pub(super) fn reports(context: Arc<LinkContext>) -> impl Stream<Item = (String, Vec<u8>)> {
    stream::unfold((context, Reporting::default()), |(context, mut reporting)| async {
        let topic = site_report(site_of(&context.link.clientid)?);
        loop {
            let report = report(&context).await;
            if reporting.is_due(Instant::now(), &report) {
                return Some(((topic, nodes::json(&report)), (context, reporting)));
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    })
}

/// Loads the filters that the hub wants (its demand) from the replicated state, if their revision
/// differs from `known`. Returns the current revision.
pub(super) fn follow_demand(context: &LinkContext, known: Option<u64>) -> Option<u64> {
    let key = context.link.sends_on_demand().then(|| SiteDemand::key(&context.link))?;
    let stored = context.common.ports.cluster.get(|state| state.cluster().setting(&key).cloned());
    let revision = stored.as_ref().map(|setting| setting.revision);
    if revision != known {
        let demand = stored.and_then(|setting| SiteDemand::parse(&setting.value));
        *context.state.hub_demand.write() = demand.map(Arc::new);
    }
    revision
}

/// Stores the filters that the hub wants (its demand) in the replicated state. A malformed demand
/// clears the stored one, so that the site sends all messages. All nodes apply it before this
/// returns, because the hub's next message may be a request whose response it wants.
///
/// # Errors
/// There is no quorum. The hub resends its demand on the next connection.
pub(super) async fn store_demand(context: &LinkContext, payload: &[u8]) -> Result<(), Reason> {
    let text = std::str::from_utf8(payload).ok().filter(|text| SiteDemand::parse(text).is_some());
    let is_stored = context.common.put_setting(&SiteDemand::key(&context.link), text).await;
    if !is_stored {
        return Err(context.common.why_not_stored().into());
    }
    apply_demand(&context.state, payload);
    let request = nodes::request(Kind::Demand, &context.link.name, [payload]);
    let tell = |node| context.common.ports.cluster.ask(node, request.clone(), ASK_LIMIT);
    join_all(nodes::others(&context.common).into_iter().map(tell)).await;
    Ok(())
}

/// Applies a demand that has just been stored, ahead of [`follow_demand`].
pub(crate) fn apply_demand(state: &LinkState, payload: &[u8]) {
    let demand = std::str::from_utf8(payload).ok().and_then(SiteDemand::parse);
    *state.hub_demand.write() = demand.map(Arc::new);
}

/// Makes one attempt to delete the stored filters that the hub wants. If that fails, a later link
/// with the same name uses the old filters until it connects.
pub(super) async fn forget_demand(context: Arc<LinkContext>) {
    context.common.put_setting(&SiteDemand::key(&context.link), None).await;
}

/// Handles a control message of the hub.
///
/// # Errors
/// There is no quorum for an edit. The hub sends it again on the next connection.
pub(super) async fn on_control(context: &LinkContext, payload: &[u8]) -> Result<(), Reason> {
    match Control::parse(payload) {
        Some(Control::Trace { id, news }) => {
            context.common.registry.inbox.push(&context.link.name, id, news)
        }
        Some(Control::Edit(edit)) => return apply_edit(context, &edit).await,
        Some(Control::Renew(renewal)) => *context.state.renewal.lock() = Some(renewal),
        Some(Control::Counterpart(_)) | None => {}
    }
    Ok(())
}

/// The warning about an edit of the hub that awaits approval.
pub(crate) fn pending_edit(common: &Common, link: &LinkConfig) -> Option<Reason> {
    site_of(&link.clientid)?;
    let pending = common.ports.cluster.get(|state| PendingEdit::of(state, link))?;
    Some(Reason::with_detail(ReasonWord::EditNeedsApproval, &pending.describe()))
}

/// Stores the link with those of the hub's topics that its ceiling allows. A change restarts it.
async fn apply_edit(context: &LinkContext, edit: &HubEdit) -> Result<(), Reason> {
    for _ in 0..EDIT_ATTEMPTS_MAX {
        let replies = propose_edit(context, edit).await?;
        if !matches!(replies.first(), Some(Reply::Outdated { .. })) {
            break;
        }
    }
    Ok(())
}

/// Proposes the edit, on condition that the site's operator does not change the link meanwhile.
async fn propose_edit(
    LinkContext { common, link, .. }: &LinkContext,
    edit: &HubEdit,
) -> Result<Vec<Reply>, Reason> {
    let name = &link.name;
    let followed = common.ports.cluster.get(|it| follow_edit(it, name, edit));
    let Followed { link: edited, settings, pending, revision } = match followed {
        Ok(Some(followed)) => followed,
        Ok(None) => return Ok(Vec::new()),
        Err(error) => {
            tracing::warn!(link = name, error, "the topics that the hub has set cannot be used");
            return Ok(Vec::new());
        }
    };
    match pending.map(|it| bounded(&it.describe())) {
        Some(asked) => tracing::warn!(link = name, asked, "the hub's edit awaits your approval"),
        None => {
            let HubEdit { to_site, from_site, .. } = edit;
            tracing::info!(
                link = name,
                ?to_site,
                ?from_site,
                "the hub has changed this site's topics"
            );
        }
    }
    let update = Command::Link(LinkCommand::Update { spec: link_spec(&edited), expected: None });
    let commands = settings.into_iter().chain([update]).collect();
    let commands = Command::if_unchanged(Subject::Link(name.as_str().into()), revision, commands);
    common.ports.learnt.propose(commands).await.map_err(|_| common.why_not_stored().into())
}
