//! The receiving end of a journal's stream. Each has a thread, so a slow disk holds up nothing else.

use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use spanmq_port::{WireFrame, WireInbound};
use spanmq_replica::Append;
use tokio::runtime::Handle;

use super::copy::JournalCopy;
use super::wire::{Answer, Hello, LAST, json};
use super::{Homes, TICK, blocking};

/// Frames that go into one write.
const FRAMES_AT_ONCE: usize = 256;
/// An append in pieces has a few records, of 32 MiB at most.
const APPEND_BYTES_MAX: usize = 64 << 20;

/// Follows a server until its wire ends, or a later server begins.
pub(super) async fn follow(homes: Arc<Homes>, mut wire: WireInbound) {
    let Some(first) = wire.recv().await else { return };
    let Ok(hello) = serde_json::from_slice::<Hello>(&first.body) else {
        return tracing::error!("a peer offers a session journal in a form that we cannot read");
    };
    // The server dials again, and by then the register has come here too.
    let Some(copy) = homes.copies.lock().get(&hello.home).cloned() else { return };
    let runtime = Handle::current();
    let (followed, wire) = blocking(move || {
        let followed = copy.follow(&hello).and_then(|(stream, answer)| {
            let mut stream =
                Stream { copy: &copy, number: stream, fsync: hello.fsync, pieces: BytesMut::new() };
            let ended = stream.run(&runtime, &mut wire, &answer);
            copy.unfollow(stream.number);
            ended
        });
        (followed, wire)
    })
    .await;
    if let Err(error) = followed
        && wire.acker().try_ack(0, json(&Answer::Failed(format!("{error:#}")))).is_ok()
    {
        // Closing the wire at once would take the reason with it.
        tokio::time::sleep(TICK).await;
    }
}

struct Stream<'a> {
    copy: &'a JournalCopy,
    number: u64,
    fsync: bool,
    /// The beginning of an append that takes several frames.
    pieces: BytesMut,
}

impl Stream<'_> {
    fn run(
        &mut self,
        runtime: &Handle,
        wire: &mut WireInbound,
        answer: &Answer,
    ) -> anyhow::Result<()> {
        runtime.block_on(wire.acker().ack(0, json(answer)))?;
        let mut frames = Vec::new();
        while runtime.block_on(wire.recv_many(&mut frames, FRAMES_AT_ONCE)) > 0 {
            let whole: Vec<Bytes> = frames.drain(..).filter_map(|frame| self.join(frame)).collect();
            ensure!(self.pieces.len() <= APPEND_BYTES_MAX, "an append is too long");
            if let Some(append) = merge(&whole)? {
                #[cfg(feature = "testing")]
                fail::fail_point!("homes::mirror", |_| anyhow::bail!("a fail point is on"));
                let next = self.copy.append(self.number, &append, self.fsync)?;
                runtime.block_on(wire.acker().ack(next, Bytes::new()))?;
            }
        }
        Ok(())
    }

    fn join(&mut self, frame: WireFrame) -> Option<Bytes> {
        if frame.seq == LAST && self.pieces.is_empty() {
            return Some(frame.body);
        }
        self.pieces.extend_from_slice(&frame.body);
        (frame.seq == LAST).then(|| std::mem::take(&mut self.pieces).freeze())
    }
}

/// Appends that follow each other, as one.
fn merge(encoded: &[Bytes]) -> anyhow::Result<Option<Append<'_>>> {
    let mut appends =
        encoded.iter().map(|bytes| Append::decode(bytes).context("an append is cut off"));
    let Some(mut all) = appends.next().transpose()? else { return Ok(None) };
    for next in appends {
        let next = next?;
        ensure!(next.from == all.from + all.records.len() as u64, "appends have a gap");
        all.records.extend(next.records);
        all.keep = next.keep;
    }
    Ok(Some(all))
}
