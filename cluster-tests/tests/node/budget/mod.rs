//! Whoever uses up its share of a node's disk or memory is refused or dropped, and other clients
//! notice nothing.

mod links;
mod room;
mod sessions;
mod sockets;

use anyhow::ensure;
use cluster_tests::client::Client;

/// The size of each disk. Its reserve is a quarter of that.
const DISK_MEGABYTES: u32 = 40;
/// Free space that is just below the reserve.
const BELOW_RESERVE_BYTES: u64 = (10 << 20) - (256 << 10);

/// Publishes at QoS 1, and checks that the message is acknowledged and reaches `subscriber`.
fn exchange(
    publisher: &mut Client,
    subscriber: &mut Client,
    topic: &str,
    payload: &[u8],
) -> anyhow::Result<()> {
    let code = publisher.publish(topic, payload, 1)?;
    ensure!(code == 0, "a publish to {topic} got {code:#x}");
    ensure!(subscriber.payload()? == payload, "a wrong message has arrived on {topic}");
    Ok(())
}
