//! Follows the subscriptions of the whole cluster: reads them once, and from then on only their changes.

use std::sync::Arc;

use spanmq_link_protocol::subscribers::{Change, Subscriber, Subscribers};
use spanmq_state::{Event, State};
use spanmq_topic::Subscription;

use crate::ports::{Cluster, SubscriptionEvents};

/// More events than this are handled on a thread that may block.
const INLINE_EVENTS_MAX: usize = 256;

/// Whether the subscribers of a filter are of interest.
type Relevance = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The routes and persistent subscriptions of the cluster, as far as they are relevant.
pub(crate) struct Follower {
    cluster: Arc<dyn Cluster>,
    events: SubscriptionEvents,
    is_relevant: Relevance,
    has_read: bool,
    pub(crate) subscribers: Subscribers,
}

/// What [`Follower::catch_up`] has found.
pub(crate) enum Changed {
    /// The subscribers of these filters have changed. The flag says whether a filter has got its first
    /// subscriber or lost its last.
    Filters(Vec<Arc<str>>, bool),
    /// All were read again, which has removed those that the caller had added.
    All,
}

impl Follower {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, is_relevant: Relevance) -> Self {
        let (events, subscribers) = (cluster.subscription_events(), Subscribers::default());
        Self { cluster, events, is_relevant, has_read: false, subscribers }
    }

    /// Takes in all that this node had applied before the call. `None` if the node is stopping.
    pub(crate) async fn catch_up(mut self) -> Option<(Self, Changed)> {
        let events = (self.events)().filter(|_| self.has_read);
        if let Some(events) = events.as_ref().filter(|it| it.len() <= INLINE_EVENTS_MAX) {
            let changed = self.apply(events);
            return Some((self, changed));
        }
        let work = move || {
            let changed = match events {
                Some(events) => self.apply(&events),
                None => self.read_all(),
            };
            (self, changed)
        };
        spanmq_host::spawn_blocking(work).await.ok()
    }

    fn read_all(&mut self) -> Changed {
        let state = self.cluster.get(State::clone);
        (self.subscribers, self.has_read) = (Subscribers::default(), true);
        let routes =
            state.routes().iter().map(|(filter, _)| Event::Route { filter: filter.clone() });
        let sessions = state.sessions().page(None, usize::MAX).into_iter();
        let sessions = sessions.flat_map(|(client_id, session)| {
            session.subscriptions().iter().map(|it| Event::PersistentSubscribed {
                client_id: client_id.clone(),
                filter: it.filter.clone(),
                present: !it.is_suspended(),
            })
        });
        for event in routes.chain(sessions) {
            let changes = self.changes(&event, |filter| width(&state, filter));
            changes.into_iter().for_each(|it| _ = self.subscribers.apply(it));
        }
        Changed::All
    }

    fn apply(&mut self, events: &[Event]) -> Changed {
        let (mut filters, mut has_crossed) = (Vec::new(), false);
        for event in events {
            let width = |filter: &str| self.cluster.get(|state| width(state, filter));
            let changes = self.changes(event, width);
            let Some(filter) = changes.first().map(|it| it.0.clone()) else { continue };
            let had_any = self.subscribers.contains(&filter);
            if changes.into_iter().filter(|it| self.subscribers.apply(it.clone())).count() > 0 {
                has_crossed |= had_any != self.subscribers.contains(&filter);
                filters.push(filter);
            }
        }
        Changed::Filters(filters, has_crossed)
    }

    /// The changes that an event stands for, all of one filter. None if that is not relevant.
    fn changes(&self, event: &Event, width: impl Fn(&str) -> Option<Subscriber>) -> Vec<Change> {
        match event {
            Event::Route { filter } if (self.is_relevant)(filter) => {
                let present = width(filter);
                let both = [Subscriber::Route, Subscriber::WideRoute].into_iter();
                both.map(|it| (filter.clone(), it.clone(), present == Some(it))).collect()
            }
            Event::PersistentSubscribed { client_id, filter: text, present } => {
                let parsed = Subscription::parse(text).ok();
                let parsed = parsed.filter(|it| (self.is_relevant)(it.filter()));
                let session = Subscriber::Session(client_id.clone(), text.clone());
                Vec::from_iter(parsed.map(|it| (it.filter().as_str().into(), session, *present)))
            }
            _ => Vec::new(),
        }
    }
}

/// The kind of route that a filter has, if any.
fn width(state: &State, filter: &str) -> Option<Subscriber> {
    let route = state.routes().get(filter)?;
    let is_wide = route.nodes().len() > 1 || !route.groups().is_empty();
    Some(if is_wide { Subscriber::WideRoute } else { Subscriber::Route })
}
