//! N17: a connection storm, in which each client ID connects to two nodes.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use super::peer::ping;
use crate::chaos::arena::Arena;

/// Makes `clients` connections, `at_once` at a time, using each client ID on two nodes. Returns how
/// many succeeded.
#[must_use]
pub(crate) fn storm(arena: &Arena, clients: u32, at_once: u32) -> u32 {
    let places = arena.grid.in_cluster("a");
    let (next, connected) = (AtomicU32::new(0), AtomicU32::new(0));
    thread::scope(|scope| {
        for _ in 0..at_once.min(clients) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= clients || arena.done() {
                        return;
                    }
                    let place = places[number as usize % places.len()];
                    if ping(arena.grid.mqtt_port(place), &format!("storm-{}", number / 2)) {
                        connected.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    connected.into_inner()
}
