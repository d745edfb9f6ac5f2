//! A remote as a trace sees it: what it may ask, what it is told, and how that reaches it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::control::{Control, TraceNews};
use spanmq_link_protocol::crossing::receives;
use spanmq_link_protocol::topics::{site_control, site_of};
use spanmq_sites::{Site, ceiling_here, login_name};
use spanmq_topic::{intersect, matches};
use spanmq_trace::{RemoteState, Selector, Spec};

use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

const ASK_LIMIT: Duration = Duration::from_millis(500);

pub(super) enum Remote {
    Link(Arc<LinkState>, Arc<LinkConfig>),
    Site(Box<Site>),
}

impl Remote {
    /// `name` is a link's name, or a site's client ID.
    pub(super) fn find(common: &Common, name: &str) -> Option<Self> {
        if let Some(site) = site_of(name) {
            return common
                .ports
                .cluster
                .get(|it| Site::find(it, site))
                .map(|it| Self::Site(it.into()));
        }
        common.registry.get(name).map(Self::of_link)
    }

    pub(super) fn of_link(state: Arc<LinkState>) -> Self {
        let link = state.entry.read().config.clone();
        Self::Link(state, link)
    }

    pub(super) fn name(&self) -> String {
        match self {
            Self::Link(_, link) => link.name.clone(),
            Self::Site(site) => login_name(&site.name),
        }
    }

    /// Whether its administrators may continue a trace in this cluster.
    pub(super) fn may_trace(&self) -> bool {
        match self {
            Self::Link(_, link) => link.enable && link.allow_trace,
            Self::Site(site) => site.terms.allow_trace,
        }
    }

    /// The topics to which its traces are limited: those of the link's `send`, or of a site's ceiling.
    /// Without either, it can ask for any topic.
    pub(super) fn scope(&self) -> Option<Vec<String>> {
        match self {
            Self::Link(_, link) if link.send_limit.is_none() => ceiling_here(link),
            Self::Link(_, link) => {
                let both = [link.local_send_limit()?, link.prefixes.here(&link.topics)].concat();
                Some(both.iter().map(ToString::to_string).collect())
            }
            Self::Site(site) => {
                let terms = site.admitted();
                Some([terms.sent_at_hub(), terms.received_at_hub()].concat())
            }
        }
    }

    /// Whether a trace that it has started here may go on. It asks again for one that has another scope.
    pub(super) fn may_continue(&self, spec: &Spec) -> bool {
        self.may_trace() && spec.scope == self.scope()
    }

    /// Whether a link's `send` keeps it from learning anything about a local topic.
    pub(super) fn is_hidden(&self, topic: &str) -> bool {
        let Self::Link(_, link) = self else { return false };
        link.send_limit.is_some() && !link.may_send(topic) && !receives(link, topic)
    }

    /// The selector to send to it. `None` if it cannot continue a trace, or has none of its topics.
    pub(super) fn outward(&self, selector: &Selector) -> Option<Selector> {
        let is_outside = |filter: &str| {
            self.scope().is_some_and(|all| all.iter().all(|it| intersect(it, filter).is_none()))
        };
        let translate = |filter: &String| match self {
            Self::Link(..) if is_outside(filter) => None,
            Self::Link(_, link) => Some(link.prefixes.to_remote_filter(filter)?.to_string()),
            Self::Site(site) if site.terms.prefix.is_empty() => {
                (!is_outside(filter)).then(|| filter.clone())
            }
            Self::Site(site) => intersect(filter, &format!("{}#", site.terms.prefix)),
        };
        let can_continue = match self {
            Self::Link(_, link) => {
                link.enable && (link.is_cluster_link() || site_of(&link.clientid).is_some())
            }
            Self::Site(site) => {
                let named = selector.client.as_deref().and_then(site_of);
                site.accepted_ms.is_some() && named.is_none_or(|name| name == site.name)
            }
        };
        let topic = selector.topic.as_ref().map(translate);
        (can_continue && topic != Some(None))
            .then(|| Selector { topic: topic.flatten(), ..selector.clone() })
    }

    /// The local form of a selector that it has sent.
    pub(super) fn inward(&self, mut selector: Selector) -> Option<Selector> {
        if let (Self::Link(_, link), Some(filter)) = (self, &selector.topic) {
            selector.topic = Some(link.prefixes.to_local_filter(filter)?.to_string());
        }
        Some(selector)
    }

    /// The name by which it may be told about a local topic.
    pub(super) fn outward_topic(&self, topic: &str) -> Option<String> {
        match self {
            _ if self.is_hidden(topic) => None,
            Self::Link(_, link) => link.prefixes.outward(topic, None).map(Into::into),
            Self::Site(site) => {
                let rest = topic.strip_prefix(&site.terms.prefix)?;
                let is_received = || site.in_force().to_site.iter().any(|it| matches(rest, it));
                (!site.terms.prefix.is_empty() || is_received()).then(|| topic.to_owned())
            }
        }
    }

    /// The local name of one of its topics, and whether this cluster's settings let that cross.
    pub(super) fn inward_topic(&self, topic: &str) -> Option<(String, bool)> {
        match self {
            Self::Link(_, link) => {
                let here = link.prefixes.inward(topic, None)?;
                Some((here.to_string(), receives(link, &here)))
            }
            Self::Site(site) => {
                let rest = topic.strip_prefix(&site.terms.prefix)?;
                Some((
                    topic.to_owned(),
                    site.in_force().from_site.iter().any(|it| matches(rest, it)),
                ))
            }
        }
    }

    /// Whether it sends a topic only while that has a subscriber here.
    pub(super) fn sends_on_demand(&self) -> bool {
        match self {
            Self::Link(_, link) => !link.subscribes_to_all() && !link.transit,
            Self::Site(site) => site.terms.on_demand,
        }
    }

    /// Hands news to the connection with this remote. The error says why there is none.
    pub(super) async fn send(
        &self,
        common: &Common,
        id: &str,
        news: TraceNews,
    ) -> Result<(), RemoteState> {
        let payload = Control::Trace { id: id.to_owned(), news }.encode();
        let cluster = &common.ports.cluster;
        match self {
            Self::Link(state, link) => match cluster.runner(link) {
                Some(runner) if !link.is_cluster_link() && runner != common.node_id => {
                    let request = nodes::request(Kind::Control, &link.name, [&*payload]);
                    let answer = cluster.ask(runner, request, ASK_LIMIT).await;
                    answer.and_then(|it| nodes::parse(&it)).unwrap_or(Err(RemoteState::Unreachable))
                }
                _ => state.control.send(payload),
            },
            Self::Site(site) => {
                let topic = site_control(&site.name);
                cluster.get(|state| {
                    let session = state.sessions().get(&login_name(&site.name));
                    let session = session.filter(|it| it.detached_at_ms.is_none());
                    let mut all = session.ok_or(RemoteState::Unreachable)?.subscriptions().iter();
                    all.any(|it| *it.filter == *topic).then_some(()).ok_or(RemoteState::Unsupported)
                })?;
                drop(common.ports.publish.answer(topic, Bytes::new(), payload.into()));
                Ok(())
            }
        }
    }
}
