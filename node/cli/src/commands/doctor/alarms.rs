//! The rows of `spanmq doctor` that show the cluster's quorum, and its active alarms.

use std::collections::BTreeMap;

use spanmq_api_model::AlarmView;

use super::checks::{CheckResult, Finding, query, try_query};
use crate::api::remote::RemoteArgs;
use crate::commands::cluster::why_blocked;
use crate::terminal::out::printable;

const CHECK: &str = "alarm";
/// Maximum number of alarms that get a row; the rest are only counted.
const ROWS_MAX: usize = 20;

fn quorum(remote: &RemoteArgs) -> Finding {
    let (result, text) = match try_query(remote, |client| client.get("/cluster")) {
        Ok(cluster) if cluster["quorum"] == true => {
            (CheckResult::Ok, "a majority of the members is reachable".to_owned())
        }
        Ok(mut cluster) => {
            let why = query(remote, |client| client.get("/nodes")).map(|nodes| {
                cluster["nodes"] = nodes;
                why_blocked(&cluster)
            });
            let why = why.unwrap_or("the cluster has no majority or no leader");
            let advice = "`spanmq cluster status` shows the members";
            (CheckResult::Fail, format!("{why}, so changes are blocked; {advice}"))
        }
        Err(unanswered) => unanswered,
    };
    Finding::new("quorum", result, text)
}

pub(super) fn findings(remote: &RemoteArgs) -> Vec<Finding> {
    let alarms = query(remote, |client| client.get("/alarms")).and_then(|answer| {
        serde_json::from_value(answer)
            .map_err(|error| format!("cannot read the node's response: {error}"))
    });
    let quorum = quorum(remote);
    let alarms = alarms.and_then(|all: Vec<AlarmView>| match quorum.verdict {
        CheckResult::Fail if all.is_empty() => {
            Err("alarms cannot be raised without a quorum".into())
        }
        _ => Ok(all),
    });
    let rows =
        alarms.map_or_else(|why| vec![Finding::new(CHECK, CheckResult::Skipped, why)], judge);
    std::iter::once(quorum).chain(rows).collect()
}

/// One row for each alarm, however many nodes have raised it.
fn judge(alarms: Vec<AlarmView>) -> Vec<Finding> {
    let mut by_name = BTreeMap::<String, (String, Vec<String>)>::new();
    for AlarmView { name, message, node, .. } in alarms {
        let (_, nodes) = by_name.entry(name).or_insert((message, Vec::new()));
        nodes.extend(Some(node).filter(|it| !it.is_empty()));
    }
    if by_name.is_empty() {
        return vec![Finding::new(CHECK, CheckResult::Ok, "no alarm is active")];
    }
    let rows =
        by_name.iter().take(ROWS_MAX).map(|(name, (message, nodes))| match nodes.is_empty() {
            true => format!("{name}: {message}"),
            false => format!("{name} on {}: {message}", nodes.join(", ")),
        });
    let more = by_name.len().saturating_sub(ROWS_MAX);
    let rest = (more > 0).then(|| format!("{more} more; `spanmq cluster status` lists all"));
    rows.chain(rest).map(|text| Finding::new(CHECK, CheckResult::Warn, printable(&text))).collect()
}
