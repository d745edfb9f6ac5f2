//! Makes the remotes of cluster `a` misbehave (N20): cluster `b`, the HTTP receiver and Kafka.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::Signal;
use serde_json::json;

use super::{Act, BACK_LIMIT, PROCESSES};
use crate::chaos::grid::Hop;
use crate::chaos::plan::{Fault as Planned, Feature, LinkKind, RemoteFault};
use crate::harness::receiver::{Request, response};
use crate::harness::{Fault, within};

/// The delay of a slow remote.
const DELAY: Duration = Duration::from_millis(150);
/// A busy cluster stalls for this long at a time, which is less than an election timeout.
const STALL: Duration = Duration::from_millis(300);
/// The publisher whose messages the HTTP receiver refuses.
const REFUSED: &str = "sink-p0";

fn links(hop: Hop) -> bool {
    matches!(hop, Hop::Link { .. })
}

impl Act<'_> {
    pub(super) fn remote(&self, what: RemoteFault) {
        let seed = self.arena.plan.seed as usize;
        let answer = move |request: &Request, count: usize| match what {
            RemoteFault::Slow => {
                thread::sleep(DELAY);
                response("200 OK")
            }
            RemoteFault::Busy => [Some("200 OK"), None, Some("500 Failed"), Some("429 Later")]
                [count % 4]
                .and_then(response),
            RemoteFault::RefusesOne => {
                let is_refused = String::from_utf8_lossy(&request.body).contains(REFUSED);
                response(if is_refused {
                    ["500 Failed", "404 Not Found"][seed % 2]
                } else {
                    "200 OK"
                })
            }
            RemoteFault::RefusesAll => response(["400 Bad Request", "403 Forbidden"][seed % 2]),
        };
        self.with_http(answer, || match what {
            RemoteFault::Slow => {
                self.arena.grid.apply(
                    self.number,
                    Fault { delay: DELAY, ..Fault::default() },
                    links,
                );
                thread::sleep(self.time);
                Ok(())
            }
            RemoteFault::Busy => self.busy(),
            RemoteFault::RefusesOne => self.with_rule("{deny, all, publish, [\"y/refused/#\"]}."),
            RemoteFault::RefusesAll => {
                // Kafka's error code TOPIC_AUTHORIZATION_FAILED.
                self.arena.grid.sinks.tell_kafka("produce-errors 29 29 29 29 29 29")?;
                self.with_rule(
                    r##"{deny, {clientid, {re, "^clink-"}}, publish, ["#", "$LINK/#"]}."##,
                )
            }
        });
    }

    pub(super) fn outage(&self, during: Option<&Planned>) {
        let (grid, seed) = (&self.arena.grid, self.arena.plan.seed as usize);
        let status = [None, Some("502 Bad Gateway"), Some("401 Unauthorized")][seed / 2 % 3];
        self.with_http(
            move |_, _| status.and_then(response),
            || {
                grid.apply(self.number, Fault::reset(), links);
                grid.sinks.tell_kafka("down")?;
                thread::sleep(self.time / 2);
                self.check_bystander();
                self.inner(0, during);
                thread::sleep(self.time / 2);
                grid.sinks.tell_kafka("up")
            },
        );
    }

    /// Lets the HTTP receiver `answer` while `others` disturbs the other remotes. `answer` also
    /// gets the number of earlier requests.
    fn with_http(
        &self,
        answer: impl Fn(&Request, usize) -> Option<String> + Send + 'static,
        others: impl FnOnce() -> anyhow::Result<()>,
    ) {
        let (grid, requests) = (&self.arena.grid, Arc::new(AtomicU64::new(0)));
        let (before, counted) = (grid.effect(links), requests.clone());
        self.begin(&[]);
        if let Some(http) = &grid.sinks.http {
            http.answer(move |it| answer(it, counted.fetch_add(1, Ordering::Relaxed) as usize));
        }
        self.arena.set_surge(true);
        let result = others().and_then(|()| {
            let was_asked = requests.load(Ordering::Relaxed) > 0 || grid.effect(links) != before;
            ensure!(was_asked || self.arena.plan.has(Feature::Kafka), "nothing was sent");
            Ok(())
        });
        self.arena.set_surge(false);
        grid.lift(self.number);
        grid.sinks.http.iter().for_each(|http| http.answer(|_| response("204 No Content")));
        self.finish(result);
    }

    fn busy(&self) -> anyhow::Result<()> {
        let grid = &self.arena.grid;
        // Kafka's error codes NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT and NOT_ENOUGH_REPLICAS.
        grid.sinks.tell_kafka("produce-errors 6 7 19")?;
        for partition in 0..6 {
            let leader = (self.number + partition) % 3 + 1;
            grid.sinks.tell_kafka(&format!("leader out {partition} {leader}"))?;
        }
        let _turn = PROCESSES.lock();
        let begun = Instant::now();
        while begun.elapsed() < self.time {
            for signal in [Signal::SIGSTOP, Signal::SIGCONT] {
                grid.in_cluster("b").into_iter().try_for_each(|it| grid.node(it).signal(signal))?;
                thread::sleep(STALL);
            }
        }
        Ok(())
    }

    /// Puts `rule` ahead of the access rules of cluster `b` for the fault's duration. The rights of
    /// a site come from its invitation instead.
    fn with_rule(&self, rule: &str) -> anyhow::Result<()> {
        let (grid, path) = (&self.arena.grid, "/authorization/rules");
        let has_rules = matches!(self.arena.plan.link, LinkKind::Cluster | LinkKind::Mqtt);
        let remote = grid
            .in_cluster("b")
            .first()
            .filter(|_| has_rules)
            .map(|it| grid.direct(*it, BACK_LIMIT));
        let call = |method| {
            let Some(rest) = &remote else { return Ok(()) };
            let body = json!({"text": format!("{rule}\n{}", crate::harness::links::ACL)});
            within(BACK_LIMIT, || {
                let answer = rest.call(method, path, &body)?;
                ensure!(answer.status < 300, "{}: {}", answer.status, answer.text);
                Ok(())
            })
        };
        call("PUT")?;
        thread::sleep(self.time);
        call("DELETE")
    }
}
