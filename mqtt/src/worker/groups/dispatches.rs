//! Tracks a message for a shared subscription with members on several nodes, and tries one node
//! after another until one accepts the message.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::Message;

use spanmq_topic::SharedFilter;

use super::seeking::last_resort;
use crate::ports::HomeId;
use crate::ports::{BUSY, NO_SPACE, Outcome, UNREACHABLE};
use crate::routing::group::whole_group;
use crate::worker::source::Source;
use crate::worker::ticket::Tickets;

/// A message in transit to a member of a shared subscription that spans several nodes. The
/// publishers' limits on unacknowledged messages bound how many of these exist.
pub(crate) struct Dispatch {
    message: Arc<Message>,
    filter: Arc<SharedFilter>,
    source: Source,
    /// The ticket that receives the final outcome.
    ticket: u32,
    tried: Vec<HomeId>,
    /// The first unreachable node that has members of the shared subscription. The message is
    /// queued for it if no other node accepts the message.
    unreachable: Option<HomeId>,
    /// The refusal code, if a node refused the message because all its subscribers in the shared
    /// group had full queues or were busy.
    full: Option<ReasonCode>,
    /// Whether all nodes were tried, and the message is being queued for the unreachable one.
    kept: bool,
    /// The number of homes in which all members were full, once they are tried again with the
    /// [`last_resort`] address.
    full_homes: Option<usize>,
}

impl Dispatch {
    /// Creates the dispatch of a shared-group message. The nodes in `tried` will not be chosen.
    pub(crate) fn new(
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        source: Source,
        ticket: u32,
        tried: Vec<HomeId>,
    ) -> Self {
        let (message, filter) = (message.clone(), filter.clone());
        let (unreachable, full, full_homes) = (None, None, None);
        Self { message, filter, source, ticket, tried, unreachable, full, kept: false, full_homes }
    }

    fn attempt(&mut self, index: u32, to: HomeId) -> Attempt {
        self.tried.push(to);
        let is_last = self.full_homes.is_some() && !self.kept;
        let filter = if is_last { last_resort(&self.filter) } else { self.filter.clone() };
        let message = self.message.clone();
        Attempt { index, to, message, filter, source: self.source, has_alternative: !self.kept }
    }
}

/// One attempt to send a shared-group message to a chosen home. Its outcome goes to
/// [`Dispatches::on_outcome`], with `index`.
pub(crate) struct Attempt {
    pub(crate) index: u32,
    pub(crate) to: HomeId,
    pub(crate) message: Arc<Message>,
    pub(crate) filter: Arc<SharedFilter>,
    pub(crate) source: Source,
    /// Whether an unreachable node should refuse the message instead of queueing it.
    pub(crate) has_alternative: bool,
}

/// What the worker must do after the outcome of an attempt.
pub(crate) enum Next {
    Try(Attempt),
    /// No further node is tried: release the ticket with `outcome`. `dropped` has the message and its
    /// shared subscription if the worker must count a drop.
    End {
        ticket: u32,
        outcome: Outcome,
        dropped: Option<(Arc<Message>, Arc<SharedFilter>)>,
    },
}

#[derive(Default)]
pub(crate) struct Dispatches {
    open: slab::Slab<Dispatch>,
}

impl Dispatches {
    /// Starts to track a shared-subscription message, and keeps the publisher's ticket open until a
    /// final outcome is known. Returns the first send attempt.
    pub(crate) fn begin(
        &mut self,
        dispatch: Dispatch,
        to: HomeId,
        tickets: &mut Tickets,
    ) -> Attempt {
        tickets.hold(dispatch.ticket);
        let entry = self.open.vacant_entry();
        let index = u32::try_from(entry.key()).expect("fewer than 2^32 messages");
        entry.insert(dispatch).attempt(index, to)
    }

    /// Handles the outcome of sending a shared-subscription message to the chosen home.
    /// If the subscribers there have left, have full queues or are unreachable, calls `choose` with
    /// the nodes already tried to pick another one.
    pub(crate) fn on_outcome(
        &mut self,
        index: u32,
        outcome: Outcome,
        mut choose: impl FnMut((&Message, &Source), &Arc<SharedFilter>, &[HomeId]) -> Option<HomeId>,
    ) -> Option<Next> {
        let dispatch = self.open.get_mut(index as usize)?;
        match outcome {
            Outcome::NoSubscribers => {}
            // Try no other node: the chosen one has dropped this QoS 0 message and counted the
            // drop.
            Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                if !dispatch.message.qos.is_acknowledged() =>
            {
                return self.end(index, outcome, false);
            }
            Outcome::Refused(UNREACHABLE) => {
                dispatch.unreachable = dispatch.unreachable.or(dispatch.tried.last().copied())
            }
            Outcome::Refused(code @ (ReasonCode::QUOTA_EXCEEDED | BUSY | NO_SPACE)) => {
                // Prefer a temporary refusal, which tells the publisher that a retry may succeed.
                let temporary = dispatch.full.filter(|it| *it != ReasonCode::QUOTA_EXCEEDED);
                dispatch.full = temporary.or(Some(code));
            }
            Outcome::Held | Outcome::Refused(_) => return self.end(index, outcome, false),
        }
        if !dispatch.kept
            && let Some(to) =
                choose((&dispatch.message, &dispatch.source), &dispatch.filter, &dispatch.tried)
        {
            return Some(Next::Try(dispatch.attempt(index, to)));
        }
        // No member on the publisher's node accepts the message, so start again with all members.
        if let Some(whole) = whole_group(&dispatch.filter) {
            (dispatch.filter, dispatch.tried) = (Arc::new(whole), Vec::new());
            if let Some(to) = choose((&dispatch.message, &dispatch.source), &dispatch.filter, &[]) {
                return Some(Next::Try(dispatch.attempt(index, to)));
            }
        }
        // All members are full, so one of them may pass its base size.
        let is_full = dispatch.full == Some(ReasonCode::QUOTA_EXCEEDED);
        if is_full && !dispatch.kept && dispatch.full_homes.is_none() {
            dispatch.full_homes = Some(std::mem::take(&mut dispatch.tried).len());
            if let Some(to) = choose((&dispatch.message, &dispatch.source), &dispatch.filter, &[]) {
                return Some(Next::Try(dispatch.attempt(index, to)));
            }
        }
        // No reachable member accepts the message, so queue it for an unreachable one.
        if let Some(node) = dispatch.unreachable.take() {
            dispatch.kept = true;
            return Some(Next::Try(dispatch.attempt(index, node)));
        }
        // Count the drop here only if several nodes were tried; a single node counts it itself.
        let is_uncounted = is_full && dispatch.full_homes.max(Some(dispatch.tried.len())) > Some(1);
        let outcome = dispatch.full.map_or(Outcome::NoSubscribers, Outcome::Refused);
        self.end(index, outcome, is_uncounted)
    }

    fn end(&mut self, index: u32, outcome: Outcome, is_uncounted: bool) -> Option<Next> {
        let Dispatch { ticket, message, filter, .. } = self.open.try_remove(index as usize)?;
        Some(Next::End { ticket, outcome, dropped: is_uncounted.then_some((message, filter)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::groups::sample;

    /// Sends a shared-subscription message to node 2, then to node 3, which answer with these
    /// outcomes. Returns the worker's next action.
    fn after(first: Outcome, second: Outcome) -> Option<Next> {
        let ((message, filter), mut dispatches) = (sample(), Dispatches::default());
        let dispatch = Dispatch::new(&message, &filter, Source::new(None, 0), 7, Vec::new());
        let mut tickets = Tickets::new(spanmq_session::Overflow::DropOldest);
        let index = dispatches.begin(dispatch, 2, &mut tickets).index;
        dispatches.on_outcome(index, first, |_, _, tried| (tried == [2]).then_some(3));
        dispatches.on_outcome(index, second, |_, _, _| None)
    }

    #[test]
    fn message_is_queued_for_an_unreachable_node_if_no_other_accepts() {
        let next = after(Outcome::Refused(UNREACHABLE), Outcome::NoSubscribers);
        assert!(matches!(next, Some(Next::Try(Attempt { to: 2, has_alternative: false, .. }))));
    }

    #[test]
    fn sending_worker_counts_shared_message_as_dropped_if_all_member_nodes_are_full() {
        let full = Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
        assert!(matches!(after(full, full), Some(Next::End { ticket: 7, dropped: Some(_), .. })));
    }

    #[test]
    fn member_may_pass_its_base_size_only_after_all_homes_were_full() {
        let ((message, filter), mut dispatches) = (sample(), Dispatches::default());
        let dispatch = Dispatch::new(&message, &filter, Source::new(None, 0), 7, Vec::new());
        let mut tickets = Tickets::new(spanmq_session::Overflow::DropOldest);
        let index = dispatches.begin(dispatch, 2, &mut tickets).index;
        let attempts = std::iter::from_fn(|| {
            let full = Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
            let next = dispatches
                .on_outcome(index, full, |_, _, tried| (2..4).find(|it| !tried.contains(it)));
            let Next::Try(attempt) = next? else { return None };
            Some((attempt.to, attempt.filter == last_resort(&filter)))
        });
        assert_eq!(Vec::from_iter(attempts), [(3, false), (2, true), (3, true)]);
    }

    #[test]
    fn shared_message_is_refused_as_busy_if_one_node_is_busy_and_another_is_full() {
        let busy = Outcome::Refused(BUSY);
        let next = after(busy, Outcome::Refused(ReasonCode::QUOTA_EXCEEDED));
        assert!(matches!(next, Some(Next::End { outcome, dropped: None, .. }) if outcome == busy));
    }

    #[test]
    fn message_that_no_member_of_a_subgroup_takes_goes_to_the_whole_group() {
        let ((message, whole), mut dispatches) = (sample(), Dispatches::default());
        let group = spanmq_state::subgroup::name(&whole.group, "n1");
        let local = Arc::new(SharedFilter { group, filter: whole.filter.clone() });
        let dispatch = Dispatch::new(&message, &local, Source::new(None, 0), 7, Vec::new());
        let mut tickets = Tickets::new(spanmq_session::Overflow::DropOldest);
        let index = dispatches.begin(dispatch, 2, &mut tickets).index;
        let mut refuse = || {
            dispatches.on_outcome(index, Outcome::NoSubscribers, |_, _, tried| {
                tried.is_empty().then_some(2)
            })
        };
        assert!(matches!(refuse(), Some(Next::Try(Attempt { filter, .. })) if filter == whole));
        assert!(matches!(refuse(), Some(Next::End { ticket: 7, .. })));
    }
}
