//! Snapshot transfer to a member that is too far behind to catch up from the log.
//!
//! The file is sent in parts with their offsets. The receiver verifies the whole file (every
//! chunk's checksum, and that it decodes) before it passes the snapshot to Raft (C3).

use std::{io, os::unix::fs::FileExt, path::PathBuf, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_port::{Peer, RequestError};
use tokio::sync::Mutex;

use crate::machine::{self, Raft, SNAPSHOT_BYTES_MAX, SnapshotDir};
use crate::types::{NodeId, Snapshot, SnapshotFile, Vote};
use crate::{codec, kinds};

const PART_BYTES: usize = 512 << 10;
/// How long the receiving member may take to store one snapshot part after it has arrived.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for installing a snapshot. Reading one with millions of routes takes seconds.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(110);
const ATTEMPTS: u32 = 5;

#[derive(Serialize, Deserialize)]
struct Part {
    snapshot: String,
    offset: u64,
    total: u64,
    data: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Install {
    vote: Vote,
    snapshot: String,
    total: u64,
}

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("cannot read the snapshot")]
    Read(#[from] std::io::Error),
    #[error("the member did not accept the snapshot")]
    Request(#[from] RequestError),
    #[error("the member's answer cannot be read")]
    BadResponse(#[from] codec::CodecError),
}

impl SendError {
    /// The member's error code, if it has answered with one.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Request(RequestError::Failed { code, .. }) => Some(*code),
            _ => None,
        }
    }
}

/// Sends `snapshot` and has it installed; returns the receiver's vote.
pub(crate) async fn send(peer: &Peer, vote: Vote, snapshot: &Snapshot) -> Result<Vote, SendError> {
    let file = &snapshot.snapshot;
    let id = file.path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    tracing::info!(node = %peer.node(), id, bytes = file.bytes, "sending a snapshot");
    let mut offset = 0;
    while offset < file.bytes {
        let length = PART_BYTES.min((file.bytes - offset) as usize);
        let mut data = vec![0; length];
        file.file.read_exact_at(&mut data, offset)?;
        let part = Part { snapshot: id.clone(), offset, total: file.bytes, data: data.into() };
        send_with_retries(peer, kinds::SNAPSHOT_PART, codec::encode(&part).into()).await?;
        offset += length as u64;
    }
    let install = Install { vote, snapshot: id, total: file.bytes };
    let body = codec::encode(&install).into();
    let answer = peer.query(kinds::SNAPSHOT_INSTALL, body, INSTALL_TIMEOUT).await?;
    Ok(codec::decode(&answer)?)
}

/// Sends a snapshot part, and retries on connection errors and timeouts. The receiver detects a
/// duplicate by its offset.
async fn send_with_retries(peer: &Peer, kind: u16, body: Bytes) -> Result<(), RequestError> {
    let mut attempt = 1;
    loop {
        match peer.transfer(kind, body.clone(), PART_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error @ RequestError::Failed { .. }) => return Err(error),
            Err(error) if attempt == ATTEMPTS => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(100) * attempt).await,
        }
        attempt += 1;
    }
}

/// Receives snapshots from the leader, one at a time.
pub(crate) struct SnapshotReceiver {
    dir: SnapshotDir,
    current: Mutex<Option<Receiving>>,
}

struct Receiving {
    from: NodeId,
    snapshot: String,
    path: PathBuf,
    file: std::fs::File,
    received: u64,
    total: u64,
}

impl Receiving {
    /// Syncs and checks the complete file. Blocks.
    fn verify(&self) -> io::Result<Snapshot> {
        self.file.sync_all()?;
        let meta = machine::verify(&self.path).map_err(io::Error::other)?;
        let snapshot = SnapshotFile::open(&self.path).map_err(io::Error::other)?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl SnapshotReceiver {
    pub(crate) fn new(dir: SnapshotDir) -> Self {
        Self { dir, current: Mutex::new(None) }
    }

    /// Appends one received part to the temporary snapshot file.
    pub(crate) async fn part(&self, from: NodeId, body: &[u8]) -> Result<(), RequestError> {
        let part: Part = codec::decode(body).map_err(bad_body)?;
        if part.total > SNAPSHOT_BYTES_MAX {
            return Err(refused("the snapshot exceeds the size limit"));
        }
        let mut current = self.current.lock().await;
        if part.offset == 0 {
            // Offset 0 starts a new transfer, from any sender, and discards the previous one.
            discard(&mut current);
            *current = Some(self.begin(from, &part)?);
        }
        let receiving = current
            .as_mut()
            .filter(|known| known.from == from && known.snapshot == part.snapshot)
            .ok_or_else(out_of_place)?;
        let end = part.offset + part.data.len() as u64;
        if end == receiving.received {
            return Ok(());
        }
        if part.offset != receiving.received || end > receiving.total {
            return Err(out_of_place());
        }
        // Write at the part's offset, so that a part whose request was cancelled can be sent again.
        let file = receiving.file.try_clone();
        let write = move || file?.write_all_at(&part.data, part.offset);
        let written = spanmq_host::spawn_blocking(write).await.unwrap_or_else(|it| Err(it.into()));
        if let Err(error) = written {
            discard(&mut current);
            return Err(not_stored(&error));
        }
        receiving.received = end;
        Ok(())
    }

    fn begin(&self, from: NodeId, part: &Part) -> Result<Receiving, RequestError> {
        let free = self.dir.free_bytes();
        if part.total > free {
            let text = format!("the snapshot has {} bytes, and only {free} are free", part.total);
            return Err(not_stored(&io::Error::new(io::ErrorKind::StorageFull, text)));
        }
        let path = self.dir.temporary(&format!("receive-{from}"));
        let file =
            machine::create_private(&path).map_err(|it| not_stored(&io::Error::other(it)))?;
        let (snapshot, total) = (part.snapshot.clone(), part.total);
        Ok(Receiving { from, snapshot, path, file, received: 0, total })
    }

    /// Verifies the received snapshot and passes it to Raft for installation.
    pub(crate) async fn install(
        &self,
        raft: &Raft,
        from: NodeId,
        body: &[u8],
    ) -> Result<Bytes, RequestError> {
        let install: Install = codec::decode(body).map_err(bad_body)?;
        let mut current = self.current.lock().await;
        let whole = current.as_ref().is_some_and(|known| {
            known.from == from
                && known.snapshot == install.snapshot
                && known.received == install.total
                && known.total == install.total
        });
        let Some(receiving) = current.take_if(|_| whole) else { return Err(out_of_place()) };
        let checked = spanmq_host::spawn_blocking(move || {
            receiving.verify().inspect_err(|_| discard(&mut Some(receiving)))
        });
        let snapshot = checked
            .await
            .map_err(|panic| refused(&panic.to_string()))?
            .map_err(|error| not_stored(&error))?;
        tracing::info!(from, meta = %snapshot.meta, "snapshot received");
        let answer = raft
            .install_full_snapshot(install.vote, snapshot)
            .await
            .map_err(|error| RequestError::failed(kinds::STOPPING, error.to_string()))?;
        Ok(codec::encode(&answer.vote).into())
    }
}

/// Ends a transfer, and frees the space of its file.
fn discard(transfer: &mut Option<Receiving>) {
    if let Some(receiving) = transfer.take() {
        // The next start removes the file if this fails.
        let _ = std::fs::remove_file(receiving.path);
    }
}

/// Logs why this node cannot store a snapshot, and returns the answer for the leader.
fn not_stored(error: &io::Error) -> RequestError {
    let reason = spanmq_text::with_causes(error);
    tracing::error!(%reason, "cannot store the leader's snapshot, so this node cannot catch up");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            RequestError::failed(kinds::DISK_FULL, reason)
        }
        _ => refused(&reason),
    }
}

fn bad_body(error: codec::CodecError) -> RequestError {
    RequestError::failed(kinds::BAD_BODY, error.to_string())
}

fn refused(reason: &str) -> RequestError {
    RequestError::failed(kinds::REFUSED, reason)
}

fn out_of_place() -> RequestError {
    RequestError::failed(kinds::OUT_OF_PLACE, "the snapshot part is out of sequence")
}
