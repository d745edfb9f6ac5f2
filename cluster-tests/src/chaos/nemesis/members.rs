//! Injects membership and leadership changes (N14), a corrupted Raft log (N13) and power loss
//! (N12).

use std::thread;
use std::time::Duration;

use serde_json::json;

use super::{Act, BACK_LIMIT, PROCESSES, result_text};
use crate::chaos::damage;
use crate::chaos::guest::Guest;
use crate::chaos::plan::Target;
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
        grid.node(place).kill();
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

    pub(super) fn guest(&self) {
        let _turn = PROCESSES.lock();
        let grid = &self.arena.grid;
        self.begin(&[]);
        let visited = Guest::join(grid, self.number).and_then(|guest| {
            thread::sleep(self.time);
            guest.leave(grid)
        });
        let visited = visited.map_err(|error| format!("{error:#}"));
        self.end(visited.is_ok(), json!({"visited": result_text(visited)}));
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
