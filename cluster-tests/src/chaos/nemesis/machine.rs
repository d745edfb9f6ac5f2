//! Injects faults into a node's machine instead of its process: wrong clocks (N10), disk errors
//! (N11), and delays in applying committed Raft entries (N9).

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use serde_json::json;

use super::{Act, BACK_LIMIT, PROCESSES, result_text};
use crate::chaos::clock;
use crate::chaos::grid::Hop;
use crate::chaos::plan::{DiskFault, Target};
use crate::harness::{Fault, within};

/// Timeout for a node to adopt a new clock offset. It rereads the clock file once a second.
const CLOCK_LIMIT: Duration = Duration::from_secs(5);
const REST_LIMIT: Duration = Duration::from_secs(5);
/// The `lag` fault alternately stops a node from applying Raft entries for this long, and lets it
/// apply them for `CAUGHT_UP`.
const LAG: Duration = Duration::from_millis(600);
const CAUGHT_UP: Duration = Duration::from_millis(100);

impl Act<'_> {
    pub(super) fn clock(&self, target: Target, jump_s: i64) {
        let place = self.place(target);
        self.begin(&[place]);
        let set = self.set_clock(place, jump_s);
        thread::sleep(self.time);
        let back = self.set_clock(place, 0);
        let effective = set.is_ok() && back.is_ok();
        self.end(effective, json!({"set": result_text(set), "back": result_text(back)}));
    }

    pub(super) fn wrong_boot(&self, target: Target, behind_s: u32) {
        let (_turn, grid) = (PROCESSES.lock(), &self.arena.grid);
        let place = self.place(target);
        self.begin(&[place]);
        self.kill(place);
        let play = || {
            clock::reboot(grid.dir(place), -i64::from(behind_s))?;
            self.start(place).map_err(anyhow::Error::msg)?;
            thread::sleep(self.time / 2);
            grid.apply(self.number, Fault::reset(), |hop| matches!(hop, Hop::Link { .. }));
            thread::sleep(self.time / 2);
            self.set_clock(place, 0).map_err(anyhow::Error::msg)
        };
        let played = play();
        grid.lift(self.number);
        self.finish(played);
        self.settle();
    }

    /// Sets the node's wall clock offset, and waits until the node reports the new time.
    fn set_clock(&self, place: usize, ahead_s: i64) -> Result<(), String> {
        let grid = &self.arena.grid;
        let set = || {
            let data = grid.data_dir(place);
            clock::set(data.parent().unwrap_or(Path::new(".")), ahead_s)?;
            within(CLOCK_LIMIT, || {
                let theirs = grid.state(place)?["clock_ms"].as_i64().context("no clock_ms")?;
                let ours = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
                let ahead_ms = theirs - i64::try_from(ours)?;
                let near = (ahead_ms - ahead_s * 1_000).abs() < 3_000;
                anyhow::ensure!(near, "the clock is {ahead_ms} ms ahead, not {ahead_s} s");
                Ok(())
            })
        };
        set().map_err(|error| format!("{error:#}"))
    }

    pub(super) fn disk(&self, target: Target, what: DiskFault) {
        let place = self.place(target);
        let (writes, syncs) = match what {
            DiskFault::Full => ("return(full)", "off"),
            DiskFault::Short => ("return(short)", "off"),
            DiskFault::Slow => ("sleep(20)", "sleep(80)"),
        };
        let set = |writes, syncs| {
            self.set(place, "disk::write", writes)?;
            self.set(place, "disk::sync", syncs)
        };
        // Hold the lock so that no other fault restarts the node, which would clear its fail points
        // and end the disk fault earlier than the test's history records.
        let _turn = PROCESSES.lock();
        let begun = set(writes, syncs).map_err(|error| format!("{error:#}"));
        self.begin(&[place]);
        thread::sleep(self.time);
        self.end(begun.is_ok(), json!({"begun": result_text(begun)}));
        // Ignore failure: a node that has died in the meantime has lost its fail points anyway.
        let _ = within(BACK_LIMIT, || set("off", "off"));
    }

    /// Makes a member delay applying committed entries, so that its local state is stale. Each
    /// delay is under a second, so the member keeps its lease.
    pub(super) fn lag(&self, target: Target) {
        let _turn = PROCESSES.lock();
        let place = self.place(target);
        self.begin(&[place]);
        let (begun, mut lagged) = (Instant::now(), 0);
        let played = (|| {
            while begun.elapsed() < self.time {
                self.set(place, "raft::apply", "pause")?;
                thread::sleep(LAG);
                let state = self.arena.grid.state(place)?;
                lagged += u32::from(state["applied"].as_u64() < state["committed"].as_u64());
                self.set(place, "raft::apply", "off")?;
                thread::sleep(CAUGHT_UP);
            }
            anyhow::Ok(())
        })();
        // Ignore failure: a node that has died in the meantime has lost its fail point anyway.
        let _ = within(BACK_LIMIT, || self.set(place, "raft::apply", "off"));
        let played = played.map_err(|error| format!("{error:#}"));
        self.end(
            played.is_ok() && lagged > 0,
            json!({"played": result_text(played), "lagged": lagged}),
        );
    }

    pub(super) fn set(&self, place: usize, point: &str, actions: &str) -> anyhow::Result<()> {
        let path = format!("/debug/fail-points/{point}");
        let rest = self.arena.grid.direct(place, REST_LIMIT);
        rest.put(&path, &json!({ "actions": actions }))?.expect(204).map(drop)
    }
}
