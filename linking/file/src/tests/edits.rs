use super::*;

fn merged(applied: &[&str], kept: &[&str]) -> Option<Outcome> {
    let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
    Some(Outcome::Merged { applied: names(applied), kept: names(kept) })
}

#[test]
fn edited_link_equals_one_that_is_created_from_the_same_file() {
    let http = |more: Value| {
        let mut link = json!({ "protocol": "http", "server": "https://h/x", "topics": null });
        merge(&mut link, &more);
        link
    };
    let variants = [
        json!({}),
        json!({ "send": ["b"], "pool_size": 3, "username": "u", "password": "file:///p" }),
        json!({ "enable": false, "mqtt": { "version": "3.1.1" }, "cap": { "rate": "50 KB/s" } }),
        json!({ "resource_opts": { "request_timeout": "5m", "max_queue_bytes": "1MB" } }),
        json!({ "buffer": { "max_age": "7m" }, "tcp_opts": { "nodelay": true } }),
        json!({ "protocol": null, "send": null, "topics": ["t"], "inbound": { "username": "u" } }),
        http(json!({ "server": "http://h/y", "http": { "headers": { "x.key": "1" } } })),
        http(json!({ "server": "http://h/y", "http": { "body": "${payload}", "batch_size": 9 } })),
    ];
    let pairs = variants.iter().flat_map(|from| variants.iter().map(move |to| (from, to)));
    let (secure, plain) = (http(json!({})), http(json!({ "server": "http://h/x" })));
    for (from, to) in pairs.chain([(&secure, &plain), (&plain, &secure)]) {
        let mut cluster = Cluster::new(1, &file(from.clone()));
        cluster.load(1, &file(to.clone()));
        assert_eq!(cluster.config(), file(to.clone())[0].config, "{from} to {to}");
    }
}

#[test]
fn restart_with_the_old_file_undoes_no_rolling_edit() {
    let mut cluster = Cluster::new(3, &sending("a"));
    assert_eq!(cluster.load(1, &sending("b")), merged(&["send"], &[]));
    assert_eq!(cluster.load(2, &sending("a")), None);
    cluster.load(1, &sending("c"));
    assert_eq!(cluster.load(2, &sending("b")), merged(&[], &["send"]));
    assert_eq!(cluster.load(3, &sending("c")), merged(&[], &[]));
    assert_eq!(cluster.link()["send"], json!(["c"]));
    assert_eq!(cluster.load(3, &sending("d")), merged(&["send"], &[]));
}

#[test]
fn setting_that_was_changed_over_rest_is_kept() {
    let mut cluster = Cluster::new(1, &sending("a"));
    cluster.rest_edit(json!({ "pool_size": 2, "max_inflight": 5, "buffer": { "max_age": "1m" } }));
    let edited = json!({ "send": ["b"], "pool_size": 3, "buffer": { "overflow": "drop_newest" } });
    assert_eq!(
        cluster.load(1, &file(edited)),
        merged(&["buffer.overflow", "send"], &["pool_size"])
    );
    let link = cluster.link();
    assert_eq!((&link["pool_size"], &link["max_inflight"]), (&json!(2), &json!(5)));
    assert_eq!(link["buffer"]["max_age"], "1m");

    // Once the file has the stored value, its edits apply again.
    for size in [4, 2] {
        cluster.load(1, &file(json!({ "pool_size": size })));
        assert_eq!(cluster.link()["pool_size"], 2);
    }
    cluster.load(1, &file(json!({ "pool_size": 4 })));
    assert_eq!(cluster.link()["pool_size"], 4);
}

#[test]
fn node_without_a_record_only_records_its_file() {
    let mut cluster = Cluster::new(1, &sending("b"));
    cluster.join(2);
    let other = file(json!({ "name": "asia", "server": "h:2" }));
    cluster.load(2, &[sending("a"), other].concat());
    assert_eq!((cluster.0.links().list().len(), &cluster.link()["send"]), (1, &json!(["b"])));
    cluster.load(2, &file(json!({ "pool_size": 3 })));
    assert_eq!((&cluster.link()["pool_size"], &cluster.link()["send"]), (&json!(3), &json!(["b"])));
}

/// The file as a release parses it whose default for `pool_size` is 2.
fn with_new_default(mut links: Vec<FileLink>) -> Vec<FileLink> {
    links[0].config.pool_size = 2;
    links
}

#[test]
fn other_default_of_an_earlier_release_is_no_edit() {
    let mut cluster = Cluster::new(1, &with_new_default(sending("a")));
    assert_eq!(cluster.load(1, &sending("a")), None);
    assert_eq!(cluster.load(1, &sending("b")), merged(&["send"], &[]));
    assert_eq!(cluster.link()["pool_size"], 2);
    let written = file(json!({ "send": ["b"], "pool_size": 8 }));
    assert_eq!(cluster.load(1, &written), merged(&["pool_size"], &[]));
}

#[test]
fn upgraded_cluster_records_the_file_and_takes_later_edits() {
    let mut cluster = Cluster::default();
    cluster.join(1);
    cluster.apply(Command::Link(LinkCommand::Create(spec(&sending("a")[0].config))));
    cluster.load(1, &with_new_default(sending("b")));
    assert_eq!(cluster.config(), sending("a")[0].config);
    let written = file(json!({ "send": ["b"], "pool_size": 2 }));
    assert_eq!(cluster.load(1, &written), merged(&["pool_size"], &[]));
}

#[test]
fn tls_ends_only_by_an_edit_of_its_own_setting() {
    let mut links = file(json!({ "server": "h:8883" }));
    links[0].config.ssl.enable = true;
    let mut cluster = Cluster::new(1, &links);
    cluster.load(1, &file(json!({ "server": "h:9000" })));
    assert!(cluster.config().ssl.enable);
    cluster.load(1, &file(json!({ "server": "h:9000", "ssl": { "enable": false } })));
    assert!(!cluster.config().ssl.enable);
    cluster.load(1, &file(json!({ "server": "h:9000", "ssl": { "enable": true } })));
    cluster.load(1, &file(json!({ "server": "h:9000" })));
    assert!(cluster.config().ssl.enable);
}

#[test]
fn concurrent_change_refuses_the_edit_together_with_its_record() {
    let mut cluster = Cluster::new(1, &sending("a"));
    let (command, _) = cluster.plan(1, &sending("b")).remove(0).change.unwrap();
    cluster.rest_edit(json!({ "pool_size": 2 }));
    let reply = cluster.apply(Command::LinkFile(command));
    assert!(matches!(reply, Reply::Link(LinkReply::Conflict { .. })), "{reply:?}");
    assert_eq!(cluster.load(1, &sending("b")), merged(&["send"], &[]));
    assert_eq!(cluster.link()["pool_size"], 2);
}

#[test]
fn edit_that_does_not_fit_the_stored_link_is_refused() {
    let mut cluster = Cluster::new(1, &sending("a"));
    cluster.rest_edit(json!({ "mqtt": { "version": "3.1.1" } }));
    let edited = file(json!({ "protocol": null, "send": null }));
    let why = cluster.plan(1, &edited).remove(0).change.unwrap_err();
    assert!(why.contains("mqtt"), "{why}");
}

#[test]
fn record_holds_no_value() {
    let login = |password| file(json!({ "username": "someone", "password": password }));
    let mut cluster = Cluster::new(2, &login("first-secret"));
    assert_eq!(cluster.load(1, &login("second-secret")), merged(&["password"], &[]));
    let records = cluster.0.access().iter().map(|(_, it)| it.record.reveal());
    let text = String::from_iter(records);
    assert!(text.contains("password") && !text.contains("secret") && !text.contains("someone"));
}

#[test]
fn link_that_is_new_in_a_file_is_created_unless_it_exists() {
    let mut cluster = Cluster::new(2, &[]);
    assert_eq!(cluster.load(1, &sending("a")), Some(Outcome::Created));
    assert_eq!(cluster.load(2, &[]), None);
    assert_eq!(cluster.load(2, &sending("b")), Some(Outcome::Recorded));
    assert_eq!((cluster.status(), &cluster.link()["send"]), ("running", &json!(["a"])));
}

#[test]
fn link_that_was_deleted_over_rest_stays_deleted_while_a_file_has_it() {
    let mut cluster = Cluster::new(2, &[]);
    cluster.load(1, &sending("a"));
    cluster.rest_delete();
    for (node, links) in [(1, sending("b")), (2, sending("b")), (1, vec![]), (2, vec![])] {
        cluster.load(node, &links);
        assert_eq!(cluster.status(), "absent");
    }
    assert_eq!(cluster.0.access().iter().len(), 2, "only the members' own records are left");
    cluster.load(1, &sending("a"));
    assert_eq!(cluster.status(), "running");
}
