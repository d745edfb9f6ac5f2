//! Scenarios in which the leader is killed or partitioned in the middle of a membership change.

use std::thread;

use anyhow::Context as _;
use serde_json::json;

use super::restarts::purge_behind;
use super::views::all_equal;
use super::{REST_LIMIT, SETTLE};
use crate::chaos::grid::{Grid, Hop};
use crate::chaos::guest::Guest;
use crate::harness::{Fault, within};

/// Sets a fail point on all running nodes, because any of them may be the leader when it is
/// reached.
fn set_fail_point(grid: &Grid, name: &str, actions: &str) -> anyhow::Result<()> {
    for place in (0..grid.places.len()).filter(|place| grid.node(*place).pid().is_some()) {
        let path = format!("/debug/fail-points/{name}");
        let body = json!({ "actions": actions });
        grid.direct(place, REST_LIMIT).put(&path, &body)?.expect(204)?;
    }
    Ok(())
}

/// Waits until the leader is between the two steps of a voter change, kills it, and returns its
/// index.
fn kill_half_way(grid: &Grid) -> anyhow::Result<usize> {
    let leader = within(SETTLE, || {
        let leader = grid.leader().context("no leader")?;
        let state = grid.state(leader)?;
        let is_half = state["changing"] == true && state["applied"] == state["last_log"];
        anyhow::ensure!(is_half, "no voter change is between its two steps: {state}");
        Ok(leader)
    })?;
    grid.node(leader).kill();
    set_fail_point(grid, "voters::half", "off")?;
    Ok(leader)
}

/// Waits until the other nodes have finished the `dead` leader's membership change, then restarts
/// that node.
fn finished_without(grid: &Grid, dead: usize, members: usize) -> anyhow::Result<()> {
    for place in (0..grid.places.len()).filter(|place| *place != dead) {
        within(SETTLE, || {
            let cluster = grid.direct(place, REST_LIMIT).get("/cluster")?.expect(200)?;
            let count = cluster["nodes"].as_array().map_or(0, Vec::len);
            anyhow::ensure!(cluster["settled"] == true && count == members, "{cluster}");
            Ok(())
        })?;
    }
    grid.node(dead).start()
}

/// Transfers leadership to the node with index `place`. The current leader may be the extra node
/// that the scenario has joined to the cluster.
fn make_leader(grid: &Grid, place: usize) -> anyhow::Result<()> {
    let to = json!({ "node": grid.node(place).options.name });
    within(SETTLE, || {
        let leads = grid.leader() == Some(place);
        if !leads {
            grid.direct(place, REST_LIMIT).post("/cluster/transfer_leader", &to)?.expect(204)?;
        }
        leads.then_some(()).context("the node is not the leader yet")
    })
}

pub(super) fn leader_dies_during_voter_change(grid: &Grid) -> anyhow::Result<()> {
    let members = grid.places.len();
    set_fail_point(grid, "voters::half", "pause")?;
    let guest = Guest::join(grid, 18)?;
    let dead = kill_half_way(grid)?;
    finished_without(grid, dead, members + 1)?;
    make_leader(grid, dead)?;
    set_fail_point(grid, "voters::half", "pause")?;
    let dead = thread::scope(|scope| {
        // Ignore the result of the removal request, because the leader is killed before it
        // responds.
        scope.spawn(|| guest.ask_to_remove(grid));
        kill_half_way(grid)
    })?;
    finished_without(grid, dead, members)?;
    all_equal(grid)
}

pub(super) fn partitioned_leader_returns(grid: &Grid) -> anyhow::Result<()> {
    let leader = within(SETTLE, || grid.leader().context("no leader"))?;
    let others: Vec<_> = (0..grid.places.len()).filter(|place| *place != leader).collect();
    let cut = |hop| matches!(hop, Hop::Peer { from, to } if from == leader || to == leader);
    set_fail_point(grid, "join::asked", "pause")?;
    let guest = thread::scope(|scope| {
        let joining = scope.spawn(|| Guest::join_through(grid, others[0], 19));
        let asked = within(SETTLE, || {
            let log = grid.node(leader).log();
            let mut lines = log.lines().filter(|line| line.contains("asks to be a member"));
            lines.any(|line| line.contains("guest19")).then_some(()).context("no join request yet")
        });
        grid.apply(0, Fault::partition(), cut);
        // Let the partitioned leader go on with the join, and wait until it has added the new
        // member to its own log while the other nodes have elected another leader.
        let alone = asked.and(set_fail_point(grid, "join::asked", "off")).and_then(|()| {
            within(SETTLE, || {
                let state = grid.state(leader)?;
                let count = state["members"].as_array().map_or(0, Vec::len);
                let another = grid.leader().is_some_and(|other| other != leader);
                anyhow::ensure!(another && count > grid.places.len(), "{another}, {state}");
                Ok(())
            })
        });
        let purged = alone.and_then(|()| purge_behind(grid, leader));
        grid.lift(0);
        let guest = joining.join().map_err(|_| anyhow::anyhow!("the join panicked"))?;
        purged.and(guest)
    })?;
    all_equal(grid)?;
    // Make the old leader lead again, to check that its unfinished membership change does not block
    // a new one.
    make_leader(grid, leader)?;
    guest.leave(grid)?;
    all_equal(grid)
}
