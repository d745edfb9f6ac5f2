//! Checks that `docs/alarms.md` matches the table of alarms. `UPDATE=1` regenerates it.

use std::fmt::Write as _;
use std::path::Path;

use spanmq_state::AlarmKind;

const HEAD: &str = "\
# Alarms

Every alarm that SpanMQ can raise. This page is generated from the program's table of alarms; do not edit it.

`spanmq cluster status`, the web UI and `GET /api/v5/alarms` show the active alarms of the whole cluster, and `GET /api/v5/events` streams changes. `GET /api/v5/alarms?activated=false` lists the last 1,000 cleared alarms, and `DELETE /api/v5/alarms` empties that list.

Raising or clearing an alarm needs a quorum, so most alarms stand still without one. A node keeps its own `node_cut_off`, `quorum_lost` and `disk_full` in memory instead. They leave no history, and show only on the nodes that reach it, so use the [alert rules](operations.md#monitoring) too.
";

const NODES: &str = "
## Nodes
Alarms clear by themselves. One that reports an event, such as a refusal or a panic, clears a minute after the last one, and so does `memory_high`. See also [Operations](operations.md#recovery) and [Limits](limits.md).
";

const LINKS: &str = "
## Links and sites
A link's alarm clears when the link recovers, or is disabled or deleted. See also [Troubleshooting](linking.md#troubleshooting), [The cap](budget.md#the-cap) and [Watching sites](sites.md#watching-sites).
";

fn table(kinds: &[AlarmKind]) -> String {
    let mut out = "\n| alarm | meaning | remedy |\n|---|---|---|\n".to_owned();
    for kind in kinds {
        let name = kind.subject().map_or(kind.name().to_owned(), |it| kind.name_for(it));
        writeln!(out, "| `{name}` | {} | {} |", kind.meaning(), kind.remedy()).unwrap();
    }
    out
}

#[test]
fn alarm_reference_is_up_to_date() {
    let (of_links, of_nodes): (Vec<AlarmKind>, Vec<AlarmKind>) =
        AlarmKind::ALL.iter().partition(|kind| kind.subject().is_some());
    let wanted = format!("{HEAD}{NODES}{}{LINKS}{}", table(&of_nodes), table(&of_links));
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/alarms.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &wanted).unwrap();
    }
    assert!(
        std::fs::read_to_string(&file).unwrap_or_default() == wanted,
        "docs/alarms.md is out of date: run `UPDATE=1 cargo test -p spanmq-state --test state reference`"
    );
}
