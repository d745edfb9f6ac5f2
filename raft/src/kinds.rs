//! The opcodes of this crate on the cluster port. Part of the wire format.

/// Request kinds on Raft connections.
pub(crate) const APPEND: u16 = 1;
/// A vote request with a report. The answer has a report too, and no vote if the member abstains.
pub(crate) const VOTE: u16 = 2;
/// Like [`VOTE`], but only asks whether the member would vote.
pub(crate) const PRE_VOTE: u16 = 3;
/// An exchange of `voting` reports.
pub(crate) const REPORT: u16 = 4;
/// A lease request, whose answer also sets the cluster clock.
pub(crate) const LEASE: u16 = 5;
/// A candidate's request to start no election.
pub(crate) const HOLD: u16 = 6;
/// The leader's notice that it waits for its disk.
pub(crate) const WRITING: u16 = 7;
/// Asks how long ago the append that ends with a given entry arrived.
pub(crate) const ARRIVAL: u16 = 8;
/// An empty request. Like any other, it fails with [`REMOVED`] if its sender was removed.
pub(crate) const AM_I_MEMBER: u16 = 9;

/// Request kinds on query connections.
pub(crate) const SNAPSHOT_PART: u16 = 1;
pub(crate) const SNAPSHOT_INSTALL: u16 = 2;
pub(crate) const LEADER: u16 = 3;
pub(crate) const ELECT: u16 = 4;
/// An append without entries, sent while a large append occupies the Raft connection.
pub(crate) const HEARTBEAT: u16 = 5;
/// A request to send the deferred proposals now. The answer is the next index that the member will
/// apply, once it has applied them.
pub(crate) const FLUSH: u16 = 6;

/// Request kinds on join connections. The response to `JOIN` is the ID of the cluster that has
/// admitted the node.
pub(crate) const JOIN: u16 = 1;
/// The request with which a member that the leader can no longer reach sends its new address to any
/// member.
pub(crate) const MOVED: u16 = 2;

/// First query kind that other crates may use.
pub const APPLICATION_KINDS: u16 = 256;

/// Error codes in failure responses.
pub(crate) const REFUSED: u16 = 1;
pub(crate) const NOT_LEADER: u16 = 2;
pub(crate) const UNKNOWN_OUTCOME: u16 = 3;
pub(crate) const BAD_BODY: u16 = 4;
pub(crate) const STOPPING: u16 = 5;
pub(crate) const OUT_OF_PLACE: u16 = 6;
/// The requesting node was removed from the cluster.
pub(crate) const REMOVED: u16 = 7;
/// The leader's disk is full, or a member's has no room for a snapshot.
pub(crate) const DISK_FULL: u16 = 8;
/// The member has not answered a vote request in time, because it waits for its disk.
pub(crate) const STORING: u16 = 9;
/// Error code set by the cluster port itself, for example when a response exceeds the frame size.
pub(crate) const UNSPECIFIED: u16 = 0;
