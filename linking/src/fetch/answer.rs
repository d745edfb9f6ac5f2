//! Answers another cluster's query for retained messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use spanmq_clock::{corrected_ms, expiry_clock_ms};
use spanmq_link_protocol::binding::{ClientIdentity, may_act_as};
use spanmq_link_protocol::config::{DEFAULT_CLASS, LinkConfig, RetainedMode};
use spanmq_link_protocol::crossing::{self, CLUSTERS_MAX, Trail};
use spanmq_link_protocol::interest::{LocalSubscription, Source};
use spanmq_link_protocol::message::{MessageRecord, Sender};
use spanmq_link_protocol::retained::Provenance;
use spanmq_link_protocol::retained::fetch::{Answer, Offered, Query, Store, Value, key};
use spanmq_state::{NodeId, RetainedMessage, Stamp, State};
use spanmq_topic::TopicFilter;

use crate::Linking;
use crate::context::Common;
use crate::order::Front;
use crate::order::values::{all_fronts, is_sent};
use crate::registry::LinkState;
use crate::retained::entries::{deletions, section};
use crate::retained::repair::{empty_message, provenance, redate, transit_links};

/// Gives a topic's name as a client sees it, or `None` if the client may not receive that topic.
type VisibleName = Box<dyn Fn(&str) -> Option<Arc<str>> + Send + Sync>;

/// A query as the broker has read it.
pub struct FetchQuery {
    pub client: ClientIdentity,
    pub asker: Asker,
    pub text: String,
    /// Each filter, and the names of its topics. `None` if the broker has refused it.
    pub filters: Vec<Option<(TopicFilter, VisibleName)>>,
}

#[derive(Debug, Clone, Copy)]
pub enum Asker {
    /// The connection of a cluster link, which may read what that link may send.
    ClusterLink { connection: u64 },
    /// A client that the access rules have limited. Its queue may still have the messages since this date.
    Client { unsent_since_ms: Option<u64> },
}

/// What decides which values the asker gets.
enum Reader {
    Link {
        link: Arc<LinkConfig>,
        transit_links: Vec<String>,
        /// How far the nodes have sent each class.
        fronts: BTreeMap<String, Vec<(NodeId, Front)>>,
    },
    Client {
        /// The stamp of a write by this client.
        own: Stamp,
        unsent_since_ms: Option<u64>,
    },
}

impl Linking {
    /// The payload of the answer, or `None` if the query is malformed.
    pub async fn answer_fetch(self: Arc<Self>, asked: FetchQuery) -> Option<Vec<u8>> {
        let query = Query::parse(&asked.text).filter(|it| it.asks.len() == asked.filters.len())?;
        // The caller is a worker, which must not wait for the replicated state or a buffer.
        let (id, runtime) = (query.id, self.runtime.clone());
        runtime
            .spawn(async move { self.fetched(asked, query).await.unwrap_or_default().encode(id) })
            .await
            .ok()
    }

    /// `None` if the asker must try again later.
    async fn fetched(&self, asked: FetchQuery, mut query: Query) -> Option<Answer> {
        let (FetchQuery { client, asker, mut filters, .. }, common) = (asked, &self.common);
        let mut link = None;
        if let Asker::ClusterLink { connection } = asker {
            let state = self.link_of(&client, connection)?;
            let config = state.entry.read().config.clone();
            if config.retained == RetainedMode::Off {
                return Some(Answer { parts: vec![None; filters.len()], ..Answer::default() });
            }
            query.page_bytes = query.page_bytes.min(allowance(&state)?);
            for one in &mut filters {
                let here = |(filter, name): (TopicFilter, _)| {
                    Some((config.prefixes.to_local_filter(&filter)?, name))
                };
                // A filter outside the link's prefix matches nothing, which is no refusal.
                *one = one.take().map(|it| here(it).unwrap_or_else(nothing));
            }
            link = Some(config);
        }
        self.fetch_for(&query, &filters, link.as_deref()).await;
        let is_awaited = |filter: &TopicFilter| self.relayed.is_pending(filter, Instant::now());
        let filters =
            Vec::from_iter(filters.into_iter().map(|it| it.map(|it| (is_awaited(&it.0), it))));
        // Each write that was routed before the asker's routes arrived must be in the store.
        let cluster = &common.ports.cluster;
        cluster.flush_retained().await;
        cluster.read_barrier().await.then_some(())?;
        let revision = cluster.get(State::applied);
        let reader = match (link, asker) {
            (Some(link), _) => Reader::of_link(common, link).await,
            (None, Asker::Client { unsent_since_ms }) => {
                Reader::Client { own: Stamp::new(0, None, &client.client_id, &[]), unsent_since_ms }
            }
            (None, Asker::ClusterLink { .. }) => return None,
        };
        let (common, turn) = (common.clone(), self.fetch_turns.clone().acquire_owned().await.ok()?);
        let reading = spanmq_host::spawn_blocking(move || {
            let (_turn, mut page) = (turn, query.page());
            let parts = query.asks.iter().zip(filters).map_while(|(ask, filter)| {
                (!page.is_full()).then(|| {
                    let (is_awaited, (filter, name)) = filter?;
                    let matching = Matching { common: &common, reader: &reader, filter, name };
                    let mut part = ask.answer(&matching, revision, &mut page);
                    part.is_partial |= is_awaited;
                    Some(part)
                })
            });
            Answer { parts: parts.collect(), revision, now_ms: expiry_clock_ms() }
        });
        reading.await.ok()
    }

    /// The enabled cluster link as whose remote this connection has been accepted.
    fn link_of(&self, client: &ClientIdentity, connection: u64) -> Option<Arc<LinkState>> {
        self.registry.all().into_iter().find(|state| {
            let link = state.entry.read().config.clone();
            let speakers = state.speakers.lock();
            let holder = speakers.holder().map(|it| &it.principal);
            speakers.has(connection)
                && link.enable
                && link.is_cluster_link()
                && may_act_as(client, &link.inbound, holder)
        })
    }

    /// Brings the copies up to date that the asker may get from this cluster's other remotes.
    async fn fetch_for(
        &self,
        query: &Query,
        filters: &[Option<(TopicFilter, VisibleName)>],
        link: Option<&LinkConfig>,
    ) {
        let has_passed = query.via.iter().any(|it| **it == *self.registry.signature);
        if has_passed || !(1..CLUSTERS_MAX).contains(&query.via.len()) {
            return;
        }
        let first = filters.iter().zip(&query.asks).filter(|(_, ask)| ask.is_first());
        let first = Vec::from_iter(first.filter_map(|(it, _)| Some(&it.as_ref()?.0)));
        let subscriptions = first.iter().map(|&filter| {
            (filter, || LocalSubscription { filter: filter.to_string(), source: Source::Plain })
        });
        let is_asked = |other: &LinkState| {
            let other = other.entry.read().config.clone();
            link.is_none_or(|link| other.transit && other.name != link.name)
        };
        let via = Arc::<[String]>::from(&query.via[..]);
        if let Some(fetching) =
            super::start(&self.registry, subscriptions, || via.clone(), is_asked)
        {
            fetching.awaited.await;
            self.relayed.add(first, fetching.pending, Instant::now());
        }
    }
}

fn nothing() -> (TopicFilter, VisibleName) {
    (TopicFilter::new("$LINK").expect("a valid filter"), Box::new(|_| None))
}

/// The bytes that a link may send now, or `None` while it must send nothing.
fn allowance(state: &LinkState) -> Option<usize> {
    let is_held = state.entry.read().paused || state.used_up_volume().is_some();
    Some(state.status.server().meter.rate_left(Instant::now())).filter(|it| *it > 0 && !is_held)
}

impl Reader {
    async fn of_link(common: &Common, link: Arc<LinkConfig>) -> Self {
        let classes = link
            .buffer
            .classes
            .iter()
            .map(|it| it.name.to_string())
            .chain([DEFAULT_CLASS.to_owned()]);
        let fronts = classes.map(async |class| {
            let fronts = all_fronts(common, &link.name, &class).await;
            (class, fronts)
        });
        let fronts = join_all(fronts).await.into_iter().collect();
        Self::Link { link, transit_links: transit_links(common), fronts }
    }
}

/// The values of one filter that the asker may get.
struct Matching<'a> {
    common: &'a Common,
    reader: &'a Reader,
    filter: TopicFilter,
    name: VisibleName,
}

/// A value or deletion, with its topic here and as the asker knows it.
struct Stored {
    topic: Arc<str>,
    name: Arc<str>,
    stamp: Stamp,
    value: Option<RetainedMessage>,
}

impl Matching<'_> {
    fn offered(
        &self,
        topic: Arc<str>,
        stamp: Stamp,
        value: Option<RetainedMessage>,
    ) -> Option<Offered<Stored>> {
        let (name, mut is_withheld) = ((self.name)(&topic)?, false);
        let (name, is_unsent) = match self.reader {
            Reader::Link { link, transit_links, fronts } => {
                let from = provenance(link, transit_links, stamp);
                is_withheld = from == Provenance::OtherLink;
                let may_leave = link.may_send(&topic) && from != Provenance::ThisLink;
                let class = link.class_of(&topic).map_or(DEFAULT_CLASS, |it| &it.name);
                let is_sent =
                    fronts.get(class).is_none_or(|it| is_sent(&stamp, self.common.node_id, it));
                (link.prefixes.outward(&topic, None).filter(|_| may_leave)?.into(), !is_sent)
            }
            Reader::Client { own, unsent_since_ms } => (
                name,
                !stamp.is_same_client(own) && unsent_since_ms.is_some_and(|it| it <= stamp.at_ms),
            ),
        };
        Some(Offered {
            key: key(&name),
            crc: stamp.payload_crc(),
            date_ms: stamp.shared_date_ms(corrected_ms(stamp.at_ms), None),
            revision: value.as_ref().filter(|_| !stamp.is_fetched()).map_or(0, |it| it.revision),
            is_in_backlog: is_unsent && !stamp.is_fetched() && !is_withheld,
            stored: (!is_withheld).then_some(Stored { topic, name, stamp, value }),
        })
    }
}

impl Store for Matching<'_> {
    type Stored = Stored;

    fn section(&self, number: usize) -> (Vec<Offered<Stored>>, Option<usize>) {
        let cluster = &*self.common.ports.cluster;
        let Some(shard) = number.checked_sub(1) else {
            let deleted = deletions(cluster, &self.filter).into_iter();
            // The removal of a copy is no write, and an expiry concerns only this cluster's copy.
            let deleted = deleted.filter(|(_, stamp)| stamp.is_deletion() && !stamp.is_fetched());
            return (
                deleted.filter_map(|(topic, stamp)| self.offered(topic, stamp, None)).collect(),
                Some(1),
            );
        };
        let (values, next) = section(cluster, &self.filter, shard);
        let values = values
            .into_iter()
            .filter_map(|(topic, it)| self.offered(topic.into(), it.stamp, Some(it)));
        (values.collect(), next.map(|it| it + 1))
    }

    fn read(&self, Stored { topic, name, stamp, value }: Stored) -> Option<Value> {
        let (mut record, came_over) = match value {
            Some(value) => self.common.ports.cluster.decode(&value)?,
            None => (
                empty_message(self.common.local_cluster.clone(), &topic, stamp.writer.is_will),
                None,
            ),
        };
        let trail = Trail::of(&record);
        let is_restored = stamp.writer.node == 0 && stamp.came_over(None);
        if stamp.at_ms > 0 {
            let reported_ms = trail.as_ref().and_then(|it| it.written_ms);
            redate(&mut record, stamp.shared_date_ms(corrected_ms(stamp.at_ms), reported_ms));
        }
        Some(match self.reader {
            Reader::Link { link, .. } => {
                let record = crossing::leave(
                    link,
                    &record,
                    came_over.as_deref(),
                    &self.common.registry.signature,
                )
                .ok()?;
                Value {
                    message: record.encode_compact(link.share_client_address).into(),
                    is_askers: false,
                    is_restored,
                }
            }
            Reader::Client { own, .. } => {
                // A subscriber does not learn who has published a message.
                let (from, publisher) = (Sender::Client("".into()), Default::default());
                let mut record = MessageRecord { topic: name, from, publisher, ..record };
                trail.unwrap_or_default().put_on(&mut record);
                Value {
                    message: record.encode_compact(false).into(),
                    is_askers: stamp.is_same_client(own),
                    is_restored,
                }
            }
        })
    }
}
