//! Answers a site's report with the edit that it lacks, and records what it has approved.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::control::Control;
use spanmq_link_protocol::hub::SiteReport;
use spanmq_link_protocol::topics::site_control;
use spanmq_sites::Site;
use spanmq_state::Command;

use super::Hub;
use crate::context::Common;

/// How often the hub tries to store a site's record. After that, the site's next connection does.
const ATTEMPTS_MAX: usize = 30;
const PAUSE: Duration = Duration::from_secs(1);

/// `first_of` is the connection whose first report this is. Only that one tells the ceiling, so that a site
/// cannot cause a write with each report.
pub(crate) async fn answer(
    common: Common,
    hub: Arc<Hub>,
    name: String,
    report: SiteReport,
    first_of: Option<u64>,
) {
    let (ports, SiteReport { edited_ms, unapproved, ceiling, .. }) = (&common.ports, report);
    let find = || ports.cluster.get(|state| Site::find(state, &name));
    if let Some(edit) = find().and_then(|site| site.edit_for(edited_ms, unapproved.is_some())) {
        let payload = Control::Edit(edit).encode().into();
        ports.publish.answer(site_control(&name), Bytes::new(), payload).await;
    }
    for _ in 0..ATTEMPTS_MAX {
        let Some(site) = find() else { return };
        let is_current = first_of.is_some() && first_of == hub.connection_of(&name);
        let told = site.with_ceiling(ceiling.clone()).filter(|_| is_current);
        let settled =
            told.as_ref().unwrap_or(&site).settled(edited_ms, unapproved.as_ref(), wall_ms());
        let Some(changed) = settled.or(told) else { return };
        // The next round finds out whether the write has succeeded.
        drop(ports.learnt.propose(vec![Command::Access(changed.put())]).await);
        tokio::time::sleep(PAUSE).await;
    }
}
