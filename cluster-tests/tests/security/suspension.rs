//! Subscriptions are suspended while the rules deny them (A7).

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{ACL, SETTLE, Setup, linked, logs, routes_learnt};
use cluster_tests::harness::{Cluster, eventually, on_node};
use nix::sys::signal::Signal;
use serde_json::json;

/// Denies or allows the subscriptions of the client `app`, and waits until `clients show` says so.
fn deny(cluster: &Cluster, is_denied: bool) -> Result<()> {
    let rule = if is_denied { r##"{deny, {clientid, "app"}, subscribe, ["t/#"]}."## } else { "" };
    let rules = json!({ "text": format!("{rule}\n{ACL}") });
    ensure!(cluster.nodes[0].rest().put("/authorization/rules", &rules)?.status < 300);
    is_shown(cluster, is_denied)
}

fn is_shown(cluster: &Cluster, is_suspended: bool) -> Result<()> {
    eventually(SETTLE, || {
        let (shown, _) = on_node(&cluster.nodes[0], &["clients", "show", "app"], 0)?;
        ensure!(shown.contains("t/#") && shown.contains("suspended") == is_suspended, "{shown}");
        Ok(())
    })
}

#[test]
fn subscription_draws_nothing_while_denied_and_resumes_with_the_retained_values() -> Result<()> {
    for connect in [Connect::new("app"), Connect::new("app").persistent()] {
        let (a, b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
        let (mut app, _) = Client::connect(a.nodes[0].mqtt_port(), &connect)?;
        app.subscribe("t/#", 1)?;
        let mut remote = Client::simple(b.nodes[0].mqtt_port(), "remote")?;
        let mut is_wanted = |expected: bool| {
            eventually(SETTLE, || {
                ensure!((remote.publish("t/remote", b"remote", 1)? == 0) == expected);
                Ok(())
            })
        };
        is_wanted(true)?;
        assert_eq!(app.payload()?, b"remote");
        deny(&a, true)?;
        routes_learnt(&b.nodes[0], "a", 0)?;
        let mut device = Client::simple(a.nodes[0].mqtt_port(), "device")?;
        assert_eq!(device.publish("t/event", b"missed", 1)?, 0x10);
        device.publish_retained("t/state", b"state", 1)?;
        app.expect_silence()?;
        deny(&a, false)?;
        assert_eq!(app.payload()?, b"state");
        is_wanted(true)?;
        assert_eq!(app.payload()?, b"remote");
        let log = logs(&a);
        assert!(
            log.contains("a subscription is suspended") && log.contains("is allowed again"),
            "{log}"
        );
    }
    Ok(())
}

#[test]
fn suspended_member_of_a_shared_group_counts_as_absent() -> Result<()> {
    let cluster = Setup::default().start("group", 2)?;
    let mut members = [
        Client::simple(cluster.nodes[0].mqtt_port(), "app")?,
        Client::simple(cluster.nodes[1].mqtt_port(), "other")?,
    ];
    members.iter_mut().try_for_each(|it| it.subscribe("$share/g/t/#", 1))?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    for (is_denied, expected) in [(true, [0, 10]), (false, [5, 5])] {
        deny(&cluster, is_denied)?;
        eventually(SETTLE, || {
            (0..10).try_for_each(|_| device.publish("t/job", b"job", 1).map(drop))?;
            let got = [
                members[0].payloads_until_silence()?.len(),
                members[1].payloads_until_silence()?.len(),
            ];
            assert_eq!(got[0] + got[1], 10, "no job is lost");
            ensure!(got == expected, "{got:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn other_nodes_route_to_a_resumed_subscription_when_the_request_is_answered() -> Result<()> {
    let cluster = Setup::default().start("two", 2)?;
    let mut app = Client::simple(cluster.nodes[1].mqtt_port(), "app")?;
    app.subscribe("t/#", 0)?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    let (rest, path) =
        (cluster.nodes[0].rest(), "/authorization/sources/built_in_database/rules/clients/app");
    let rules = json!({ "rules": [{ "permission": "deny", "action": "all", "topic": "t/#" }] });
    for round in 0..10 {
        rest.put(path, &rules)?.expect(204)?;
        rest.delete(path)?.expect(204)?;
        device.publish("t/event", &[round], 1)?;
        assert_eq!(app.payload()?, [round]);
    }
    Ok(())
}

#[test]
fn offline_session_queues_nothing_while_denied_also_after_a_crash() -> Result<()> {
    let (mut cluster, connect) =
        (Setup::default().start("one", 1)?, Connect::new("app").persistent());
    let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    app.subscribe("t/#", 1)?;
    app.disconnect()?;
    deny(&cluster, true)?;
    eventually(SETTLE, || {
        cluster.nodes[0].rest().get("/routes")?.expect_text(200, r#""data":[]"#)
    })?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    is_shown(&cluster, true)?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    assert_eq!(device.publish("t/event", b"missed", 1)?, 0x10);
    deny(&cluster, false)?;
    assert_eq!(device.publish("t/event", b"kept", 1)?, 0);
    let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert_eq!(app.payloads_until_silence()?, [b"kept"]);
    Ok(())
}

#[test]
fn rule_changes_reach_the_offline_sessions_of_a_node_that_was_down() -> Result<()> {
    let rules = r##"{allow, {ipaddr, "127.0.0.1"}, subscribe, ["near/#"]}.
        {deny, all, subscribe, ["near/#"]}. {allow, all}."##;
    let setup = Setup { files: vec![("acl.conf".into(), rules.into())], ..Setup::default() };
    let mut cluster = setup.start("three", 3)?;
    cluster.wait_for_copies()?;
    let leader = cluster.leader()?;
    let (home, rest) = ((leader + 1) % 3, cluster.nodes[leader].rest());
    let connect = |port, id: &str| Client::connect(port, &Connect::new(id).persistent());
    for (id, filter) in [("denied", "t/#"), ("allowed", "t/#"), ("near", "near/#")] {
        let (mut client, _) = connect(cluster.nodes[home].mqtt_port(), id)?;
        client.subscribe(filter, 1)?;
        client.disconnect()?;
    }
    let path = |id: &str| format!("/authorization/sources/built_in_database/rules/clients/{id}");
    let denial = json!({ "rules": [{ "permission": "deny", "action": "all", "topic": "t/#" }] });
    rest.put(&path("allowed"), &denial)?.expect(204)?;
    // The node stores the suspension before it answers a later SUBSCRIBE.
    Client::simple(cluster.nodes[home].mqtt_port(), "later")?.subscribe("later", 1)?;
    cluster.nodes[home].kill();
    // One request does not wait for the other, so that both precede the failover.
    std::thread::scope(|scope| {
        let deletion = scope.spawn(|| rest.delete(&path("allowed"))?.expect(204));
        rest.put(&path("denied"), &denial)?.expect(204)?;
        deletion.join().expect("the request does not panic")
    })?;
    cluster.nodes[home].start()?;
    let node = &cluster.nodes[leader];
    eventually(SETTLE, || {
        for (id, is_suspended) in [("denied", true), ("allowed", false), ("near", false)] {
            let (shown, _) = on_node(node, &["clients", "show", id], 0)?;
            ensure!(shown.contains("/#") && shown.contains("suspended") == is_suspended, "{shown}");
        }
        Ok(())
    })
}

#[test]
fn reload_that_changes_no_rule_checks_no_subscription() -> Result<()> {
    let cluster = Setup::default().start("one", 1)?;
    cluster.nodes[0].signal(Signal::SIGHUP)?;
    eventually(SETTLE, || {
        ensure!(logs(&cluster).contains("no rule has changed"));
        Ok(())
    })
}

#[test]
fn resumed_subscription_gets_its_retained_values_after_a_crash_and_only_once() -> Result<()> {
    let (mut cluster, connect) =
        (Setup::default().start("one", 1)?, Connect::new("app").persistent());
    let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    app.subscribe("t/#", 1)?;
    app.disconnect()?;
    deny(&cluster, true)?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    device.publish_retained("t/state", b"state", 1)?;
    deny(&cluster, false)?;
    for expected in [vec![b"state"], vec![]] {
        // The node commits this write after its earlier changes of the directory.
        let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
        device.publish_retained("other", b"other", 1)?;
        cluster.nodes[0].kill();
        cluster.nodes[0].start()?;
        let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
        assert_eq!(app.payloads_until_silence()?, expected);
        // The journal has the acknowledgements when it has this later subscription.
        app.subscribe("later", 1)?;
        app.disconnect()?;
    }
    Ok(())
}

#[test]
fn offline_session_gets_the_retained_values_once_after_several_suspensions() -> Result<()> {
    let (cluster, connect) = (Setup::default().start("one", 1)?, Connect::new("app").persistent());
    let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    app.subscribe("t/#", 1)?;
    app.disconnect()?;
    deny(&cluster, true)?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    device.publish_retained("t/state", b"state", 1)?;
    [false, true, false, true, false].into_iter().try_for_each(|it| deny(&cluster, it))?;
    device.publish("t/event", b"event", 1)?;
    let (mut app, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert_eq!(app.payloads_until_silence()?, [b"event", b"state"]);
    Ok(())
}
