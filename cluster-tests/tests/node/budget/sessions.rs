//! Near the reserve of a disk, the largest queue is refused and a consumer that keeps up is not.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;

use super::{DISK_MEGABYTES, exchange};
use crate::disk_reserve::{
    QUOTA_EXCEEDED, accepts_again, cluster_on, drain, expect_alarms, fill, message,
    offline_session, resume,
};

/// These messages are three times as large as a disk.
const LIVE_MESSAGES: u16 = 1_260;

fn backlog_does_not_stop_a_connected_consumer(size: usize) -> Result<()> {
    let Some((_disks, nodes)) = cluster_on(&vec![DISK_MEGABYTES; size])? else { return Ok(()) };
    let (home, entry) = (&nodes[0], &nodes[size - 1]);
    offline_session(home, "away")?;
    let mut consumer = resume(home, "live")?;
    consumer.subscribe("live", 1)?;
    let mut queued = fill(entry, "away")?;
    expect_alarms(home, &["disk_reserve_reached"])?;

    let (mut publisher, mut refusals) = (Client::simple(entry.mqtt_port(), "publisher")?, 0);
    for number in 0..LIVE_MESSAGES {
        exchange(&mut publisher, &mut consumer, "live", &message(number))
            .with_context(|| format!("live message {number}"))?;
        if number.is_multiple_of(10) {
            // Cleaning may free enough space for a few more.
            match publisher.publish("away", &message(queued), 1)? {
                0 => queued += 1,
                QUOTA_EXCEEDED => refusals += 1,
                code => anyhow::bail!("a message for the backlog got {code:#x}"),
            }
        }
    }
    ensure!(refusals > 0, "the backlog was not refused");
    let _reader = drain(home, "away", queued)?;
    accepts_again(entry, "away")?;
    ensure!(nodes.iter().all(|node| !node.log().contains("the disk is full")));
    Ok(())
}

#[test]
fn refused_backlog_does_not_stop_a_connected_consumer_on_one_node() -> Result<()> {
    backlog_does_not_stop_a_connected_consumer(1)
}

#[test]
fn refused_backlog_does_not_stop_a_connected_consumer_on_three_nodes() -> Result<()> {
    backlog_does_not_stop_a_connected_consumer(3)
}
