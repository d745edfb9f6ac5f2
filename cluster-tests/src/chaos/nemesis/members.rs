//! Injects membership and leadership changes (N14), a corrupted Raft log (N13), power loss
//! (N12) and the loss of a node (N18).

use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::json;

use super::{Act, BACK_LIMIT, PROCESSES, result_text};
use crate::chaos::damage;
use crate::chaos::guest::Guest;
use crate::chaos::history::{Kind, Op};
use crate::chaos::plan::{Departure, Target};
use crate::harness::within;

const REST_LIMIT: Duration = Duration::from_secs(10);

impl Act<'_> {
    /// Kills all nodes of cluster `a` at once and discards their unsynced data, as when a rack
    /// loses power.
    pub(super) fn power_loss(&self) {
        let grid = &self.arena.grid;
        let everything = self.arena.plan.durability == "local+fsync";
        self.kill_many_and(self.arena.plan.nodes, |place| {
            let data = grid.data_dir(place);
            damage::power_loss(&if everything { data } else { data.join("raft") })
        });
    }

    pub(super) fn damage(&self, follower: u8) {
        let _turn = PROCESSES.lock();
        let grid = &self.arena.grid;
        let place = self.place(Target::Follower(follower));
        self.begin(&[place]);
        self.kill(place);
        let refused = damage::in_the_raft_log(&grid.data_dir(place)).and_then(|damaged| {
            grid.node(place).spawn()?;
            // The node must log where the damage is and exit within the timeout.
            let (code, text) = grid.node(place).wait_exit(BACK_LIMIT)?;
            damaged.repair()?;
            anyhow::ensure!(code == Some(1) && text.contains("spanmq repair"), "{code:?}: {text}");
            Ok(())
        });
        thread::sleep(self.time);
        let back = self.start(place);
        let effective = refused.is_ok() && back.is_ok();
        let refused = result_text(refused.map_err(|error| format!("{error:#}")));
        self.end(effective, json!({"refused": refused, "back": result_text(back)}));
        self.settle();
    }

    pub(super) fn lost_disk(&self, target: Target) {
        let _turn = PROCESSES.lock();
        let (grid, place) = (&self.arena.grid, self.place(target));
        // The guarantee covers the loss of one copy of three, so let earlier faults end.
        let copied = grid.node(place).wait_for_copies();
        self.begin(&[place]);
        self.kill(place);
        grid.lose(place);
        // Only a mount point itself remains.
        let _ = std::fs::remove_dir_all(grid.data_dir(place));
        thread::sleep(self.time);
        self.finish(copied);
    }

    pub(super) fn guest(&self) {
        let _turn = PROCESSES.lock();
        let (grid, plan) = (&self.arena.grid, &self.arena.plan);
        // The node may be given homes, and a removal would lose those that have no other copy.
        let how = if !plan.has_copies("a") { Departure::Leaves } else { Departure::Removed };
        self.begin(&[]);
        let visited = Guest::join_run(grid, plan, self.number).and_then(|guest| {
            thread::sleep(self.time);
            self.dismiss(guest, how)
        });
        let visited = visited.map_err(|error| format!("{error:#}"));
        self.end(visited.is_ok(), json!({"visited": result_text(visited)}));
    }

    /// Adds a node, and ends as soon as it serves a home, so that the fault excuses little.
    pub(super) fn grow(&self) {
        let turn = PROCESSES.lock();
        self.begin(&[]);
        let joined = Guest::join_run(&self.arena.grid, &self.arena.plan, self.number);
        // Let other faults kill or pause nodes while homes move.
        drop(turn);
        let homes = joined.and_then(|guest| {
            let homes = guest.wait_for_homes();
            *self.arena.added.lock().expect("the guest lock is not poisoned") = Some(guest);
            homes
        });
        self.end_resizing(homes);
    }

    /// Takes the node that `grow` added out of the cluster. Other faults may kill nodes meanwhile.
    pub(super) fn shrink(&self, how: Departure) {
        let guest = self.arena.added.lock().expect("the guest lock is not poisoned").take();
        self.begin(&[]);
        let homes = guest.context("no node has joined").and_then(|guest| {
            let homes = guest.wait_for_homes();
            self.dismiss(guest, how).and(homes)
        });
        self.end_resizing(homes);
    }

    /// Records which homes a growth or a shrinkage has moved. The coverage check requires one.
    fn end_resizing(&self, homes: anyhow::Result<Vec<String>>) {
        match homes {
            Ok(homes) => self.end(true, json!({"homes": homes})),
            Err(error) => self.end(false, json!({"error": format!("{error:#}")})),
        }
    }

    /// Takes `guest` out of the cluster, and reports a panic in its log to the health check.
    fn dismiss(&self, mut guest: Guest, how: Departure) -> anyhow::Result<()> {
        let departed = guest.depart(&self.arena.grid, how);
        if let Some(line) = guest.fatal_line() {
            let value = json!({"fatal": line});
            self.arena.recorder.add(Kind::State, "nemesis", Op::Health, "", value, "a/guest");
        }
        departed
    }

    pub(super) fn transfer(&self) {
        let _turn = PROCESSES.lock();
        let grid = &self.arena.grid;
        let before = self.place(Target::Leader);
        self.begin(&[before]);
        let asked = within(BACK_LIMIT, || {
            let rest = grid.direct(before, REST_LIMIT);
            rest.post("/cluster/transfer_leader", &json!({}))?.expect(204)
        });
        // Wait for the new leader without repeating the request, which could move leadership back.
        let moved = asked.and_then(|_| {
            within(BACK_LIMIT, || {
                anyhow::ensure!(grid.leader().is_some_and(|now| now != before), "it still leads");
                Ok(())
            })
        });
        let moved = moved.map_err(|error| format!("{error:#}"));
        self.end(moved.is_ok(), json!({"moved": result_text(moved)}));
    }
}
