//! The table of session homes in `spanmq cluster status`.

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Deserialize;
use serde_json::Value;
use spanmq_api_model::{BalancingInfo, BalancingState, HomeCopy, HomeInfo, HomeState, NodeLoad};

fn read(homes: &Value) -> Vec<HomeInfo> {
    Vec::deserialize(homes).unwrap_or_default()
}

/// Whether it is safe to restart the next node. A degraded home counts as settled if its existing
/// copies are in sync: it cannot get more copies yet, so waiting would not help.
pub(crate) fn are_settled(homes: &Value) -> bool {
    read(homes).iter().all(|home| match home.state {
        HomeState::Ok => true,
        HomeState::Degraded => home.copies.iter().all(|copy| copy.in_sync),
        HomeState::Copying | HomeState::Unavailable => false,
    })
}

/// Formats the table of session homes. Empty for a healthy single node.
pub(crate) fn table(homes: &Value, is_balance_off: bool) -> String {
    let homes = read(homes);
    if homes.iter().all(|home| {
        home.state == HomeState::Ok && home.server == homes[0].server && home.copies.len() < 2
    }) {
        return String::new();
    }
    let mut table = Table::new();
    table.load_style(NOTHING).set_header([
        "SESSIONS OF",
        "SERVED BY",
        "STATE",
        "COPIES",
        "SESSIONS",
    ]);
    let mut advice = String::new();
    for home in homes {
        let copies: Vec<_> = home.copies.iter().map(copy).collect();
        // A node's later homes have names of their own.
        let name = if home.name.contains('/') { &home.name } else { &home.home };
        advice.extend(home.advice.iter().map(|text| format!("{name}: {text}\n")));
        let state = match &home.moving_to {
            Some(node) => format!("moving to {node}"),
            None => format!("{:?}", home.state).to_lowercase(),
        };
        table.add_row([name, &home.server, &state, &copies.join(", "), &home.sessions.to_string()]);
    }
    if is_balance_off {
        advice.push_str("Balancing is off: a node has `session.balance = false`.\n");
    }
    format!("\n{}\n{advice}", table.trim_fmt())
}

/// Says what balancing does or should do, and which nodes are on probation.
pub(crate) fn balancing_notes(balancing: &Value, load: &Value) -> String {
    let plan = BalancingInfo::deserialize(balancing).unwrap_or_default();
    let state = match plan.state {
        BalancingState::Idle | BalancingState::Uneven => plan.advice,
        BalancingState::Waiting => {
            Some("The membership has changed; balancing starts soon.".into())
        }
        BalancingState::Moving => {
            Some(format!("Balancing is running. Moves left: {}.", plan.moves.len()))
        }
    };
    let probation = |NodeLoad { node, failures, probation_s, .. }| {
        let seconds = probation_s?;
        Some(format!(
            "{node} has failed {failures} times, and gets homes again after {seconds} s without a failure."
        ))
    };
    let nodes = Vec::<NodeLoad>::deserialize(load).unwrap_or_default();
    state.into_iter().chain(nodes.into_iter().filter_map(probation)).map(|it| it + "\n").collect()
}

fn copy(copy: &HomeCopy) -> String {
    let zone = copy.zone.as_ref().map(|zone| format!(" [{zone}]")).unwrap_or_default();
    let state = match copy {
        HomeCopy { problem: Some(_), .. } => " (failed)".to_owned(),
        HomeCopy { in_sync: true, .. } => String::new(),
        _ => format!(" ({:.0} %)", (copy.progress * 100.0).floor()),
    };
    format!("{}{zone}{state}", copy.node)
}
