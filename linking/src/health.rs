//! Looks once a second whether the links that are up also work, and tells the status what it finds.
//! The signs and what follows from them: `spanmq_link_protocol::checkup`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::Addr;
use spanmq_link_protocol::checkup::{Fault, Signs};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;

use crate::ports::Leader;
use crate::reconciler::{Doubted, Reconciler};
use crate::registry::{LinkState, Registry};

const PERIOD: Duration = Duration::from_secs(1);
/// Links that introduce themselves anew in one period; the others have their turn in the next ones.
const ASKED_MAX: usize = 20;

/// Runs until the node stops.
pub(crate) async fn run(
    registry: Arc<Registry>,
    leader: Arc<dyn Leader>,
    reconciler: Addr<Reconciler>,
) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let asking = registry.all().into_iter().filter_map(|state| look(&state, &*leader));
        asking.take(ASKED_MAX).for_each(|link| reconciler.do_send(Doubted(link)));
    }
}

/// The link's name, if its remote is to be asked.
fn look(state: &LinkState, leader: &dyn Leader) -> Option<String> {
    let (enabled, name) = {
        let entry = state.entry.read();
        // The signs are those of the link protocol.
        (entry.config.enable && entry.config.mqtt.is_none(), entry.config.name.clone())
    };
    let online = enabled && state.status.is_online();
    let heard = online && leader.is_heard(&name);
    let signs = Signs { online, heard, answers: state.status.answers() };
    let found = state.checkup.lock().look(Instant::now(), signs);
    let fault = found.fault.map(|fault| match fault {
        // If the remote was turned away here, that is why.
        Fault::Silent => {
            let why = state.refused().unwrap_or_else(|| ReasonWord::RemoteSilent.into());
            (Phase::Disconnected, why)
        }
        Fault::Forbidden => {
            let detail = "it refuses what this cluster forwards";
            (Phase::Rejected, Reason::with_detail(ReasonWord::AclDenied, detail))
        }
    });
    let why = fault.as_ref().map(|(_, reason)| reason.to_string());
    if state.status.fault(&name, fault) {
        match why {
            Some(reason) => tracing::warn!(link = name, reason, "cluster_link_does_not_work"),
            None => tracing::info!(link = name, "cluster_link_works_again"),
        }
    }
    found.ask.then_some(name)
}
