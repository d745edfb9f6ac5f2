//! The account of acknowledged messages that are lost (decision 95).
//!
//! Whoever gives up such a message adds it to a [`Tally`]. Once a second, the node passes all tallies
//! to its [`Ledger`], which has the counters, and decides what the log and the alarm say.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use spanmq_hash::HashMap;

use crate::Holder;

/// Maximum number of holders in a tally, and of entries in the ledger. Further losses have no name.
const NAMES_MAX: usize = 1_000;
/// Maximum number of log lines for one call of [`Ledger::take_lines`].
const LINES_MAX: usize = 10;
/// The interval between two log lines about one holder and reason, unless the loss has doubled.
const LINE_PAUSE_MS: u64 = 60_000;
/// How long the alarm shows a loss.
const SHOWN_MS: u64 = 300_000;
/// Maximum number of losses that the alarm names.
const SHOWN_MAX: usize = 10;

/// Why a QoS 1 or 2 message was given up after its publisher had been acknowledged. The end of the
/// publisher's own expiry interval is not a loss.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum LossReason {
    QueueFull,
    TooOld,
    SessionEnded,
    TooLarge,
    Damaged,
    Disconnected,
    NoMember,
    NodeRemoved,
    Refused,
    Discarded,
}

impl LossReason {
    /// All reasons, in the order of their counters.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// The cause in words, for the log and the alarm.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::QueueFull => "the queue has reached its limit or the end of the node's room",
            Self::TooOld => "they have reached the maximum age",
            Self::SessionEnded => {
                "the session has expired, or was ended for room or while its node was down"
            }
            Self::TooLarge => "they exceed the client's maximum packet size",
            Self::Damaged => "they could not be stored or read back",
            Self::Disconnected => "the connection has ended, and the session with it",
            Self::NoMember => "the group has no member left",
            Self::NodeRemoved => "their node was removed from the cluster",
            Self::Refused => "the receiver has refused them for good",
            Self::Discarded => {
                "a clean session has ended, or the client or an operator has asked for that"
            }
        }
    }

    /// Whether the loss raises an alarm. One that somebody has asked for is only counted and logged.
    #[must_use]
    pub fn is_alarming(self) -> bool {
        self != Self::Discarded
    }
}

/// Lost messages by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LossCounts([u64; LossReason::ALL.len()]);

impl LossCounts {
    /// Counts with only one reason.
    #[must_use]
    pub fn of(reason: LossReason, messages: u64) -> Self {
        let mut counts = Self::default();
        counts.add(reason, messages);
        counts
    }

    pub fn add(&mut self, reason: LossReason, messages: u64) {
        self.0[reason as usize] += messages;
    }

    pub fn join(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, more)| *own += more);
    }

    #[must_use]
    pub fn get(&self, reason: LossReason) -> u64 {
        self.0[reason as usize]
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|count| *count == 0)
    }

    /// The reasons whose count is not zero.
    fn iter(&self) -> impl Iterator<Item = (LossReason, u64)> {
        LossReason::ALL.iter().copied().zip(self.0).filter(|(_, count)| *count > 0)
    }
}

/// The losses that the ledger has not collected yet.
#[derive(Debug, Default)]
pub struct Tally {
    named: HashMap<Holder, LossCounts>,
    unnamed: LossCounts,
}

impl Tally {
    pub fn add(&mut self, holder: Holder, lost: &LossCounts) {
        if lost.is_empty() {
            return;
        }
        if self.named.len() < NAMES_MAX {
            return self.named.entry(holder).or_default().join(lost);
        }
        self.named.get_mut(&holder).unwrap_or(&mut self.unnamed).join(lost);
    }
}

/// Messages that one holder has lost for one reason.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    /// `None` stands for the holders that were too many to be named.
    pub holder: Option<Holder>,
    pub reason: LossReason,
    pub messages: u64,
}

#[derive(Debug, Default)]
struct Entry {
    messages: u64,
    unlogged: u64,
    last_ms: u64,
    line_due_ms: u64,
}

impl Entry {
    /// A line is also due when the loss has doubled, so that the log has at least half of it after a crash.
    const fn is_line_due(&self, now_ms: u64) -> bool {
        self.unlogged > 0
            && (self.line_due_ms <= now_ms || self.unlogged >= self.messages - self.unlogged)
    }
}

/// A node's losses. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Ledger {
    totals: LossCounts,
    recent: HashMap<(Option<Holder>, LossReason), Entry>,
}

impl Ledger {
    pub fn add(&mut self, now_ms: u64, tally: Tally) {
        let named = tally.named.into_iter().map(|(holder, lost)| (Some(holder), lost));
        for (holder, lost) in named.chain([(None, tally.unnamed)]) {
            self.totals.join(&lost);
            for (reason, messages) in lost.iter() {
                let entry = self.recent.entry((holder.clone(), reason)).or_default();
                entry.messages += messages;
                entry.unlogged += messages;
                entry.last_ms = now_ms;
            }
        }
        self.drop_names();
    }

    /// Takes the names from the least important entries beyond the limit.
    fn drop_names(&mut self) {
        if self.recent.len() <= NAMES_MAX + LossReason::ALL.len() {
            return;
        }
        let mut all = Vec::from_iter(self.recent.drain());
        all.sort_by_key(|((_, reason), entry)| Reverse((reason.is_alarming(), entry.messages)));
        for (rank, ((holder, reason), entry)) in all.into_iter().enumerate() {
            let holder = holder.filter(|_| rank < NAMES_MAX);
            let kept = self.recent.entry((holder, reason)).or_default();
            kept.messages += entry.messages;
            kept.unlogged += entry.unlogged;
            kept.last_ms = kept.last_ms.max(entry.last_ms);
            kept.line_due_ms = kept.line_due_ms.max(entry.line_due_ms);
        }
    }

    /// All losses since the node has started.
    #[must_use]
    pub const fn totals(&self) -> LossCounts {
        self.totals
    }

    /// The log lines that are due. A first loss is due at once, and further ones a minute later. Every
    /// lost message is in exactly one line. Also forgets old entries.
    pub fn take_lines(&mut self, now_ms: u64) -> Vec<Loss> {
        self.recent.retain(|_, it| it.unlogged > 0 || now_ms < it.last_ms + SHOWN_MS);
        let due = self.recent.iter_mut();
        let mut due = Vec::from_iter(due.filter(|(_, it)| it.is_line_due(now_ms)));
        // The longest wait goes first, so that steady losses cannot keep a single one out of the log.
        due.sort_by_key(|(_, it)| (it.line_due_ms, Reverse(it.unlogged)));
        let lines = due.into_iter().take(LINES_MAX).map(|((holder, reason), entry)| {
            entry.line_due_ms = now_ms + LINE_PAUSE_MS;
            let messages = std::mem::take(&mut entry.unlogged);
            Loss { holder: holder.clone(), reason: *reason, messages }
        });
        lines.collect()
    }

    /// The lines for all losses that are not logged yet, when the node stops.
    pub fn take_last_lines(&mut self) -> Vec<Loss> {
        let unlogged = self.recent.iter_mut().filter(|(_, it)| it.unlogged > 0);
        let lines = unlogged.map(|((holder, reason), entry)| Loss {
            holder: holder.clone(),
            reason: *reason,
            messages: std::mem::take(&mut entry.unlogged),
        });
        lines.collect()
    }

    /// The largest recent losses that raise the alarm, sorted by name, and whether there are more.
    #[must_use]
    pub fn shown(&self, now_ms: u64) -> (Vec<Loss>, bool) {
        let recent = self.recent.iter().filter(|(_, it)| now_ms < it.last_ms + SHOWN_MS);
        let mut recent = Vec::from_iter(recent.filter(|((_, reason), _)| reason.is_alarming()));
        let all = recent.len();
        recent.retain(|((holder, _), _)| holder.is_some());
        recent.sort_unstable_by_key(|(key, entry)| (Reverse(entry.messages), *key));
        let shown = recent.into_iter().take(SHOWN_MAX).map(|((holder, reason), entry)| Loss {
            holder: holder.clone(),
            reason: *reason,
            messages: entry.messages,
        });
        let mut shown = Vec::from_iter(shown);
        shown.sort();
        let has_more = shown.len() < all;
        (shown, has_more)
    }
}
