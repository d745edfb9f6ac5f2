//! Keeps the group messages of an ended session through a failed write. A worker writes a session again
//! after such a failure, but this session no longer exists.

use std::sync::Arc;

use spanmq_session::{JournalOp, MessageId, OpList};

use super::super::StoreBatch;
use super::super::leftovers::is_owner;
use super::super::records::Change;
use super::super::round::Round;
use super::Journal;

impl Journal {
    /// Takes references to the messages of the new owners in `batches`, until these are written.
    pub(super) fn hold_leftovers(&mut self, batches: &[StoreBatch]) {
        for change in batches.iter().flat_map(|it| &it.records.changes) {
            match change {
                Change::Replace { client_id, ops } if is_owner(client_id) => {
                    messages(ops).for_each(|id| self.index.bodies.need(id));
                    self.unwritten_owners.push((client_id.clone(), ops.clone()));
                }
                Change::Forget { client_id } if is_owner(client_id) => {
                    self.release_owners(|it| it == client_id);
                }
                _ => {}
            }
        }
    }

    /// Call it after a write has succeeded. `are_due` if an earlier one had failed to write an owner.
    pub(super) fn settle_leftovers(&mut self, are_due: bool) {
        if are_due {
            let (owners, mut round) = (self.unwritten_owners.clone(), Round::new());
            owners.iter().for_each(|(name, ops)| round.replace(name, ops.clone()));
            if !self.append(&mut round) {
                return;
            }
        }
        self.release_owners(|_| true);
    }

    pub(super) fn release_owners(&mut self, which: impl Fn(&Arc<str>) -> bool) {
        for (_, ops) in self.unwritten_owners.extract_if(.., |(name, _)| which(name)) {
            messages(&ops).for_each(|id| self.index.bodies.release(id));
        }
    }
}

fn messages(ops: &OpList) -> impl Iterator<Item = MessageId> {
    ops.iter().filter_map(|op| match &*op {
        JournalOp::Enqueued(entry) => Some(entry.message),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use spanmq_session::Limits;
    use spanmq_topic::SharedFilter;

    use super::super::super::{HomeJournal, LeftoverQueue, Rebuild, Records, Update, new_owner};
    use super::super::tests::{Client, EmptyDirectory, message, open};
    use super::*;

    /// A journal with the session `c`, and the batch that gives its two messages to `owner` and ends it.
    fn ending(dir: &Path, owner: &Arc<str>) -> (Journal, [StoreBatch; 1]) {
        let (mut journal, mut client) = (open(dir).0, Client::new("c"));
        let filter = SharedFilter { group: "g".into(), filter: "t".parse().unwrap() };
        let (mut queue, mut records) = (LeftoverQueue::new(filter.into()), Records::default());
        for number in [1, 2] {
            client.deliver(number);
            queue.push(message(number).id, 1);
        }
        client.write(&mut journal);
        records.replace(owner.clone(), queue.ops());
        records.forget("c".into());
        (journal, batch(records))
    }

    fn batch(records: Records) -> [StoreBatch; 1] {
        [StoreBatch { worker: 0, batch: 2, records }]
    }

    /// The messages of the one owner that a restart finds.
    fn recovered(dir: &Path) -> Vec<MessageId> {
        let home = HomeJournal::default();
        home.give_files(HomeJournal::open_files(dir).unwrap());
        let (log, mut found) = home.read_all().unwrap();
        let limits = Arc::new(Limits { spill_messages_max: 0, ..Limits::default() });
        let updates = Rebuild::new(&log.reader(), &limits, &EmptyDirectory).finish(&mut found);
        let updates = updates.unwrap();
        let [(_, Update::Leftovers(queue))] = &updates[..] else { panic!("{updates:?}") };
        queue.loaded.iter().map(|it| it.as_ref().unwrap().id).collect()
    }

    #[test]
    fn restart_finds_the_messages_that_no_other_member_has_yet() {
        let (dir, owner) = (tempfile::tempdir().unwrap(), new_owner());
        let (mut journal, end) = ending(dir.path(), &owner);
        assert!(journal.write(&end));
        let mut records = Records::default();
        records.ops(&owner, &mut vec![JournalOp::Dropped { seq: 0 }]);
        assert!(journal.write(&batch(records)));
        assert!(journal.rewrite_session(&owner));
        assert_eq!(journal.index.bodies.references(), 1);
        drop(journal);
        assert_eq!(recovered(dir.path()), [message(2).id]);
    }

    #[test]
    fn owner_whose_write_has_failed_follows_the_next_write() {
        let (dir, owner) = (tempfile::tempdir().unwrap(), new_owner());
        let (mut journal, unwritten) = ending(dir.path(), &owner);
        journal.hold_leftovers(&unwritten);
        let mut records = Records::default();
        records.forget("c".into());
        assert!(journal.write(&batch(records)));
        assert_eq!(journal.index.bodies.references(), 2);
        drop(journal);
        assert_eq!(recovered(dir.path()), [1, 2].map(|it| message(it).id));
    }
}
