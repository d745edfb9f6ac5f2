//! Bounds: memory, threads, homes, files and the bytes on a capped line stay within their limits
//! (docs/dev/chaos.md).

use std::collections::HashMap;

use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, Usage, usages};
use crate::chaos::plan::{CAP_BYTES_PER_S, Feature, Plan, SMALL_BUFFER_BYTES, SMALL_MEMORY_BYTES};

/// A link may keep this much in files beyond its buffer's size, because it deletes whole files.
const LINK_FILE_BYTES: u64 = 64 << 20;
/// A journal without live data that is still being written keeps up to three files of 16 MB.
const JOURNAL_BYTES: u64 = 48 << 20;
/// The size of a file of the Raft log.
const RAFT_BYTES: u64 = 64 << 20;
/// A cap allows a burst of this many seconds.
const BURST_S: f64 = 2.0;

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let samples = usages(history);
    let mut found = Vec::new();
    let mut bound =
        |symptom, what: &str, samples: &[(&Event, Usage)], used: fn(&Usage) -> u64, limit| {
            if let Some((event, _)) = samples.iter().find(|(_, usage)| used(usage) > limit) {
                let most = samples.iter().map(|(_, usage)| used(usage)).max().unwrap_or(0);
                let text = format!("{} has up to {most} {what}; the limit is {limit}", event.node);
                found.push(Violation::new(Promise::Bounds, event.t_us, text).symptom(symptom));
            }
        };
    // See "The number of homes" in docs/session-homes.md. A new member always gets its first home.
    let joins = plan.faults().filter(|fault| fault.changes_members()).count() as u64;
    let homes = (4 * (plan.nodes as u64 + joins)).max(12) + joins;
    bound(Symptom::Homes, "homes in its cluster", &samples, |it| it.homes, homes);
    let cores = samples.first().map_or(0, |(_, usage)| usage.cores);
    bound(Symptom::Threads, "threads", &samples, |it| it.threads, 32 + 4 * cores + 2 * homes);
    if plan.has(Feature::SmallMemory) {
        bound(
            Symptom::Memory,
            "bytes of memory",
            &samples,
            |it| it.memory_bytes,
            SMALL_MEMORY_BYTES,
        );
    }
    if plan.has(Feature::SmallBuffer) {
        // Only one link of a run gets enough to fill a file. The others take less than a buffer.
        let limit = 2 * SMALL_BUFFER_BYTES + LINK_FILE_BYTES;
        bound(Symptom::LinkFiles, "bytes in link files", &samples, |it| it.link_file_bytes, limit);
    }
    if let Some(read) = history.iter().find(|it| it.op == Op::Retained) {
        let drained = &samples[samples.partition_point(|(it, _)| it.t_us < read.t_us)..];
        let opened = samples.iter().map(|(_, usage)| usage.homes).max().unwrap_or(0).max(1);
        let (what, limit) =
            ("bytes of journals and logs with empty queues", opened * JOURNAL_BYTES + RAFT_BYTES);
        bound(
            Symptom::DataFolder,
            what,
            drained,
            |it| it.data_bytes.saturating_sub(it.link_file_bytes),
            limit,
        );
    }
    found.extend(pinned_files(&samples));
    found.extend(cap(&samples).filter(|_| plan.has(Feature::Cap)));
    found
}

/// Finds link files that stay much larger than the messages that wait in them.
fn pinned_files(samples: &[(&Event, Usage)]) -> Option<Violation> {
    let mut in_a_row = HashMap::new();
    samples.iter().find_map(|(event, usage)| {
        let (files, held) = (usage.link_file_bytes, usage.link_held_bytes?);
        let count = in_a_row.entry(usage.pid).or_insert(0);
        *count = if files > held + LINK_FILE_BYTES + SMALL_BUFFER_BYTES { *count + 1 } else { 0 };
        // One sample proves nothing, because the two sizes are not read at the same moment.
        (*count > 1).then(|| {
            let text =
                format!("{} has {files} bytes in link files, of which {held} wait", event.node);
            Violation::new(Promise::Bounds, event.t_us, text).symptom(Symptom::LinkFiles)
        })
    })
}

/// Finds an interval of at least five seconds in which the link sent more than its cap allows.
fn cap(samples: &[(&Event, Usage)]) -> Option<Violation> {
    samples.iter().enumerate().find_map(|(at, (from, before))| {
        samples[at..].iter().find_map(|(until, after)| {
            let seconds = (until.t_us - from.t_us) as f64 / 1e6;
            let sent = after.line_bytes.saturating_sub(before.line_bytes);
            (seconds >= 5.0 && sent as f64 > CAP_BYTES_PER_S as f64 * (seconds + BURST_S)).then(|| {
                let text = format!("the link sent {sent} bytes in {seconds:.1} s; its cap is {CAP_BYTES_PER_S} B/s");
                Violation::new(Promise::Bounds, until.t_us, text).symptom(Symptom::Cap)
            })
        })
    })
}
