//! The first stage of a full comparison with a SpanMQ remote: digests find the topics that differ,
//! so that only those are read. A filter for which that fails is downloaded.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_host::spawn_blocking;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::retained::digest::{Difference, Remembered, Search, Step};
use spanmq_link_protocol::retained::{Provenance, ReadPlan};
use spanmq_state::{Retained, RetainedMessage};
use spanmq_topic::{is_subset, matches};

use super::entries::digest_entries;
use super::reader::Reader;
use super::repair::{Repairs, provenance};
use crate::context::LinkContext;

/// For each filter, the differences that need no repair. They outlive a comparison.
pub(super) type Memory = Arc<Mutex<HashMap<String, Remembered>>>;

type Differences = Vec<(Arc<str>, Difference)>;

/// The progress of one comparison. Filters and topics are in the remote's namespace.
pub(super) struct Digests {
    context: Arc<LinkContext>,
    memory: Memory,
    untried: Vec<String>,
    /// The interrupted search of the last filter in `untried`.
    search: Option<Search>,
    /// The filters whose differences are known.
    pub(super) searched: Vec<String>,
    /// The topics of those filters that must be read.
    pub(super) to_read: BTreeSet<String>,
    /// The differences to remember if reading shows that they need no repair, with their filters.
    undecided: Vec<(String, Differences)>,
    /// The number of the remote's values that were compared without reading them.
    pub(super) unread: usize,
}

/// The differences within one filter, sorted by what they need.
#[derive(Default)]
struct Findings {
    ignored: Remembered,
    to_read: Differences,
    to_send: Vec<String>,
}

impl Digests {
    pub(super) fn new(context: Arc<LinkContext>, memory: Memory, mut filters: Vec<String>) -> Self {
        // The values under `$SYS/` are not in the replicated state.
        filters.retain(|filter| !filter.starts_with('$'));
        Self {
            context,
            memory,
            untried: filters,
            search: None,
            searched: Vec::new(),
            to_read: BTreeSet::new(),
            undecided: Vec::new(),
            unread: 0,
        }
    }

    /// Searches each filter, and removes those from `plan` that need no download.
    pub(super) async fn run(
        &mut self,
        reader: &mut Reader<'_>,
        plan: &mut ReadPlan,
        repairs: &mut Repairs,
    ) -> Result<(), Reason> {
        while let Some(filter) = self.untried.last().filter(|_| reader.offers_digests).cloned() {
            if let Some(search) = self.search(&filter, reader, repairs.before.clone()).await? {
                self.conclude(filter, search, plan, repairs).await?;
            }
            self.untried.pop();
        }
        self.untried.clear();
        Ok(())
    }

    /// Returns the complete search, or `None` if the filter must be downloaded.
    async fn search(
        &mut self,
        filter: &str,
        reader: &mut Reader<'_>,
        ours: Retained,
    ) -> Result<Option<Search>, Reason> {
        if self.search.is_none() {
            let (context, memory, filter) =
                (self.context.clone(), self.memory.clone(), filter.to_owned());
            self.search =
                spawn_blocking(move || begin(&context, &memory, &ours, filter)).await.ok();
        }
        let link = &self.context.link;
        let is_received = link.prefixes.there(&link.topics).iter().any(|it| is_subset(filter, it));
        while let Some(search) = &mut self.search
            && let Some(query) = search.query(reader.digest_limits(filter))
        {
            let answer = reader.ask_digest(filter, &query).await?;
            let is_usable = answer.is_some_and(|answer| search.answered(&answer).is_ok());
            if !is_usable || (is_received && search.lacks_most()) {
                self.search = None;
            }
        }
        Ok(self.search.take())
    }

    async fn conclude(
        &mut self,
        filter: String,
        search: Search,
        plan: &mut ReadPlan,
        repairs: &mut Repairs,
    ) -> Result<(), Reason> {
        let (context, before) = (self.context.clone(), repairs.before.clone());
        let (their_values, retains) = (search.their_values(), repairs.remote_retains);
        let Ok(Findings { ignored, mut to_read, to_send }) =
            spawn_blocking(move || sort(&context, &before, retains, search)).await
        else {
            return Ok(());
        };
        self.memory.lock().insert(filter.clone(), ignored);
        repairs.missing(&to_send).await?;
        let values_to_read = to_read.iter().filter(|(_, it)| it.remote_has_value()).count();
        if !Search::prefers_download(their_values, values_to_read) {
            plan.done(&filter);
            self.unread += their_values.saturating_sub(values_to_read);
        }
        self.to_read.extend(to_read.iter().map(|(name, _)| name.to_string()));
        to_read.retain(|(_, difference)| difference.needs_payloads());
        self.undecided.push((filter.clone(), to_read));
        self.searched.push(filter);
        Ok(())
    }

    /// Plans a download of the searched filters if the remote has refused a topic by its name, as
    /// rules can allow a filter and deny a part of it. Returns whether it did.
    pub(super) fn download_if_denied(&mut self, plan: &mut ReadPlan) -> bool {
        let count = plan.denied.len();
        plan.denied.retain(|name| !self.to_read.contains(name));
        if plan.denied.len() == count {
            return false;
        }
        plan.add(self.searched.drain(..));
        (self.to_read, self.unread) = Default::default();
        true
    }

    /// Remembers the values that had to be read, and turned out to need no repair.
    pub(super) fn finish(&mut self, plan: &ReadPlan, repairs: &Repairs) {
        let (mut memory, prefixes) = (self.memory.lock(), &self.context.link.prefixes);
        let is_fine = |(name, _): &(Arc<str>, Difference)| {
            plan.seen.contains(&**name)
                && prefixes.inward(name, None).is_some_and(|it| !repairs.done.contains(&*it))
        };
        for (filter, differences) in self.undecided.drain(..) {
            let remembered = memory.entry(filter).or_default();
            for (name, difference) in differences.into_iter().filter(is_fine) {
                remembered.add(name, difference);
            }
        }
    }
}

fn begin(context: &LinkContext, memory: &Memory, ours: &Retained, filter: String) -> Search {
    let prefixes = &context.link.prefixes;
    let rest = filter.strip_prefix(&prefixes.remote).unwrap_or(&filter);
    let name = |topic: &str| {
        prefixes.outward(topic, None).filter(|name| matches(name, &filter)).map(Arc::from)
    };
    let decode = |stored: &RetainedMessage| {
        let (record, _) = context.common.ports.cluster.decode(stored)?;
        Some((record.payload, record.timestamp_ms.cast_unsigned()))
    };
    let here = [&prefixes.local, rest].concat();
    let entries = digest_entries(ours, &here, spanmq_clock::expiry_clock_ms(), name, decode);
    Search::new(rand::random(), entries, memory.lock().entry(filter).or_default())
}

fn sort(context: &LinkContext, before: &Retained, retains: bool, search: Search) -> Findings {
    let (link, mut findings) = (&context.link, Findings::default());
    let now = context.common.ports.cluster.get(|state| state.retained().clone());
    let transit = super::repair::transit_links(&context.common);
    for (name, difference) in search.into_differences() {
        let step = match link.prefixes.inward(&name, None) {
            None => Step::Ignore,
            Some(topic) => {
                let stamp = before.stamp(&topic);
                let from = stamp.map_or(Provenance::Here, |it| provenance(link, &transit, it));
                match difference.step(link, retains, &topic, from) {
                    // A write since the snapshot is newer than both sides of the difference.
                    Step::Read | Step::Send if now.stamp(&topic) != stamp => continue,
                    step => step,
                }
            }
        };
        match step {
            Step::Ignore => findings.ignored.add(name, difference),
            Step::Read => findings.to_read.push((name, difference)),
            Step::Send => findings.to_send.push(name.to_string()),
        }
    }
    findings
}
