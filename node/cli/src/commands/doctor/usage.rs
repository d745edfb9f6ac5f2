//! The rows of `spanmq doctor` that show what uses the memory and the disk of each node.

use spanmq_api_model::{DiskUsage, MemoryUsage, NodeUsage, Page, UsageKind, UsagePart};

use super::checks::{CheckResult, Finding, query};
use crate::api::remote::RemoteArgs;
use crate::terminal::out::printable;

/// Maximum number of parts listed in one row; the rest are only summed.
const PARTS_MAX: usize = 10;

pub(super) fn findings(remote: &RemoteArgs) -> Vec<Finding> {
    let skipped = |why: String| Finding::new("usage", CheckResult::Skipped, why);
    let page = query(remote, |client| client.get("/cluster/usage")).and_then(|page| {
        serde_json::from_value::<Page<NodeUsage>>(page)
            .map_err(|error| format!("cannot read the node's response: {error}"))
    });
    let Page { data, meta } = match page {
        Ok(page) => page,
        Err(why) => return vec![skipped(why)],
    };
    let rows = data.iter().flat_map(|it| [memory(&it.node, &it.memory), disk(&it.node, &it.disk)]);
    let missing = meta
        .unreachable
        .iter()
        .map(|node| skipped(format!("{}: does not answer", printable(node))));
    rows.chain(missing).collect()
}

fn memory(node: &str, memory: &MemoryUsage) -> Finding {
    let limit = memory.limit_bytes.map(|it| format!(" of {}", size(it))).unwrap_or_default();
    let (used, parts) = (size(memory.used_bytes), list(&memory.parts, "retained messages"));
    let problem = memory.high.then_some("above limits.memory_high_percent");
    finding(node, &format!("memory {used}{limit} ({parts})"), problem)
}

fn disk(node: &str, disk: &DiskUsage) -> Finding {
    let space = disk.free_bytes.zip(disk.capacity_bytes).map(|(free, capacity)| {
        let [free, capacity, reserve] = [free, capacity, disk.reserve_bytes].map(size);
        format!("; {free} of {capacity} free, {reserve} reserved")
    });
    let parts = list(&disk.parts, "retained messages and cluster state");
    let text = format!("disk {} ({parts}){}", size(disk.used_bytes), space.unwrap_or_default());
    finding(node, &text, disk.at_reserve.then_some("only the reserve is left"))
}

fn finding(node: &str, text: &str, problem: Option<&str>) -> Finding {
    let text = printable(&format!("{node}: {text}"));
    match problem {
        Some(problem) => Finding::new("usage", CheckResult::Warn, format!("{text}; {problem}")),
        None => Finding::new("usage", CheckResult::Ok, text),
    }
}

/// Lists `parts`, which are sorted largest first. `retained` is the label for that kind.
fn list(parts: &[UsagePart], retained: &str) -> String {
    let named = |part: &UsagePart| {
        let kind = match part.kind {
            UsageKind::Sessions => "sessions",
            UsageKind::Link => "link",
            UsageKind::Retained => retained,
            UsageKind::Sockets => "sockets",
            UsageKind::Spools => "spools",
            UsageKind::Other => "other",
        };
        let link = part.link.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        format!("{kind}{link} {}", size(part.bytes))
    };
    let (largest, rest) = parts.split_at(parts.len().min(PARTS_MAX));
    let bytes = rest.iter().map(|it| it.bytes).sum();
    let rest = (!rest.is_empty()).then(|| format!("{} more with {}", rest.len(), size(bytes)));
    Vec::from_iter(largest.iter().map(named).chain(rest)).join(", ")
}

/// Formats a size in binary units, in which the limits are configured.
fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1_024)),
        1..1_024 => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
        mebibytes => format!("{:.1} GiB", mebibytes as f64 / 1_024.0),
    }
}
