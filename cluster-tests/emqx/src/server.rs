//! What an EMQX cluster answers to the links that connect to it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use spanmq_link_protocol::message::{
    ActorInit, ActorInitAck, ControlOp, InitResult, MessageRecord, RouteAction, RouteBatch,
};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_test_checks::matches;
use spanmq_test_client::{Property, Version, frame, publish};

use crate::Profile;
use crate::wire::{self, Request};

const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
const QUOTA_EXCEEDED: u8 = 0x97;
/// The property IDs of Response-Topic and Correlation-Data.
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;

/// Everything that the simulated remote has received so far.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The messages that have arrived while its half of the link was disabled.
    pub dropped: Vec<MessageRecord>,
    /// The client ID and clean start flag of each CONNECT.
    pub clients: Vec<(String, bool)>,
    /// The (actor, incarnation, target cluster) of each handshake, in order.
    pub handshakes: Vec<(String, u64, String)>,
    /// How often a check of the half has deleted an actor's routes, by presenting a new incarnation.
    pub wipes_by_checks: u32,
    /// The current routes of all actors, as (filter, route ID).
    pub routes: BTreeSet<(String, String)>,
    pub heartbeats: u32,
    /// Forwarded messages, each with the QoS at which it crossed the link.
    pub messages: Vec<(MessageRecord, u8)>,
    /// Descriptions of the link protocol violations that the simulated remote has detected.
    pub errors: Vec<String>,
}

/// The latest incarnation of a remote actor, as EMQX stores it (W-13), and its routes.
#[derive(Debug, Default)]
struct Actor {
    incarnation: u64,
    routes: BTreeSet<(String, String)>,
}

/// The state of the simulated cluster, which all its connections share.
#[derive(Debug)]
pub struct Server {
    profile: Profile,
    name: String,
    pub seen: Seen,
    /// The reason for refusing handshakes while this end of the link is deleted or disabled. Messages on
    /// open connections are acknowledged meanwhile, but discarded.
    pub refusal: Option<String>,
    /// The topic whose messages are refused for now, as if a queue were full.
    pub busy_topic: Option<String>,
    /// The topic that has no subscriber, although a route may ask for it.
    pub unmatched_topic: Option<String>,
    /// The retained payloads. A forwarded message never changes them.
    pub retained: BTreeMap<String, Vec<u8>>,
    actors: BTreeMap<String, Actor>,
    last_id: u16,
}

impl Server {
    #[must_use]
    pub fn new(name: &str, profile: Profile) -> Self {
        let (seen, refusal, busy_topic, unmatched_topic, retained, actors) = Default::default();
        let name = name.to_owned();
        Self {
            profile,
            name,
            seen,
            refusal,
            busy_topic,
            unmatched_topic,
            retained,
            actors,
            last_id: 0,
        }
    }

    /// Forgets actors and routes, as in a restart.
    pub fn forget(&mut self) {
        self.actors.clear();
        self.seen.routes.clear();
    }

    /// Answers one packet into `out`. Returns whether the connection stays open.
    pub fn answer(&mut self, first: u8, body: &[u8], out: &mut Vec<u8>) -> bool {
        let Err(error) = wire::request(first, body).and_then(|it| self.serve(it, out)) else {
            return true;
        };
        self.seen.errors.push(format!("{error:#}"));
        if self.profile.disconnects_on_errors() {
            frame(out, 0xe0, &[0x83, 0]);
        }
        !self.profile.disconnects_on_errors()
    }

    fn serve(&mut self, request: Request, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let mut reply =
            |first, id: u16, rest: &[u8]| frame(out, first, &[&id.to_be_bytes(), rest].concat());
        match request {
            Request::Connect { client_id, clean_start } => {
                self.seen.clients.push((client_id, clean_start));
                // Send a CONNACK with Receive Maximum 32, as EMQX does.
                frame(out, 0x20, &[0, 0, 3, 0x21, 0, 32]);
            }
            Request::Subscribe { id, filters } => {
                reply(0x90, id, &[vec![0], vec![1; filters.len()]].concat());
                for filter in filters {
                    let values = self.retained.iter().filter(|(topic, _)| matches(&filter, topic));
                    for (topic, payload) in values {
                        out.extend(publish(
                            Version::V5,
                            0x31,
                            topic.as_bytes(),
                            None,
                            &[],
                            payload,
                        ));
                    }
                }
            }
            Request::Unsubscribe { id, filters } => reply(0xb0, id, &vec![0; 1 + filters.len()]),
            Request::Publish { qos, id, topic, properties, payload } => {
                let code = match topic
                    .strip_prefix("$LINK/cluster/")
                    .and_then(|it| it.split_once('/'))
                {
                    Some(("msg", _)) => self.message(payload, qos)?,
                    // Send a handshake's reply before the PUBACK, as EMQX does.
                    Some(("route", _)) => self.control(payload, &properties, out).map(|()| 0)?,
                    _ => bail!("published to {topic}"),
                };
                if qos > 0 {
                    let [high, low] = id.to_be_bytes();
                    frame(out, if qos == 1 { 0x40 } else { 0x50 }, &[high, low, code]);
                }
            }
            Request::PubRel { id } => reply(0x70, id, &[]),
            Request::Ping => frame(out, 0xd0, &[]),
            Request::Acknowledged | Request::Disconnect => {}
        }
        Ok(())
    }

    /// Takes a forwarded message, and returns the reason code for it.
    fn message(&mut self, payload: Vec<u8>, qos: u8) -> anyhow::Result<u8> {
        if self.refusal.is_some() {
            let decoded = MessageRecord::decode(payload.into(), DecodeLimits::default());
            self.seen.dropped.extend(decoded.map(|it| it.message));
            return Ok(NO_MATCHING_SUBSCRIBERS);
        }
        // EMQX accepts only Erlang terms, which start with byte 131.
        ensure!(payload.first() == Some(&131), "not a term: {payload:?}");
        let record = MessageRecord::decode(payload.into(), DecodeLimits::default())?.message;
        if self.busy_topic.as_deref() == Some(&*record.topic) {
            return Ok(QUOTA_EXCEEDED);
        }
        let is_unmatched = self.unmatched_topic.as_deref() == Some(&*record.topic);
        self.seen.messages.push((record, qos));
        Ok(if is_unmatched { NO_MATCHING_SUBSCRIBERS } else { 0 })
    }

    fn control(
        &mut self,
        payload: Vec<u8>,
        properties: &[Property],
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        match ControlOp::decode(payload.into(), DecodeLimits::default())?.message {
            ControlOp::ActorInit(init) => {
                let find = |id| properties.iter().find(|it| it.id() == id);
                let Some(Property::Text(_, topic)) = find(RESPONSE_TOPIC) else {
                    bail!("no Response-Topic")
                };
                let with = [find(CORRELATION_DATA).context("no Correlation-Data")?.clone()];
                let stored = self.actors.get(&init.actor).filter(|_| self.refusal.is_none());
                let is_newer = stored.is_some_and(|it| it.incarnation < init.incarnation);
                self.seen.wipes_by_checks += u32::from(is_newer && topic.contains(":check:"));
                let payload = ActorInitAck::new(&init.actor, self.handshake(&init)?).encode();
                self.seen.handshakes.push((init.actor, init.incarnation, init.target_cluster));
                self.last_id = self.last_id % u16::MAX + 1;
                let id = Some(self.last_id);
                out.extend(publish(Version::V5, 0x32, topic.as_bytes(), id, &with, &payload));
            }
            ControlOp::Route(batch) => self.change_routes(batch),
            ControlOp::Heartbeat(_) => self.seen.heartbeats += 1,
            ControlOp::ActorInitAck(_) => bail!("a handshake reply instead of a request"),
        }
        self.seen.routes = self.actors.values().flat_map(|it| it.routes.clone()).collect();
        Ok(())
    }

    fn handshake(&mut self, init: &ActorInit) -> anyhow::Result<InitResult> {
        let stored = self.actors.get(&init.actor).map(|it| it.incarnation);
        ensure!(stored.is_none_or(|it| it <= init.incarnation), "stale incarnation");
        if let Some(reason) = self.refusal.clone() {
            return Ok(InitResult::Refused { reason });
        }
        if init.target_cluster != self.name {
            return Ok(InitResult::Refused { reason: "bad_remote_cluster_link_name".to_owned() });
        }
        let is_new = stored != Some(init.incarnation);
        if is_new {
            let actor = Actor { incarnation: init.incarnation, ..Actor::default() };
            self.actors.insert(init.actor.clone(), actor);
        }
        Ok(InitResult::Accepted { need_bootstrap: is_new && self.profile.asks_for_bootstrap() })
    }

    fn change_routes(&mut self, RouteBatch { actor, incarnation, ops }: RouteBatch) {
        let actor = self.actors.get_mut(&actor).filter(|it| it.incarnation == incarnation);
        let Some(Actor { routes, .. }) = actor else { return };
        for op in ops {
            let key = (op.key.filter.to_string(), op.key.id.to_string());
            match op.action {
                RouteAction::Add => drop(routes.insert(key)),
                RouteAction::Delete => drop(routes.remove(&key)),
            }
        }
    }
}
