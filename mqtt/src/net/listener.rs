//! Listeners and their connection limits (L4).

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use spanmq_session::Limits;
use spanmq_trace::Cause;

use super::socket::Lingering;
use super::tls::Acceptor;
use crate::config::{ConnectionLimits, ListenerConfig};
use crate::metrics::{Counter, Metrics};
use crate::rate::{Limiter, PublishRates, Rate, RateLimit};

/// How long new connections wait in the listen backlog at the `pending_max` limit before they are
/// refused. A burst of real clients clears within this time; silent sockets do not.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(5);
const CAPACITY_POLL: Duration = Duration::from_millis(2);

/// One version of a listener's settings. A connection keeps the version that accepted it.
#[derive(Debug)]
pub(crate) struct ListenerState {
    pub(crate) config: ListenerConfig,
    pub(crate) tls: Option<Acceptor>,
    pub(crate) io_config: ntex_service::cfg::SharedCfg,
    clients: Arc<ListenerClients>,
    limiter: Option<Arc<Mutex<Limiter>>>,
}

/// The state of a listener's open connections. Successive versions of the listener share it, until
/// one dismisses these connections.
#[derive(Debug, Default)]
struct ListenerClients {
    connections: AtomicUsize,
    rates: RwLock<Option<PublishRates>>,
    is_dismissed: AtomicBool,
}

impl ListenerState {
    pub(crate) fn new(config: ListenerConfig, tls: Option<Acceptor>, limits: &Limits) -> Self {
        let io_config = crate::net::buffers::io_config(&config.transport, limits.output_bytes_max);
        Self::with_io(config, tls, io_config)
    }

    fn with_io(
        config: ListenerConfig,
        tls: Option<Acceptor>,
        io_config: ntex_service::cfg::SharedCfg,
    ) -> Self {
        let (limit, now) = (config.rates.connections, spanmq_clock::Instant::now());
        let limiter = limit.rate.map(|_| Arc::new(Mutex::new(Limiter::new(limit, now))));
        let rates = RwLock::new(config.rates.of_publishes());
        let clients = Arc::new(ListenerClients { rates, ..ListenerClients::default() });
        Self { config, tls, io_config, clients, limiter }
    }

    /// Builds the next version, without any effect on this one. It keeps the open connections,
    /// unless it might refuse their certificates or mount them elsewhere.
    pub(crate) fn successor(&self, config: ListenerConfig, tls: Option<Acceptor>) -> Self {
        let mut next = Self::with_io(config, tls, self.io_config.clone());
        let both = next.tls.as_ref().zip(self.tls.as_ref());
        let is_trusted = both.is_none_or(|(new, old)| new.trusts_clients_of(old));
        if is_trusted && next.config.mountpoint == self.config.mountpoint {
            next.clients = self.clients.clone();
        }
        if next.config.rates.connections == self.config.rates.connections {
            next.limiter = self.limiter.clone();
        }
        next
    }

    /// Passes the open connections to `next`, or dismisses them. Returns whether the workers have
    /// to update or close any.
    pub(crate) fn retire(&self, next: Option<&Self>) -> bool {
        let Some(next) = next.filter(|next| Arc::ptr_eq(&next.clients, &self.clients)) else {
            self.clients.is_dismissed.store(true, Ordering::Release);
            return true;
        };
        let rates = next.config.rates.of_publishes();
        std::mem::replace(&mut *self.clients.rates.write(), rates) != rates
    }

    /// Whether the connections that this version has accepted must close.
    pub(crate) fn is_dismissed(&self) -> bool {
        self.clients.is_dismissed.load(Ordering::Acquire)
    }

    /// Whether the relayed connections of this version must close. The node that has their session
    /// enforces the rates, and learns them only when a client connects.
    pub(crate) fn is_outdated_for_relays(&self) -> bool {
        self.is_dismissed() || self.publish_rates() != self.config.rates.of_publishes()
    }

    /// The current rates of each connection, which may be those of a later version.
    pub(crate) fn publish_rates(&self) -> Option<PublishRates> {
        *self.clients.rates.read()
    }

    pub(crate) fn connections(&self) -> usize {
        self.clients.connections.load(Ordering::Relaxed)
    }

    /// When `max_conn_rate` allows the next connection, or `None` if it already does.
    pub(crate) fn ready_at(&self, now: spanmq_clock::Instant) -> Option<spanmq_clock::Instant> {
        self.limiter.as_ref()?.lock().ready_at(now)
    }

    pub(crate) fn count_accepted(&self) {
        if let Some(limiter) = &self.limiter {
            limiter.lock().spend(spanmq_clock::Instant::now(), 1);
        }
    }
}

/// Enforces the connection limits that apply to all listeners together.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    limits: RwLock<ConnectionLimits>,
    /// Limits the accept rate; `None` if unlimited.
    rate: Mutex<Option<Limiter>>,
    total: AtomicUsize,
    pending: AtomicUsize,
    /// Since when every new connection has found the number of unauthenticated connections at its
    /// limit; `None` if the last one found it below.
    full_since: Mutex<Option<Instant>>,
    lingering: Arc<Lingering>,
    by_address: Mutex<HashMap<IpAddr, usize>>,
}

/// Counts one connection against the limits, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    gate: Arc<Gate>,
    listener: Arc<ListenerState>,
    metrics: Arc<Metrics>,
    address: Option<IpAddr>,
    per_address_max: usize,
    pending: bool,
}

impl Gate {
    /// Sets the limits for new connections. Those of one second may all arrive at once.
    pub(crate) fn set_limits(&self, limits: ConnectionLimits) {
        if limits.accept_per_second != self.limits().accept_per_second {
            let rate =
                Rate { count: limits.accept_per_second.into(), period: Duration::from_secs(1) };
            let limit = RateLimit { rate: Some(rate), burst: None };
            *self.rate.lock() =
                (rate.count > 0).then(|| Limiter::new(limit, spanmq_clock::Instant::now()));
        }
        *self.limits.write() = limits;
    }

    pub(crate) fn limits(&self) -> ConnectionLimits {
        self.limits.read().clone()
    }

    /// When the accept rate allows the next connection, or `None` if it already does.
    pub(crate) fn ready_at(&self, now: spanmq_clock::Instant) -> Option<spanmq_clock::Instant> {
        self.rate.lock().as_ref()?.ready_at(now)
    }

    pub(crate) fn count_accepted(&self) {
        if let Some(limiter) = &mut *self.rate.lock() {
            limiter.spend(spanmq_clock::Instant::now(), 1);
        }
    }

    /// How many more connections the node may have.
    pub(crate) fn free(&self) -> usize {
        self.limits.read().total_max.saturating_sub(self.total.load(Ordering::Relaxed))
    }

    /// Waits until the number of unauthenticated connections is below its limit, or has been at the
    /// limit for [`CAPACITY_TIMEOUT`].
    pub(crate) async fn wait_for_capacity(&self, limits: &ConnectionLimits, metrics: &Metrics) {
        let is_full = || self.pending.load(Ordering::Relaxed) >= limits.pending_allowed();
        if !is_full() {
            *self.full_since.lock() = None;
            return;
        }
        let since = *self.full_since.lock().get_or_insert_with(|| {
            metrics.accepts_delayed.inc();
            Instant::now()
        });
        while is_full() && since.elapsed() < CAPACITY_TIMEOUT {
            tokio::time::sleep(CAPACITY_POLL).await;
        }
    }

    /// Admits a connection, or returns `None` and counts the reason for the refusal.
    pub(crate) fn admit(
        self: &Arc<Self>,
        limits: &ConnectionLimits,
        listener: &Arc<ListenerState>,
        metrics: &Arc<Metrics>,
        address: IpAddr,
    ) -> Option<Permit> {
        let refuse = |counter: &Counter, cause| {
            counter.inc();
            super::trace::failed(address, &listener.config.name, cause, None);
            None
        };
        if self.pending.load(Ordering::Relaxed) >= limits.pending_allowed() {
            return refuse(&metrics.refused_pending, Cause::TooManyPending);
        }
        let on_listener = listener.connections();
        let listener_max = listener.config.connections_max;
        if self.total.load(Ordering::Relaxed) >= limits.total_max
            || (listener_max > 0 && on_listener >= listener_max)
        {
            return refuse(&metrics.refused_total, Cause::TooManyConnections);
        }
        // Apply the limit per IP address now, except behind a proxy: there the client's address is
        // known only once the PROXY header has been read.
        let counted = limits.per_address_max > 0 && listener.config.proxy_timeout.is_none();
        if counted && !self.count_address(address, limits.per_address_max) {
            return refuse(&metrics.refused_address, Cause::TooManyFromAddress);
        }
        self.total.fetch_add(1, Ordering::Relaxed);
        self.pending.fetch_add(1, Ordering::Relaxed);
        listener.clients.connections.fetch_add(1, Ordering::Relaxed);
        metrics.connections.add(1);
        metrics.connections_pending.add(1);
        Some(Permit {
            gate: self.clone(),
            listener: listener.clone(),
            metrics: metrics.clone(),
            address: counted.then_some(address),
            per_address_max: limits.per_address_max,
            pending: true,
        })
    }

    fn count_address(&self, address: IpAddr, max: usize) -> bool {
        let mut by_address = self.by_address.lock();
        let count = by_address.entry(address).or_default();
        let fits = *count < max;
        *count += usize::from(fits);
        fits
    }
}

impl Permit {
    /// Returns the shared count of closing connections that wait for the client's FIN, and the
    /// metrics.
    pub(crate) fn lingering(&self) -> (Arc<Lingering>, Arc<Metrics>) {
        (self.gate.lingering.clone(), self.metrics.clone())
    }

    /// Counts the connection against the client address from the PROXY header.
    ///
    /// # Errors
    /// There are too many connections from this address.
    pub(crate) fn comes_from(&mut self, address: IpAddr) -> std::io::Result<()> {
        if self.per_address_max == 0 {
            return Ok(());
        }
        if !self.gate.count_address(address, self.per_address_max) {
            self.metrics.refused_address.inc();
            return Err(std::io::Error::other("too many connections from this address"));
        }
        self.address = Some(address);
        Ok(())
    }

    /// Marks the connection as authenticated, so that it stops counting as pending.
    pub(crate) fn authenticated(&mut self) {
        if std::mem::take(&mut self.pending) {
            self.gate.pending.fetch_sub(1, Ordering::Relaxed);
            self.metrics.connections_pending.add(-1);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.authenticated();
        self.gate.total.fetch_sub(1, Ordering::Relaxed);
        self.listener.clients.connections.fetch_sub(1, Ordering::Relaxed);
        self.metrics.connections.add(-1);
        if let Some(address) = self.address {
            let mut by_address = self.gate.by_address.lock();
            if let Some(count) = by_address.get_mut(&address) {
                *count -= 1;
                if *count == 0 {
                    by_address.remove(&address);
                }
            }
        }
    }
}

/// A socket that was accepted.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<ListenerState>,
    pub(crate) permit: Permit,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Transport;

    fn listener() -> Arc<ListenerState> {
        let bind = "127.0.0.1:0".parse().unwrap();
        let config = ListenerConfig::new("test", bind, Transport::Tcp);
        Arc::new(ListenerState::new(config, None, &Limits::default()))
    }

    #[test]
    fn next_version_keeps_the_connections_unless_the_mountpoint_changes() {
        let first = listener();
        let mut config = ListenerConfig { connections_max: 1, ..first.config.clone() };
        let second = first.successor(config.clone(), None);
        assert!(!first.retire(Some(&second)) && !first.is_outdated_for_relays());

        config.rates.bytes.rate = Some(crate::rate::Rate { count: 1, period: CAPACITY_POLL });
        let third = second.successor(config.clone(), None);
        assert_eq!(first.publish_rates(), None, "a prepared version has no effect");
        assert!(second.retire(Some(&third)) && first.publish_rates().is_some());
        assert!(first.is_outdated_for_relays() && !first.is_dismissed());

        let fourth = third.successor(ListenerConfig { mountpoint: "m/".into(), ..config }, None);
        assert!(third.retire(Some(&fourth)) && first.is_dismissed() && !fourth.is_dismissed());
    }

    #[test]
    fn authenticated_connections_do_not_count_against_the_pending_connection_limit() {
        let (gate, metrics) = (Arc::new(Gate::default()), Arc::new(Metrics::default()));
        let limits = ConnectionLimits { pending_max: 1, ..Default::default() };
        let address = IpAddr::from([127, 0, 0, 1]);
        let listener = listener();
        let mut first = gate.admit(&limits, &listener, &metrics, address).unwrap();
        assert!(gate.admit(&limits, &listener, &metrics, address).is_none());
        assert_eq!(metrics.refused_pending.get(), 1);
        first.authenticated();
        assert!(gate.admit(&limits, &listener, &metrics, address).is_some());
    }

    #[test]
    fn closed_connection_stops_counting_against_the_limit_per_ip_address() {
        let (gate, metrics) = (Arc::new(Gate::default()), Arc::new(Metrics::default()));
        let limits = ConnectionLimits { per_address_max: 1, ..Default::default() };
        let address = IpAddr::from([127, 0, 0, 1]);
        let listener = listener();
        let first = gate.admit(&limits, &listener, &metrics, address).unwrap();
        assert!(gate.admit(&limits, &listener, &metrics, address).is_none());
        drop(first);
        assert!(gate.admit(&limits, &listener, &metrics, address).is_some());
        assert_eq!(metrics.refused_address.get(), 1);
    }
}
