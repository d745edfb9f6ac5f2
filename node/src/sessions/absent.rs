//! The periodic care for the sessions of absent clients (decision 92).

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_mqtt::BrokerHandle;
use spanmq_supervisor::next_tick;

/// Interval between two rounds of making room. The memory monitor must see the effect of one first.
const PERIOD: Duration = Duration::from_secs(2);
/// Interval between two searches for sessions that were left behind.
const SEARCH_PERIOD: Duration = Duration::from_mins(5);

/// Runs until the node stops.
pub(crate) async fn tend(broker: BrokerHandle) {
    let (mut searched, mut was_short) = (Instant::now(), false);
    loop {
        next_tick(PERIOD).await;
        let is_short = broker.make_room().await;
        // The start of a shortage is when the operator needs to know its cause.
        if searched.elapsed() >= SEARCH_PERIOD || is_short && !was_short {
            searched = Instant::now();
            broker.find_sessions_left_behind().await;
        }
        was_short = is_short;
    }
}
