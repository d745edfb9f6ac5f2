//! A device that moves between regions. It has a retained will, and retains its status after each CONNACK.
//! It closes its old connection before it moves, or afterwards, or never.

use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use spanmq_test_checks::state::Truth;
use spanmq_test_client::{Packet, Version, publish};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Clients;
use super::connection::{Client, Connection};
use crate::history::Payload;
use crate::plan::Cluster;
use crate::trucks::{Attempt, status_topic};

pub(crate) const PREFIX: &str = "truck-";
pub(crate) const FILTER: &str = "trucks/#";

/// The least time from a truck's last packet in one region to its CONNECT in another. A true status
/// requires that to exceed the difference of their clocks (docs/regions.md).
const MOVE_TIME: Duration = Duration::from_millis(1_500);
const STAY_MAX_MS: u64 = 2_500;
const ANSWER_LIMIT: Duration = Duration::from_secs(4);
/// On healthy links, the old connection must be closed within this time.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);
/// The first two trucks are switched off for good within this time, if the run lasts that long.
const LIFE_MAX_MS: u64 = 60_000;
const SESSION_TAKEN_OVER: u8 = 0x8E;

struct Truck {
    all: Rc<Clients>,
    index: usize,
    /// The tasks that hold its old connections.
    old: Vec<JoinHandle<()>>,
}

fn up_to(millis: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..millis))
}

pub(super) async fn run(mut regions: Vec<(Cluster, Client)>, index: usize) {
    let mut truck = Truck { all: regions[0].1.all.clone(), index, old: Vec::new() };
    while !truck.all.have_devices.get() {
        sleep(Duration::from_millis(100)).await;
    }
    let off_at = (index < 2).then(|| Instant::now() + up_to(LIFE_MAX_MS));
    let (mut place, mut former) = (index % regions.len(), None);
    for attempt in 1.. {
        let (region, client) = &mut regions[place];
        let (topic, will) = (status_topic(index), Payload::Will(attempt).encode());
        let mut connection = client.try_connect(|it| it.will(&topic, &will, 1, true)).await;
        if let Some((former, number)) = former.take() {
            truck.abandon(former, number, connection.is_some());
        }
        let served = match &mut connection {
            Some(connection) => truck.serve(connection, *region, attempt).await,
            None => Err(anyhow::anyhow!("no CONNACK")),
        };
        tracing::info!(client = client.name, attempt, region = region.name(), ?served, "leaves");
        truck.all.trucks.borrow_mut().set_truth(index, None);
        if served.is_ok() && off_at.is_some_and(|at| at <= Instant::now()) {
            return truck.switch_off(*region);
        } else if served.is_ok() {
            former = connection.zip(Some(attempt)).filter(|_| rand::random_ratio(3, 4));
        } else if rand::random_ratio(2, 3) || truck.all.are_draining.get() {
            continue;
        } else {
            drop(connection);
            sleep(MOVE_TIME).await;
        }
        place = (place + rand::random_range(1..regions.len())) % regions.len();
    }
}

impl Truck {
    /// Retains the status, and returns when it is time to move.
    async fn serve(
        &self,
        connection: &mut Connection,
        region: Cluster,
        attempt: u32,
    ) -> anyhow::Result<()> {
        let (topic, payload) = (status_topic(self.index), Payload::Value(attempt).encode());
        connection
            .send(&publish(Version::V5, 0x33, topic.as_bytes(), Some(1), &[], &payload))
            .await?;
        let answer = timeout(ANSWER_LIMIT, connection.next()).await??;
        let Packet::Ack { code: ..0x80, .. } = answer else { bail!("{answer:?}") };
        // Any of its values means that it is online, because their order across a move is not promised.
        self.all.trucks.borrow_mut().set_truth(self.index, Some((region, Truth::AtLeast(0))));
        loop {
            if let Ok(packet) = timeout(MOVE_TIME + up_to(STAY_MAX_MS), connection.next()).await {
                bail!("{packet:?}");
            }
            if !self.all.are_draining.get() {
                return Ok(());
            }
        }
    }

    /// Keeps the old connection open for a while after a CONNECT to another region, or for good.
    fn abandon(&mut self, mut connection: Connection, number: u32, has_moved: bool) {
        let (all, attempt): (_, Attempt) = (self.all.clone(), (self.index, number));
        let (began, lasts_ms) = (Instant::now(), [1, 30, 5_000, 1 << 30][rand::random_range(0..4)]);
        all.trucks.borrow_mut().abandoned.insert(attempt);
        self.old.push(spawn_local(async move {
            let ended = timeout_at(began + up_to(lasts_ms), connection.next()).await;
            drop(connection);
            tracing::info!(?attempt, ?ended, "an old connection of a truck has ended");
            all.trucks.borrow_mut().abandoned.remove(&attempt);
            let is_late = began.elapsed() > CLOSE_LIMIT;
            sleep_until(began + 2 * CLOSE_LIMIT).await;
            if !has_moved || !all.trucks.borrow().is_healthy {
                return;
            }
            if is_late {
                all.history.borrow_mut().fail(format!("{attempt:?} was not closed in time"));
            }
            // A node may have closed it for a move of its home, before the truck was elsewhere.
            if matches!(ended, Err(_) | Ok(Ok(Packet::Disconnect { code: SESSION_TAKEN_OVER, .. })))
            {
                all.trucks.borrow_mut().outlasted.insert(attempt);
            }
        }));
    }

    fn switch_off(self, region: Cluster) {
        tracing::info!(self.index, "a truck is switched off");
        self.old.iter().for_each(JoinHandle::abort);
        let mut trucks = self.all.trucks.borrow_mut();
        trucks.abandoned.retain(|(index, _)| *index != self.index);
        trucks.set_truth(self.index, Some((region, Truth::Offline)));
    }
}
