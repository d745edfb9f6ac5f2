//! The mirror's side of journal replication. All streams share one thread, which also reads their
//! sockets, so a slow disk blocks nothing else.

use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use spanmq_host::blocking;
use spanmq_mqtt::DiskThread;
use spanmq_port::{WireFrame, WireInbound};
use spanmq_queue::room::JournalUse;
use spanmq_replica::Append;
use spanmq_segment::{DiskSpace, Room};
use spanmq_state::NodeId;
use spanmq_supervisor::Critical;

use super::Homes;
use super::copy::JournalCopy;
use super::wire::{Hello, LAST, MirrorReply, REPORT, UseReport, json};

/// Maximum number of frames that are combined into one disk write.
const FRAMES_AT_ONCE: usize = 256;
/// Size limit of one journal append from the primary that is split over several frames. Such an
/// append holds only a few records, each at most 32 MiB.
const APPEND_BYTES_MAX: usize = 64 << 20;
/// A larger write takes long enough to be worth a thread of its own.
const QUICK_BYTES_MAX: usize = 1 << 20;

/// Mirrors a primary's journal until the wire closes or a newer primary takes over.
pub(super) async fn follow(homes: Arc<Homes>, mut wire: WireInbound) {
    let Some(first) = wire.recv().await else { return };
    let Ok(hello) = serde_json::from_slice::<Hello>(&first.body) else {
        return tracing::error!("a peer offers a session journal in a form that we cannot read");
    };
    // Close the wire if this node does not know the home yet. The primary will reconnect, and by
    // then this node will have applied the home's register from Raft.
    let Some(copy) = homes.copies.lock().get(&hello.home).cloned() else { return };
    // The primary may have adopted the home while this node had its only copy. This node knows that
    // once it has applied the register of the primary's epoch.
    let (may_discard, may_be_adopted) = {
        let (state, me) = (homes.raft.state(), homes.raft.id());
        let (cluster, epoch) = (state.cluster(), hello.history.epoch());
        let home = cluster.home(hello.home);
        let is_current = home.is_some_and(|home| home.epoch >= epoch);
        let was_only_here = home.is_some_and(|home| home.server == me && !home.has_mirrors());
        let is_left_behind = !cluster.left_behind(hello.home, me).is_empty();
        (is_current, is_left_behind || was_only_here && !is_current)
    };
    if may_be_adopted {
        return copy.note_epoch(hello.history.epoch());
    }
    let followed = copy.clone();
    let (hello, followed) = blocking(move || {
        let stream = followed.follow(&hello, may_discard);
        (hello, stream)
    })
    .await;
    let runtime = homes.mirrors.runtime().clone();
    runtime.spawn(Critical::of("the mirror of a session journal", async move {
        let ended = async {
            let (number, next) = followed?;
            let (space, disk, pieces) = (&homes.launcher.space, &homes.mirrors, BytesMut::new());
            let Hello { home, fsync, .. } = hello;
            let mut stream = Stream { copy: &copy, home, space, disk, number, fsync, pieces };
            let ended = stream.run(&mut wire, next).await;
            disk.run(false, || copy.unfollow(number));
            ended
        };
        if let Err(error) = ended.await {
            // The wire closes after this reply. Without it, the primary only lacks the reason.
            let _ = wire.acker().try_send(0, json(&MirrorReply::Failed(format!("{error:#}"))));
        }
    }));
}

struct Stream<'a> {
    copy: &'a JournalCopy,
    home: NodeId,
    space: &'a DiskSpace,
    disk: &'a DiskThread,
    number: u64,
    fsync: bool,
    /// The frames received so far of an append that spans several frames.
    pieces: BytesMut,
}

impl Stream<'_> {
    async fn run(&mut self, wire: &mut WireInbound, next: u64) -> anyhow::Result<()> {
        // The handshake may have emptied the copy.
        self.space.measure();
        wire.acker().send(0, self.follows(next)).await?;
        let (mut frames, mut whole) = (Vec::new(), Vec::new());
        while wire.recv_many(&mut frames, FRAMES_AT_ONCE).await > 0 {
            let report = frames.extract_if(.., |frame| frame.seq == REPORT).last();
            whole.extend(frames.drain(..).filter_map(|frame| self.join(frame)));
            ensure!(self.pieces.len() <= APPEND_BYTES_MAX, "an append is too long");
            if let Some(append) = merge(&whole)? {
                let bytes = whole.iter().map(Bytes::len).sum();
                let is_quick =
                    !self.fsync && bytes <= QUICK_BYTES_MAX && self.copy.only_appends(&append);
                let next = self.disk.run(is_quick, || self.write(&append, bytes))?;
                let is_ample = self.space.room() == Room::Ample;
                let body = if is_ample { Bytes::new() } else { self.follows(next) };
                if wire.acker().try_send_now(next, body.clone()).is_err() {
                    wire.acker().send(next, body).await?;
                }
            }
            whole.clear();
            if let Some(report) = report {
                wire.acker().send(0, self.answer(&report.body)?).await?;
            }
        }
        Ok(())
    }

    fn answer(&self, report: &[u8]) -> anyhow::Result<Bytes> {
        let used = JournalUse::from(serde_json::from_slice::<UseReport>(report)?);
        let enter = || self.copy.report(self.number, (self.space, self.home), &used);
        Ok(json(&MirrorReply::Limit(self.disk.run(self.copy.is_unlocked(), enter)?)))
    }

    fn write(&self, append: &Append<'_>, bytes: usize) -> anyhow::Result<u64> {
        let _timing = self.disk.writes().start();
        #[cfg(feature = "testing")]
        fail::fail_point!("homes::mirror", |_| anyhow::bail!("a fail point is on"));
        let next = self.copy.append(self.number, append, self.fsync)?;
        self.space.wrote(bytes as u64);
        Ok(next)
    }

    fn follows(&self, next: u64) -> Bytes {
        let (run, room) = (self.copy.status().copy.run, self.space.room() as u8);
        json(&MirrorReply::Follows { run, next, room })
    }

    fn join(&mut self, frame: WireFrame) -> Option<Bytes> {
        if frame.seq == LAST && self.pieces.is_empty() {
            return Some(frame.body);
        }
        self.pieces.extend_from_slice(&frame.body);
        (frame.seq == LAST).then(|| std::mem::take(&mut self.pieces).freeze())
    }
}

/// Decodes consecutive appends and merges them into one.
fn merge(encoded: &[Bytes]) -> anyhow::Result<Option<Append<'_>>> {
    let mut appends =
        encoded.iter().map(|bytes| Append::decode(bytes).context("an append is truncated"));
    let Some(mut all) = appends.next().transpose()? else { return Ok(None) };
    for next in appends {
        let next = next?;
        ensure!(next.from == all.from + all.records.len() as u64, "appends have a gap");
        all.records.extend(next.records);
        all.keep = next.keep;
    }
    Ok(Some(all))
}
