//! What an operator does to a running cluster: restarts (N19), and changes of rules,
//! configuration and sites (N23).

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;

use super::{Act, BACK_LIMIT, PROCESSES};
use crate::chaos::observer::link_report;
use crate::chaos::plan::Target;
use crate::chaos::usage;
use crate::chaos::workload::{Writer, ping};
use crate::harness::{free_port, within};

const CLIENT_RULES: &str = "/authorization/sources/built_in_database/rules/clients";
const NOT_AUTHORIZED: u8 = 0x87;
/// The time for a change to apply. Overlapping faults may take the quorum away for most of it.
const CHANGE_LIMIT: Duration = Duration::from_secs(90);
const REST_LIMIT: Duration = Duration::from_secs(8);

impl Act<'_> {
    pub(super) fn restart(&self, target: Target) {
        let _turn = PROCESSES.lock();
        let place = self.place(target);
        usage::record_counters(self.arena, place);
        self.begin(&[place]);
        let stopped = self.arena.grid.node(place).stop();
        self.arena.grid.node(place).kill();
        thread::sleep(self.time);
        let back = self.start(place).map_err(anyhow::Error::msg);
        self.finish(stopped.and(back));
        self.settle();
    }

    /// Denies a topic to a connected client through one node after the other, and allows it again.
    pub(super) fn rules(&self) {
        let (grid, name) = (&self.arena.grid, format!("rules-p{}", self.number));
        let (topic, path) = ("rules/of/one", format!("{CLIENT_RULES}/{name}"));
        let rule = json!({"topic": topic, "permission": "deny", "action": "publish"});
        let body = json!({"clientid": name, "rules": [rule]});
        let mut writer = Writer::new(self.arena, name, self.place(Target::Follower(0)));
        let mut places = grid.in_cluster("a").into_iter().cycle();
        self.begin(&[]);
        let _ = writer.connect();
        let applied =
            [("PUT", true), ("DELETE", false)].into_iter().try_for_each(|(method, denies)| {
                within(CHANGE_LIMIT, || {
                    let rest = grid.direct(places.next().context("a node")?, REST_LIMIT);
                    let answer = rest.call(method, &path, &body)?;
                    ensure!(
                        answer.status < 300 || !denies && answer.status == 404,
                        "{}",
                        answer.text
                    );
                    Ok(())
                })?;
                within(CHANGE_LIMIT, || {
                    let (_, code) = writer.try_write(topic, 0, json!({}))?;
                    let is_right = if denies { code == NOT_AUTHORIZED } else { code < 0x80 };
                    ensure!(is_right, "after {method}, a publish gets {code:#x}");
                    Ok(())
                })?;
                thread::sleep(self.time / 2);
                Ok(())
            });
        self.arena.recorder.recovered("a change of rules", &applied);
        self.finish(applied);
    }

    /// Adds a filter to both directions of the site's topics, and withdraws it again. The site must
    /// follow each edit.
    pub(super) fn edit_site(&self) {
        let (grid, (site, hub)) = (&self.arena.grid, self.arena.plan.link.halves()[0]);
        let mut places = grid.in_cluster(hub).into_iter().cycle();
        let mut rest = || anyhow::Ok(grid.direct(places.next().context("a node")?, REST_LIMIT));
        self.begin(&[]);
        let applied = [Some("z/#"), None].into_iter().try_for_each(|added| {
            let (mut send, mut topics) = self.arena.plan.filters_of(site);
            send.extend(added);
            topics.extend(added);
            let terms = json!({"to_site": topics, "from_site": send});
            within(CHANGE_LIMIT, || rest()?.put(&format!("/sites/{site}"), &terms)?.expect(200))?;
            within(CHANGE_LIMIT, || {
                let link = link_report(self.arena, (site, hub), "")?;
                ensure!(link["send"] == json!(send), "the site sends {}", link["send"]);
                let shown = rest()?.get("/sites")?.expect(200)?["data"][0].take();
                ensure!(shown["edit_pending"] == false, "the hub shows {shown}");
                Ok(())
            })?;
            thread::sleep(self.time / 2);
            Ok(())
        });
        self.arena.recorder.recovered("an edit of the site", &applied);
        self.finish(applied);
    }

    /// Adds a listener and changes a limit by a reload, and undoes both by another.
    pub(super) fn reload(&self, target: Target) {
        let _turn = PROCESSES.lock();
        let (grid, place) = (&self.arena.grid, self.place(target));
        let original = grid.node(place).options.config.clone().unwrap_or_default();
        let load = |config: &str| {
            let mut node = grid.node(place);
            node.write_config(config)?;
            ensure!(node.reload()?, "the node has refused the file");
            Ok(())
        };
        self.begin(&[]);
        let applied = free_port().and_then(|address| {
            load(&format!(
                "{original}listeners.tcp.added.bind = \"{address}\"\nmqtt.max_packet_size = 2MB\n"
            ))?;
            within(CHANGE_LIMIT, || {
                ping(address.port(), "reload")
                    .then_some(())
                    .context("the new listener admits no client")
            })?;
            thread::sleep(self.time);
            load(&original)?;
            within(BACK_LIMIT, || {
                std::net::TcpStream::connect(address)
                    .err()
                    .map(drop)
                    .context("the removed listener is open")
            })
        });
        self.arena.recorder.recovered("a reload", &applied);
        self.finish(applied);
    }
}
