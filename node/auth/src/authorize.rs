//! Authorizes publishes and subscriptions: first by the ACL granted at login, then by the sources
//! in the order that `rules` gives them, then by `no_match`.

use std::hash::{DefaultHasher, Hasher as _};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use spanmq_access::http::{HttpDecision, Response};
use spanmq_access::{
    Acl, Action, Cause, ClientInfo, Decision, Grant, Inquiry, Permission, Reader, Subject, Values,
    is_reserved,
};
use spanmq_link_protocol::ids::belongs_to_link;
use spanmq_mqtt::ports::{self, Authorize, BoxFuture, Client, Refused, Ruling};
use spanmq_session::{Message, QoS};
use spanmq_topic::Subscription;

use super::access::AccessPort;
use super::chain::external_principal;
use super::link_access::is_link_request;
use super::rules::{InForce, Source};
use super::services::{Failure, Priority, Service};

/// How long a connection caches a service failure, so that it does not flood the failing service.
const FAILURE_TTL: Duration = Duration::from_secs(1);

fn subject(client: &Client) -> Subject<'_> {
    Subject {
        client_id: &client.client_id,
        username: client.username.as_deref(),
        peer_ip: client.peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip()),
        cert_common_name: client.cert_cn.as_deref(),
        client_attrs: client.grant.as_ref().map(|grant| grant.client_attrs()),
        listener: &client.listener,
        zone: &client.zone,
        is_superuser: client.is_superuser,
    }
}

fn convert(action: ports::Action) -> Action {
    match action {
        ports::Action::Publish { qos, retain } => Action::Publish { qos: qos as u8, retain },
        ports::Action::Subscribe { qos } => Action::Subscribe { qos: qos as u8 },
    }
}

/// A service that allows everything must not grant access to `$LINK` topics.
fn is_closed_to_services(topic: &str) -> bool {
    is_reserved(topic) && topic.starts_with("$LINK")
}

/// Whether the client stands for a session from the journal, and has only its ID and its principal.
fn is_recovered(client: &Client) -> bool {
    client.peer.is_none() && client.listener.is_empty()
}

/// The rules that apply to one request.
struct Applicable<'a> {
    leading: &'a [Source],
    acl: &'a Acl,
    skips_copies: bool,
}

impl InForce {
    /// The requests of links are decided as if no rule had been copied from another region.
    #[inline]
    fn applicable(&self, client: &Subject<'_>, topic: &str) -> Applicable<'_> {
        let skips_copies = self.has_copies() && is_link_request(&self.link_logins, client, topic);
        match &self.without_copy {
            Some((leading, acl)) if skips_copies => Applicable { leading, acl, skips_copies },
            _ => Applicable { leading: &self.leading, acl: &self.acl, skips_copies },
        }
    }

    /// Returns the decision, or as `Err` the next HTTP service to ask. The first `ignored` services
    /// have already answered `ignore`.
    #[inline]
    fn decide<'a>(
        &'a self,
        client: &'a Client,
        action: Action,
        topic: &str,
        mut ignored: usize,
    ) -> Result<Decision<&'a str>, &'a Arc<Service>> {
        let subject = subject(client);
        if matches!(action, Action::Subscribe { .. }) && self.link_limits.withholds(&subject, topic)
        {
            return Ok(Decision { permission: Permission::Deny, cause: Cause::LinkSend });
        }
        if let Some(decision) =
            client.grant.as_ref().and_then(|grant| grant.check(&subject, action, topic))
        {
            return Ok(decision);
        }
        let Applicable { leading, acl, skips_copies } = self.applicable(&subject, topic);
        for source in leading {
            match source {
                Source::Rules(acl) => match acl.check_subject(&subject, action, topic) {
                    decision if decision.is_final() => return Ok(decision),
                    _ => {}
                },
                Source::Database if self.database.len() == 0 => {}
                Source::Database => {
                    if let Some(decision) = self.by_database(&subject, action, topic, skips_copies)
                    {
                        return Ok(decision);
                    }
                }
                Source::Http(_) if client.is_superuser || is_closed_to_services(topic) => {}
                Source::Http(service) => ignored = ignored.checked_sub(1).ok_or(service)?,
            }
        }
        Ok(acl.check_subject(&subject, action, topic))
    }

    /// The decision of the rules per user and client. A malformed topic matches none of them.
    fn by_database(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
        skips_copies: bool,
    ) -> Option<Decision<&str>> {
        match action {
            Action::Publish { .. } => {
                spanmq_topic::check_name(topic).ok()?;
                self.database.check(client, action, topic, skips_copies)
            }
            Action::Subscribe { .. } => {
                let subscription = Subscription::parse(topic).ok()?;
                self.database.check(client, action, subscription.filter(), skips_copies)
            }
        }
    }

    /// Authorizes an action without asking HTTP services.
    pub(crate) fn check(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
    ) -> Decision<&str> {
        let Applicable { leading, acl, skips_copies } = self.applicable(client, topic);
        let leading = leading.iter().find_map(|source| match source {
            Source::Rules(acl) => {
                Some(acl.check_subject(client, action, topic)).filter(Decision::is_final)
            }
            Source::Database if self.database.len() > 0 => {
                self.by_database(client, action, topic, skips_copies)
            }
            Source::Database | Source::Http(_) => None,
        });
        leading.unwrap_or_else(|| acl.check_subject(client, action, topic))
    }

    /// The sources that decide which messages on a topic or filter the client may read.
    pub(crate) fn reader<'a>(
        &'a self,
        (client, grant): (Subject<'a>, Option<&'a Grant>),
        qos: u8,
        topic: &str,
    ) -> Reader<'a> {
        let Applicable { leading, acl, skips_copies } = self.applicable(&client, topic);
        let mut reader = Reader::new(client, qos);
        grant.and_then(Grant::acl).into_iter().for_each(|acl| reader.add_acl(acl));
        for source in leading {
            match source {
                Source::Rules(acl) => reader.add_acl(acl),
                Source::Database if self.database.len() == 0 => {}
                Source::Database => {
                    self.database.sets(&client, skips_copies).for_each(|it| reader.add_set(it));
                }
                Source::Http(_) if is_closed_to_services(topic) => {}
                Source::Http(_) => reader.add_service(),
            }
        }
        reader.add_acl(acl);
        reader
    }

    /// The permission for a subscription, unless it depends on a detail that [`Inquiry`] ignores.
    fn inquire(&self, client: Subject<'_>, qos: u8, topic: &str) -> Option<Permission> {
        // Whether copied rules apply to a link depends on its login.
        if self.has_copies() && belongs_to_link(client.client_id) {
            return None;
        }
        let Applicable { leading, acl, skips_copies } = self.applicable(&client, topic);
        let subscription = Subscription::parse(topic).ok()?;
        let mut inquiry = Inquiry::new(client, qos, subscription.filter());
        for source in leading {
            match source {
                Source::Rules(acl) => inquiry.add_acl(acl),
                Source::Database => self.database.inquire(&mut inquiry, skips_copies),
                Source::Http(_) => inquiry.add_unknown(),
            }
        }
        inquiry.finish(acl)
    }

    async fn refusal(&self, client: &Client, action: Action, topic: &str) -> Option<Refused> {
        let values = Values {
            client_id: &client.client_id,
            username: subject(client).verified_username(),
            password: None,
            peer: client.peer,
            cert_common_name: client.cert_cn.as_deref(),
            cert_subject: client.cert_subject.as_deref(),
            listener: &client.listener,
            proto_name: client.version.name(),
            client_attrs: client.grant.as_ref().map(|grant| grant.client_attrs()),
            request: Some((action, topic)),
        };
        let mut ignored = 0;
        let (why, is_failure) = loop {
            let service = match self.decide(client, action, topic, ignored) {
                Ok(decision) if decision.is_allowed() => return None,
                Ok(decision) => break (decision.cause.to_string(), false),
                Err(service) => service,
            };
            match service.call(&values, Priority::Patient, Response::authorization).await {
                Ok(HttpDecision::Allow(())) => return None,
                Ok(HttpDecision::Ignore { .. }) => ignored += 1,
                Ok(HttpDecision::Deny) => break (format!("{} denied it", service.origin), false),
                // Deny on failure, or an outage would fall through to a later allow-all rule.
                Err(failure) => {
                    break (
                        format!("{}: {failure}", service.origin),
                        !matches!(failure, Failure::Unsendable(_)),
                    );
                }
            }
        };
        Some(Refused { why, is_failure })
    }
}

impl AccessPort {
    /// Authorizes a will again when it is published (A6), using the client details that its node
    /// stored.
    pub fn allows_will(&self, message: &Message, principal: &str) -> bool {
        if self.standing_of(principal, None, false) == ports::Standing::Removed {
            return false;
        }
        let publisher = &message.publisher;
        let nowhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let client = ClientInfo {
            client_id: message.from.clone(),
            username: publisher.username.clone(),
            peer_ip: publisher.peer.map_or(nowhere, |peer| peer.ip()),
            cert_common_name: None,
            client_attrs: Default::default(),
            listener: "".into(),
            zone: "default".into(),
            is_superuser: self.is_superuser(principal),
        };
        let action = Action::Publish { qos: message.qos.as_u8(), retain: message.retain };
        let (rules, client) = (self.access.rules.in_force.load(), client.subject());
        // Rely on the check made at CONNECT if the rules need the client's token, invitation,
        // listener or certificate, which only its own node knew.
        self.access.has_external_sources()
            || external_principal(principal).is_some()
            || rules.acl.needs_connection()
            || rules.database.needs_connection(&client)
            || rules.check(&client, action, rules.seen(principal, &message.topic)).is_allowed()
    }

    /// Whether this client's subscriptions are authorized when a message is delivered, rather than
    /// at SUBSCRIBE. Never true for clients authenticated by HTTP, by JWT or as a site.
    fn checks_on_delivery(&self, client: &Client) -> bool {
        self.access.rules.checks_on_delivery() && external_principal(&client.principal).is_none()
    }

    /// Whether the rules allow the client of a recovered session a filter, given as they see it. `None`
    /// if that depends on a lost detail.
    fn inquire(&self, client: &Client, qos: QoS, filter: &str) -> Option<bool> {
        // The ACL that such a login has granted comes first, and is lost.
        if external_principal(&client.principal).is_some() {
            return None;
        }
        let (username, cert_common_name) = self.names_of(&client.principal);
        let known = Subject { username, cert_common_name, ..subject(client) };
        match self.access.rules.in_force.load().inquire(known, qos as u8, filter) {
            Some(Permission::Allow) => Some(true),
            _ if self.is_superuser(&client.principal) => Some(true),
            permission => permission.map(|_| false),
        }
    }

    /// Returns `None` if the decision requires asking an HTTP service.
    fn is_allowed(&self, client: &Client, action: ports::Action, topic: &str) -> Option<bool> {
        let rules = self.access.rules.in_force.load();
        let topic = rules.seen(&client.principal, topic);
        if matches!(action, ports::Action::Subscribe { .. })
            && self.checks_on_delivery(client)
            && !is_reserved(topic)
            && !rules.link_limits.withholds(&subject(client), topic)
        {
            return Some(true);
        }
        rules.decide(client, convert(action), topic, 0).ok().map(|decision| decision.is_allowed())
    }
}

impl Authorize for AccessPort {
    fn allows(&self, client: &Client, action: ports::Action, topic: &str) -> bool {
        self.is_allowed(client, action, topic) == Some(true)
    }

    fn denies(&self, client: &Client, action: ports::Action, topic: &str) -> bool {
        // Do not report a denial if the ACL granted at login is unknown, as it is after a restart
        // until the client reconnects.
        let is_unknown = client.grant.is_none() && external_principal(&client.principal).is_some();
        !is_unknown && self.is_allowed(client, action, topic) == Some(false)
            // A session that was restored from disk does not say whether it is a superuser's.
            && !(client.peer.is_none() && self.is_superuser(&client.principal))
    }

    fn allows_recovered(&self, client: &Client, qos: QoS, filter: &str) -> Option<bool> {
        let rules = self.access.rules.in_force.load();
        let filter = rules.seen(&client.principal, filter);
        if external_principal(&client.principal).is_some() {
            return None;
        }
        let (username, cert_common_name) = self.names_of(&client.principal);
        let known = Subject { username, cert_common_name, ..subject(client) };
        if rules.link_limits.withholds(&known, filter) {
            return Some(false);
        }
        if self.checks_on_delivery(client) && !is_reserved(filter) {
            return Some(true);
        }
        self.inquire(client, qos, filter)
    }

    fn catch_up(&self) -> BoxFuture<()> {
        Box::pin(self.access.enforce_rule_sets(&self.raft))
    }

    fn why_not(&self, client: &Client, action: ports::Action, topic: &str) -> String {
        let rules = self.access.rules.in_force.load();
        match rules.decide(client, convert(action), rules.seen(&client.principal, topic), 0) {
            Ok(decision) if !decision.is_allowed() => decision.cause.to_string(),
            // The rules did not deny it, so the cause is that the broker reserves the topic.
            _ => "the topic is reserved for the broker".into(),
        }
    }

    fn revision(&self) -> u64 {
        self.access.rules.revision()
    }

    fn revision_for(&self, client: &Client) -> u64 {
        let (rules, mut hash) = (self.access.rules.in_force.load(), DefaultHasher::new());
        hash.write_u64(rules.generation);
        rules.database.revisions(&subject(client)).for_each(|revision| hash.write_u64(revision));
        hash.finish()
    }

    fn rulings_max(&self) -> Option<usize> {
        let rules = &self.access.rules;
        rules.has_services().then(|| rules.in_force.load().cache.max_size as usize)
    }

    fn ask(&self, client: &Client, action: ports::Action, topic: &str) -> BoxFuture<Ruling> {
        let rules = self.access.rules.in_force.load_full();
        let (client, topic) = (client.clone(), rules.seen(&client.principal, topic).to_owned());
        Box::pin(async move {
            let refusal = rules.refusal(&client, convert(action), &topic).await;
            let cache = &rules.cache;
            let ttl = match &refusal {
                Some(Refused { is_failure: true, .. }) => FAILURE_TTL,
                _ if cache.excludes.iter().any(|filter| spanmq_topic::matches(&topic, filter)) => {
                    Duration::ZERO
                }
                _ if cache.enable => cache.ttl,
                _ => Duration::ZERO,
            };
            Ruling { refusal, ttl }
        })
    }

    fn is_narrowed(&self, client: &Client, qos: QoS, filter: &str) -> bool {
        if self.checks_on_delivery(client) {
            return !client.is_superuser;
        }
        if !filter.contains(['+', '#']) {
            return false;
        }
        let rules = self.access.rules.in_force.load();
        let seen = rules.seen(&client.principal, filter);
        let reader = rules.reader((subject(client), client.grant.as_deref()), qos as u8, seen);
        reader.narrowing(seen, seen != filter).is_some()
    }

    fn may_receive(&self, client: &Client, qos: QoS, filter: Option<&str>, topic: &str) -> bool {
        let rules = self.access.rules.in_force.load();
        let topic = rules.seen(&client.principal, topic);
        // A subscription that no rule had to allow grants nothing.
        let filter = filter.filter(|_| !self.checks_on_delivery(client));
        let filter = filter.map(|it| rules.seen(&client.principal, it));
        let reader = rules.reader((subject(client), client.grant.as_deref()), qos as u8, topic);
        // In doubt, a recovered session queues the message. It is checked again when the client returns.
        reader.may_read(filter, topic)
            || is_recovered(client) && self.inquire(client, qos, topic) != Some(false)
    }
}
