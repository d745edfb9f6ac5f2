//! On the leader, records a stand-in for each cluster link whose remote only other nodes reach. The rules
//! are in `spanmq_link_protocol::stand_in`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use spanmq_link_protocol::stand_in::{Reach, STAND_INS, StandIn, candidates};
use spanmq_region::Partner;
use spanmq_state::{NodeId, State};

use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

const PERIOD: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(common: Common) {
    let (ports, mut machines) = (&common.ports, BTreeMap::<String, StandIn>::new());
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut former = std::mem::take(&mut machines);
        let is_leader = ports.leader.leading() && ports.cluster.has_lease();
        if !is_leader {
            continue;
        }
        let mut recorded = ports.cluster.get(stand_ins);
        let links = common.registry.all();
        let found = join_all(links.iter().map(|link| survey(&common, link))).await;
        for (link, reaching) in found.into_iter().flatten() {
            let (mut machine, old) =
                (former.remove(&link).unwrap_or_default(), recorded.remove(&link));
            let new = machine.decide(Instant::now(), common.node_id, old, &reaching);
            #[cfg(feature = "mutants")]
            let new = fail::eval("mutant::no-stand-in", |_| None).unwrap_or(new);
            if new != old {
                record(&common, &link, new).await;
            }
            machines.insert(link, machine);
        }
        for obsolete in recorded.keys() {
            record(&common, obsolete, None).await;
        }
    }
}

fn stand_ins(state: &State) -> BTreeMap<String, NodeId> {
    let records = state.cluster().settings_below(STAND_INS).filter_map(|(key, setting)| {
        Some((key.strip_prefix(STAND_INS)?.to_owned(), setting.value.parse().ok()?))
    });
    records.collect()
}

/// The link's name and the nodes that reach its remote, unless its runner has no work. While the leader
/// runs a link and reaches the remote, it asks no other node.
async fn survey(common: &Common, state: &LinkState) -> Option<(String, BTreeSet<NodeId>)> {
    let (link, cluster) = (state.entry.read().config.clone(), &common.ports.cluster);
    if !(link.enable && link.is_cluster_link() && (link.syncs_retained() || link.region.is_set())) {
        return None;
    }
    let own = reaches(common, state);
    let mut answers = vec![(common.node_id, own)];
    if own != Reach::Yes || cluster.runner(&link) != Some(common.node_id) {
        let request = nodes::request(Kind::Reaches, &link.name, []);
        let ask = async |node| {
            let answer = cluster.ask(node, request.clone(), PERIOD).await?;
            Some((node, nodes::parse::<Reach>(&answer)?))
        };
        answers.extend(
            join_all(nodes::others(common).into_iter().map(ask)).await.into_iter().flatten(),
        );
    }
    Some((link.name.clone(), candidates(&answers)))
}

/// Whether this node could do the work of the link's runner now.
pub(crate) fn reaches(common: &Common, state: &LinkState) -> Reach {
    if !state.status.is_online() || !common.ports.cluster.has_lease() {
        return Reach::No;
    }
    let of_region = state.region.with(|it| match it.partner {
        Partner::Unreachable(_) => Some(Reach::No),
        _ => it.path_failures.is_failing(Instant::now()).then_some(Reach::Avoided),
    });
    of_region.flatten().unwrap_or(Reach::Yes)
}

/// After a failure, a later round decides again.
async fn record(common: &Common, link: &str, node: Option<NodeId>) {
    let value = node.map(|it| it.to_string());
    if common.put_setting(&format!("{STAND_INS}{link}"), value.as_deref()).await {
        match node {
            Some(node) => tracing::warn!(
                link,
                node,
                "the leader does not reach the link's remote, so another node stands in for it"
            ),
            None => tracing::info!(link, "the link no longer has a stand-in for the leader"),
        }
    }
}
