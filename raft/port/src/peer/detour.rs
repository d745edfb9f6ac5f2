//! Chooses the path to one peer: direct, or a detour through a member that still reaches it
//! (decision 53).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{PeerShared, PeerState};
use crate::dial::chain;
use crate::error::DialError;
use crate::hello::Purpose;
use crate::target::Target;
use crate::tunnel;

/// Maximum number of members that one search asks for a tunnel. The next search continues with others.
const RELAYS_PER_SEARCH: usize = 3;
/// A path that breaks this soon after a detour has ended counts as unstable.
const UNSTABLE_WITHIN: Duration = Duration::from_secs(600);
/// The longest time for which an unstable path must work before it is used again.
const HOLD_MAX: Duration = Duration::from_secs(300);

/// Decides when a detour ends. The direct path must pass every probe for a time, which doubles
/// whenever the path breaks again soon. Time comes in as an argument.
#[derive(Debug, Default)]
struct Damping {
    hold: Duration,
    works_since: Option<Instant>,
    returned_at: Option<Instant>,
}

impl Damping {
    fn begin_detour(&mut self, now: Instant, hold_min: Duration) {
        let is_unstable = self.returned_at.is_some_and(|at| now - at < UNSTABLE_WITHIN);
        self.hold = if is_unstable { (self.hold * 2).min(HOLD_MAX) } else { hold_min };
        self.works_since = None;
    }

    /// Records a probe of the direct path. Returns whether the detour ends.
    fn probed(&mut self, now: Instant, works: bool) -> bool {
        self.works_since = works.then(|| self.works_since.unwrap_or(now));
        let is_over = self.works_since.is_some_and(|since| now - since >= self.hold);
        if is_over {
            self.returned_at = Some(now);
        }
        is_over
    }
}

/// The task that sets [`PeerShared::via`]. It sleeps while the direct path works.
pub(super) async fn run(shared: Arc<PeerShared>, mut state: watch::Receiver<PeerState>) {
    let (mut damping, mut turn) = (Damping::default(), 0);
    let tuning = shared.context.tuning();
    let is_down = |state: &PeerState| matches!(state, PeerState::Down { .. });
    while state.wait_for(is_down).await.is_ok() {
        sleep(tuning.ping_every).await;
        let Some(target) = shared.target.borrow().clone() else { return };
        if state.borrow().is_up() {
            continue;
        }
        let Some(relay) = find_relay(&shared, &target, &mut turn).await else { continue };
        // Try the direct path last, so that a peer that has just restarted is not taken for a
        // broken path.
        let Err(error) = probe(&shared, None, &target).await else { continue };
        if !error.is_of_the_path() || state.borrow().is_up() {
            continue;
        }
        let (node, via) = (target.name.as_deref(), relay.name.clone());
        tracing::warn!(node, via, reason = chain(&error), "the direct path to a peer is broken");
        damping.begin_detour(Instant::now(), tuning.direct_after);
        shared.via.send_replace(Some(relay));
        tokio::select! {
            () = until_healed(&shared, &target, &mut damping) => {
                tracing::info!(node, "the direct path to a peer works again");
            }
            () = until_failed(&mut state, tuning.handshake_timeout) => {
                tracing::info!(node, via, "the detour to a peer has failed");
            }
        }
        shared.via.send_replace(None);
    }
}

async fn find_relay(shared: &PeerShared, target: &Target, turn: &mut usize) -> Option<Target> {
    let relays = shared.context.neighbours().all();
    for _ in 0..relays.len().min(RELAYS_PER_SEARCH) {
        let relay = relays.get(*turn % relays.len())?;
        if probe(shared, Some(relay), target).await.is_ok() {
            return Some(relay.clone());
        }
        *turn += 1;
    }
    None
}

/// Performs a handshake. Its purpose is `Join`, because such a connection replaces no other.
async fn probe(
    shared: &PeerShared,
    relay: Option<&Target>,
    target: &Target,
) -> Result<(), DialError> {
    tunnel::dial(&shared.context, relay, target, Purpose::Join).await.map(drop)
}

async fn until_healed(shared: &PeerShared, target: &Target, damping: &mut Damping) {
    loop {
        sleep(shared.context.tuning().ping_every).await;
        let works = probe(shared, None, target).await.is_ok();
        if damping.probed(Instant::now(), works) {
            return;
        }
    }
}

/// Returns when the raft connection has ended, or is not established within `limit`.
async fn until_failed(state: &mut watch::Receiver<PeerState>, limit: Duration) {
    if timeout(limit, state.wait_for(PeerState::is_up)).await.is_ok() {
        drop(state.wait_for(|state| !state.is_up()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD: Duration = Duration::from_secs(10);

    /// Begins a detour at `now`, and returns how many seconds of good probes end it.
    fn seconds_until_direct(damping: &mut Damping, now: Instant) -> u64 {
        damping.begin_detour(now, HOLD);
        (0..1_000).find(|it| damping.probed(now + Duration::from_secs(*it), true)).unwrap()
    }

    #[test]
    fn failed_probe_restarts_the_wait_for_the_direct_path() {
        let (mut damping, start) = (Damping::default(), Instant::now());
        damping.begin_detour(start, HOLD);
        let mut probed = |second| damping.probed(start + Duration::from_secs(second), second != 9);
        assert_eq!((0..100).find(|second| probed(*second)), Some(20));
    }

    #[test]
    fn wait_doubles_while_the_path_keeps_breaking() {
        let (mut damping, mut now) = (Damping::default(), Instant::now());
        for expected in [10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(seconds_until_direct(&mut damping, now), expected);
            now += Duration::from_secs(expected + 1);
        }
        assert_eq!(seconds_until_direct(&mut damping, now + UNSTABLE_WITHIN), 10);
    }
}
