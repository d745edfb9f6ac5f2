//! `retained = follow`, the default: a new subscriber gets the newest retained value of either side.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_tests::client::Packet;
use cluster_tests::harness::Fault;
use cluster_tests::harness::links::{change_link, metrics_become, routes_learnt};

use crate::retained::{retain, wait_for_retained, wait_for_retained_count};
use crate::*;

/// The subscription option that asks for no retained messages, at QoS 1.
const NO_REPLAY: u8 = 0x21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    ClusterLink,
    MqttLink,
    Site,
}

const KINDS: [Kind; 3] = [Kind::ClusterLink, Kind::MqttLink, Kind::Site];

/// `here` receives `down/#` from `hub` over a link with default settings.
struct Pair {
    hub: Cluster,
    here: Cluster,
    lines: [FaultProxy; 2],
}

impl Pair {
    fn new(kind: Kind) -> Result<Self> {
        Self::of(kind, single(HUB)?, single("site")?)
    }

    fn of(kind: Kind, hub: Cluster, here: Cluster) -> Result<Self> {
        let lines = [proxy(port(&hub))?, proxy(port(&here))?];
        let [to_hub, back] = lines.each_ref().map(FaultProxy::address);
        match kind {
            Kind::ClusterLink => {
                transit::half(&hub, &here, json!({ "topics": ["up/#"], "server": back }))?;
                transit::half(&here, &hub, json!({ "topics": ["down/#"], "server": to_hub }))?;
                running(&hub, &here.name)?;
            }
            Kind::MqttLink => link(&here, to_hub.port(), json!({}))?,
            Kind::Site => {
                let terms = json!({ "name": "site", "server": to_hub, "trust": "plaintext", "to_site": ["down/#"], "from_site": ["up/#"] });
                let invitation = hub.nodes[0].rest().post("/sites", &terms)?.expect(201)?;
                here.nodes[0]
                    .rest()
                    .post("/cluster/invitation", &json!({ "token": invitation["token"] }))?;
            }
        }
        running(&here, HUB)?;
        Ok(Self { hub, here, lines })
    }

    fn cut(&self) -> Result<()> {
        self.lines.iter().for_each(|line| line.set(Fault::reset()));
        is_down(&self.here, HUB).map(drop)
    }

    fn heal(&self) -> Result<()> {
        self.lines.iter().for_each(FaultProxy::heal);
        running(&self.here, HUB)
    }

    fn bytes(&self) -> u64 {
        self.lines.iter().map(|it| it.effects.bytes.load(Ordering::Relaxed)).sum()
    }

    /// Checks that `client` has had all that it will get before a message that the hub publishes now.
    fn expect_nothing_more(&self, client: &mut Client, topic: &str) -> Result<()> {
        publish(port(&self.hub), topic, "marker")?;
        expect_messages(client, &[&format!("{topic}=marker")])
    }
}

/// Checks that the next message is the retained one `topic=payload`.
fn expect_replay(client: &mut Client, expected: &str) -> Result<()> {
    let message = next(client)?;
    let heard = format!("{}={}", message.topic, String::from_utf8_lossy(&message.payload));
    ensure!(heard == expected && message.retain, "expected {expected}, received {message:?}");
    Ok(())
}

#[test]
fn new_subscriber_gets_the_remotes_value_and_nothing_else_crosses() -> Result<()> {
    for kind in KINDS {
        let pair = Pair::new(kind)?;
        retain(port(&pair.hub), &["down/boiler=60", "down/pump=on", "other=secret"])?;
        let mut boiler = listener(port(&pair.here), "down/boiler")?;
        expect_replay(&mut boiler, "down/boiler=60")?;
        wait_for_retained_count(&pair.here, 1)?;

        let mut live_only = client(port(&pair.here))?;
        live_only.subscribe_with(&[("down/#", NO_REPLAY)], &[])?;
        wait_for_retained_count(&pair.here, 1)?;
        wait_for_retained(port(&pair.here), &["down/boiler=60", "down/pump=on"])?;
        pair.expect_nothing_more(&mut live_only, "down/boiler")?;
        expect_messages(&mut boiler, &["down/boiler=marker"])?;
    }
    Ok(())
}

#[test]
fn later_write_or_deletion_of_either_side_wins() -> Result<()> {
    for kind in KINDS {
        let pair = Pair::new(kind)?;
        retain(port(&pair.hub), &["down/1=early", "down/4=early"])?;
        retain(
            port(&pair.here),
            &["down/1=late", "down/2=early", "down/3=early", "down/4=", "down/5=own"],
        )?;
        retain(port(&pair.hub), &["down/2=late", "down/3="])?;
        wait_for_retained(port(&pair.here), &["down/1=late", "down/2=late", "down/5=own"])?;
    }
    Ok(())
}

#[test]
fn copy_is_not_served_once_the_remote_has_deleted_it() -> Result<()> {
    for kind in KINDS {
        let pair = Pair::new(kind)?;
        retain(port(&pair.hub), &["down/1=x", "down/2=x", "down/3=x"])?;
        wait_for_retained(port(&pair.here), &["down/1=x", "down/2=x", "down/3=x"])?;
        retain(port(&pair.hub), &["down/1="])?;
        pair.hub.nodes[0].rest().delete("/mqtt/retainer/message/down%2F2")?.expect(204)?;
        wait_for_retained(port(&pair.here), &["down/3=x"])?;
    }
    Ok(())
}

#[test]
fn subscriber_during_an_outage_gets_the_last_known_value_and_then_the_newest_once() -> Result<()> {
    for kind in KINDS {
        let pair = Pair::new(kind)?;
        let mut standing = listener(port(&pair.here), "down/live")?;
        retain(port(&pair.hub), &["down/live=1", "down/stale=1", "down/gone=1"])?;
        expect_messages(&mut standing, &["down/live=1"])?;
        let fetched = ["down/stale", "down/gone"].map(|it| listener(port(&pair.here), it));
        wait_for_retained_count(&pair.here, 3)?;
        drop(fetched);
        match kind {
            Kind::ClusterLink => routes_learnt(&pair.hub.nodes[0], "site", 1)?,
            _ => subscribed(&pair.here, 1).map(drop)?,
        }
        pair.cut()?;
        retain(port(&pair.hub), &["down/live=2", "down/stale=2", "down/gone=", "down/new=2"])?;
        let mut late = listener(port(&pair.here), "down/#")?;
        let mut heard = |count| -> Result<Vec<String>> {
            let all = (0..count).map(|_| {
                next(&mut late)
                    .map(|it| format!("{}={}", it.topic, String::from_utf8_lossy(&it.payload)))
            });
            let mut all = all.collect::<Result<Vec<_>>>()?;
            all.sort();
            Ok(all)
        };
        assert_eq!(heard(3)?, ["down/gone=1", "down/live=1", "down/stale=1"], "{kind:?}");
        pair.heal()?;
        assert_eq!(
            heard(4)?,
            ["down/gone=", "down/live=2", "down/new=2", "down/stale=2"],
            "{kind:?}"
        );
        expect_messages(&mut standing, &["down/live=2"])?;
        pair.expect_nothing_more(&mut late, "down/live")?;
        expect_messages(&mut standing, &["down/live=marker"])?;
    }
    Ok(())
}

#[test]
fn replay_waits_only_briefly_for_a_silent_remote() -> Result<()> {
    let pair = Pair::new(Kind::ClusterLink)?;
    retain(port(&pair.here), &["down/door=open"])?;
    retain(port(&pair.hub), &["down/door=closed"])?;
    pair.lines.iter().for_each(|line| line.set(Fault::partition()));
    let mut panel = listener(port(&pair.here), "down/door")?;
    expect_replay(&mut panel, "down/door=open")?;
    assert_eq!(pair.here.nodes[0].metric("spanmq_subscribes_unfetched_total")?, 1.0);
    pair.heal()?;
    expect_replay(&mut panel, "down/door=closed")?;
    pair.expect_nothing_more(&mut panel, "down/door")
}

#[test]
fn subscribers_of_every_node_get_many_values_once_and_the_next_cost_little() -> Result<()> {
    const VALUES: usize = 3_000;
    for kind in [Kind::ClusterLink, Kind::MqttLink] {
        let pair = Pair::of(kind, single(HUB)?, Setup::default().start("site", 3)?)?;
        let mut writer = client(port(&pair.hub))?;
        for n in 0..VALUES {
            let payload = Vec::from_iter((0..200).map(|_| rand::random::<u8>()));
            writer.publish_retained(&format!("down/{n}"), &payload, u8::from(n % 100 == 99))?;
        }
        let mut costs = Vec::new();
        for node in &pair.here.nodes {
            let (before, mut reader) = (pair.bytes(), client(node.mqtt_port())?);
            reader.subscribe("down/#", 0)?;
            let topics = (0..VALUES).map(|_| Ok(reader.received()?.topic));
            assert_eq!(topics.collect::<Result<std::collections::BTreeSet<_>>>()?.len(), VALUES);
            pair.expect_nothing_more(&mut reader, "down/last")?;
            costs.push(pair.bytes() - before);
        }
        assert!(costs[1..].iter().all(|it| *it < costs[0] / 10), "{kind:?}: {costs:?}");
    }
    Ok(())
}

#[test]
fn cluster_link_gives_what_it_may_send_whatever_the_access_rules_say() -> Result<()> {
    let rules = r#"{allow, all, all, ["$LINK/#"]}. {deny, all, subscribe, ["p/#", "down/#"]}. {allow, all}."#;
    let hub = Setup::default().file("acl.conf", rules).start(HUB, 1)?;
    let pair = Pair::of(Kind::ClusterLink, hub, single("site")?)?;
    let limits = json!({ "local_prefix": "p/", "send": ["down/open/#"], "inbound": { "clientid_prefix": "clink-site-" } });
    change_link(&pair.hub, "site", &limits)?;
    retain(port(&pair.hub), &["p/down/open/1=x", "p/down/secret=x", "down/open/2=x"])?;
    wait_for_retained(port(&pair.here), &["down/open/1=x"])?;

    change_link(&pair.hub, "site", &json!({ "retained": "off" }))?;
    retain(port(&pair.hub), &["p/down/open/3=x"])?;
    wait_for_retained(port(&pair.here), &["down/open/1=x"])?;
    warns(&pair.here, "retained_fetch_failed").map(drop)
}

#[test]
fn client_with_the_id_of_a_cluster_link_gets_no_value() -> Result<()> {
    use spanmq_link_protocol::retained::fetch::{Answer, QUERY_PROPERTY, Query, Reading};
    let rules =
        r#"{allow, all, all, ["$LINK/#"]}. {deny, all, subscribe, ["down/secret"]}. {allow, all}."#;
    let hub = Setup::default().file("acl.conf", rules).start(HUB, 1)?;
    let pair = Pair::of(Kind::ClusterLink, hub, single("site")?)?;
    retain(port(&pair.hub), &["down/open=x", "down/secret=x"])?;
    for (client_id, expected) in [("clink-site-:routesync:00000000", 0), ("ordinary", 1)] {
        let mut reading = Reading::new(Vec::new(), 100, None, None);
        let asks = vec![reading.ask().clone()];
        let query =
            Query { id: 1, page_bytes: 1_000, value_bytes_max: 1_000, via: Vec::new(), asks };
        let mut asker = Client::simple(port(&pair.hub), client_id)?;
        let property = cluster_tests::client::Property::User(QUERY_PROPERTY.into(), query.text());
        asker.send_subscribe(1, &[("down/#", 1)], &[property])?;
        let answer = Answer::split(&asker.payload()?.into()).and_then(|it| Answer::parse(&it.1));
        let parts = answer.expect("an answer").parts.into_iter().flatten();
        assert_eq!(parts.flat_map(|it| reading.answered(it)).count(), expected, "{client_id}");
    }
    Ok(())
}

#[test]
fn hub_fetches_from_another_cluster_for_its_site() -> Result<()> {
    let (pair, far) = (Pair::new(Kind::Site)?, single("far")?);
    transit::half(&far, &pair.hub, json!({}))?;
    transit::half(&pair.hub, &far, json!({ "topics": ["down/#"] }))?;
    running(&pair.hub, "far")?;
    retain(port(&far), &["down/1=far"])?;
    wait_for_retained(port(&pair.here), &["down/1=far"])?;
    far.nodes[0].rest().delete("/mqtt/retainer/message/down%2F1")?.expect(204)?;
    wait_for_retained(port(&pair.here), &[])
}

#[test]
fn link_that_is_off_or_leads_to_the_release_keeps_no_copy() -> Result<()> {
    let hubs =
        [Some((single(HUB)?, "off")), release(&Setup::default(), HUB)?.map(|it| (it, "follow"))];
    for (hub, retained) in hubs.into_iter().flatten() {
        retain(port(&hub), &["down/old=1"])?;
        let site = site(port(&hub), json!({ "retained": retained }))?;
        let mut here = listener(port(&site), "down/#")?;
        subscribed(&site, 1)?;
        retain(port(&hub), &["down/new=1"])?;
        expect_messages(&mut here, &["down/new=1"])?;
        retain(port(&site), &["own=1"])?;
        wait_for_retained(port(&site), &["own=1"])?;
    }
    Ok(())
}

#[test]
fn sync_adds_only_retained_messages_to_what_subscribers_ask_for() -> Result<()> {
    let pair = Pair::new(Kind::ClusterLink)?;
    change_link(&pair.here, HUB, &json!({ "retained": "sync" }))?;
    running(&pair.here, HUB)?;
    let mut watcher = listener(port(&pair.here), "down/alarm")?;
    routes_learnt(&pair.hub.nodes[0], "site", 2)?;
    publish(port(&pair.hub), "down/reading", "unwanted")?;
    retain(port(&pair.hub), &["down/status=online"])?;
    pair.expect_nothing_more(&mut watcher, "down/alarm")?;
    wait_for_retained_count(&pair.here, 1)?;
    metrics_become(&pair.hub.nodes[0], "site", |it| {
        it["forwarding"]["matched"] == 2 && it["forwarding"]["success"] == 2
    })
    .map(drop)
}

#[test]
fn retained_readings_from_a_link_share_their_log_entries() -> Result<()> {
    for (kind, size) in [(Kind::ClusterLink, 3), (Kind::MqttLink, 1)] {
        let pair = Pair::of(kind, single(HUB)?, Setup::default().start("site", size)?)?;
        change_link(&pair.here, HUB, &json!({ "retained": "sync" }))?;
        link_becomes(&pair.here, HUB, |it| it["retained_sync"]["state"] == "complete")?;
        let (mut sensor, mut watcher) =
            (client(port(&pair.hub))?, listener(port(&pair.here), "down/t")?);
        let applied = || pair.here.nodes[0].metric("spanmq_raft_applied_index");
        let (began, before) = (Instant::now(), applied()?);
        for value in 0..100 {
            sensor.publish_retained("down/t", value.to_string().as_bytes(), 0)?;
            ensure!(matches!(watcher.message()?, Packet::Publish { .. }));
            std::thread::sleep(Duration::from_millis(10));
        }
        let entries = applied()? - before;
        ensure!(
            entries <= 4.0 * began.elapsed().as_secs_f64() + 30.0,
            "{kind:?}: {entries} entries"
        );
        wait_for_retained(port(&pair.here), &["down/t=99"])?;
    }
    Ok(())
}

#[test]
fn fetch_does_not_overtake_a_backlog_of_retained_messages() -> Result<()> {
    const COMMANDS: usize = 1_000;
    let pair = Pair::new(Kind::MqttLink)?;
    let _standing = listener(port(&pair.here), "down/#")?;
    subscribed(&pair.here, 1)?;
    pair.cut()?;
    let (mut late, mut writer) = (listener(port(&pair.here), "down/#")?, client(port(&pair.hub))?);
    for n in 0..COMMANDS {
        writer.publish_retained(&format!("down/{n}"), b"go", 1)?;
    }
    // The commands are then too old to count as concurrent with the query.
    std::thread::sleep(Duration::from_secs(2));
    pair.heal()?;
    for n in 0..COMMANDS {
        expect_messages(&mut late, &[&format!("down/{n}=go")])?;
    }
    pair.expect_nothing_more(&mut late, "down/last")
}

#[test]
fn rebuilt_hub_does_not_replace_later_copies_with_its_backup() -> Result<()> {
    let hub = || {
        Setup::default().config("dashboard.default_password = \"a long password\"").start(HUB, 1)
    };
    let admin = |hub: &Cluster| hub.nodes[0].rest().login("admin", "a long password");
    let mut pair = Pair::of(Kind::MqttLink, hub()?, single("site")?)?;
    retain(port(&pair.hub), &["down/setting=old", "down/command=reboot"])?;
    let backup = admin(&pair.hub)?.post("/backup/retained", &json!({}))?.expect(200)?;
    wait_for_retained(port(&pair.here), &["down/command=reboot", "down/setting=old"])?;
    let mut device = client(port(&pair.here))?;
    device.subscribe_with(&[("down/#", NO_REPLAY)], &[])?;
    retain(port(&pair.hub), &["down/setting=new", "down/command="])?;
    expect_messages(&mut device, &["down/setting=new", "down/command="])?;
    wait_for_retained_count(&pair.here, 1)?;
    pair.cut()?;
    pair.hub = hub()?;
    let restored = json!({ "version": 1, "retained": backup["retained"] });
    admin(&pair.hub)?.post("/backup/import", &restored)?.expect(204)?;
    retain(port(&pair.hub), &["down/written=since"])?;
    pair.lines[0].set_target(([127, 0, 0, 1], port(&pair.hub)).into());
    pair.heal()?;
    wait_for_retained(port(&pair.here), &["down/setting=new", "down/written=since"])
}

#[test]
fn oldest_copies_make_room_for_own_values() -> Result<()> {
    let small = Setup::default().config("retainer.backend.max_retained_messages = 5");
    let pair = Pair::of(Kind::MqttLink, single(HUB)?, small.start("site", 1)?)?;
    retain(port(&pair.here), &["own/1=x"])?;
    for job in 0..4 {
        let value = format!("down/{job}=x");
        retain(port(&pair.hub), &[&value])?;
        expect_replay(&mut listener(port(&pair.here), &format!("down/{job}"))?, &value)?;
    }
    wait_for_retained_count(&pair.here, 4)?;
    retain(port(&pair.here), &["own/2=x"])?;
    pair.cut()?;
    wait_for_retained(port(&pair.here), &["down/2=x", "down/3=x", "own/1=x", "own/2=x"])
}

#[test]
fn value_two_links_away_follows_however_long_the_far_link_takes() -> Result<()> {
    let (pair, far) = (Pair::new(Kind::Site)?, single("far")?);
    let line = proxy(port(&far))?;
    transit::half(&far, &pair.hub, json!({}))?;
    transit::half(&pair.hub, &far, json!({ "topics": ["down/#"], "server": line.address() }))?;
    running(&pair.hub, "far")?;
    retain(port(&far), &["down/1=far"])?;
    line.set(Fault::partition());
    let mut device = listener(port(&pair.here), "down/1")?;
    std::thread::sleep(Duration::from_millis(1_500));
    line.heal();
    expect_replay(&mut device, "down/1=far")?;
    pair.expect_nothing_more(&mut device, "down/1")
}
