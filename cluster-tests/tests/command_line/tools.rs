//! `spanmq clients | subs | routes | retained | users | keys | acl | context` against a real node.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context as _;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{
    API_KEY, API_SECRET, NodeOptions, SharedNode, at_terminal, command, eventually, on_node,
    on_node_with,
};
use serde_json::Value;

const SETTLE: Duration = Duration::from_secs(20);

static NODE: LazyLock<SharedNode> = LazyLock::new(|| {
    let options = NodeOptions {
        config: Some(
            "authentication = [{ mechanism = password_based, backend = built_in_database }]\n\
             authorization { sources = [{ type = file, path = \"acl.conf\" }], no_match = deny }\n\
             dashboard { default_password = \"correct horse\" }"
                .to_owned(),
        ),
        ..NodeOptions::default()
    };
    let acl = "{allow, {user, \"ann\"}, all, [\"t/#\"]}.\n{deny, all, all, [\"secret/#\"]}.\n";
    SharedNode::start(env!("CARGO_TARGET_TMPDIR"), "tools", options, &[("acl.conf", acl)])
});

fn ann() -> anyhow::Result<()> {
    let add = ["users", "add", "ann", "--password-file", "-"];
    let made = on_node_with(&NODE.lease(), &add, b"ann-password\n", 0);
    // Ignore a 409 error, because another test in this file may already have created the user.
    made.map(|_| ()).or_else(|error| match error.to_string().contains("409") {
        true => Ok(()),
        false => Err(error),
    })
}

fn client(id: &str) -> anyhow::Result<Client> {
    ann()?;
    let connect = Connect::new(id).login("ann", "ann-password");
    Ok(Client::connect(NODE.lease().mqtt_port(), &connect)?.0)
}

/// Runs a command as a web UI user, because API keys cannot manage keys or web UI users.
fn as_user(
    (name, password): (&str, &str),
    words: &[&str],
    input: &[u8],
    code: i32,
) -> anyhow::Result<(String, String)> {
    let api = format!("http://{}", NODE.lease().addresses().api);
    let env = [("SPANMQ_API", &*api), ("SPANMQ_USER", name), ("SPANMQ_PASSWORD", password)];
    command(words, &env, input, code)
}

fn as_admin(words: &[&str], input: &[u8], code: i32) -> anyhow::Result<(String, String)> {
    as_user(("admin", "correct horse"), words, input, code)
}

fn json(text: &str) -> anyhow::Result<Value> {
    serde_json::from_str(text).with_context(|| text.to_owned())
}

#[test]
fn clients_show_names_the_limit_of_a_full_window() -> anyhow::Result<()> {
    let (node, mut publisher) = (NODE.lease(), client("fills-windows")?);
    let receive_maximum = Property::Two(0x21, 5);
    for (id, property, parts) in [
        ("default-window", None, ["32, full", "raise mqtt.max_inflight"]),
        ("own-window", Some(receive_maximum), ["5, full", "raise the client's Receive Maximum"]),
    ] {
        let connect = Connect::new(id).login("ann", "ann-password");
        let connect = property.into_iter().fold(connect, Connect::property);
        let (mut subscriber, topic) =
            (Client::connect(node.mqtt_port(), &connect)?.0, format!("t/{id}"));
        subscriber.subscribe(&topic, 1)?;
        let shown = || on_node(&node, &["clients", "show", id], 0).map(|(shown, _)| shown);
        assert!(!shown()?.contains("full"));
        (0..40).try_for_each(|_| publisher.publish(&topic, b"x", 1).map(drop))?;
        eventually(SETTLE, || {
            let shown = shown()?;
            anyhow::ensure!(parts.iter().all(|part| shown.contains(part)), "{shown}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn clients_show_reports_a_retained_replay_that_waits_for_the_window() -> anyhow::Result<()> {
    let (node, mut silent) = (NODE.lease(), client("never-acknowledges")?);
    for number in 0..100 {
        silent.publish_retained(&format!("t/unacknowledged/{number}"), b"x", 1)?;
    }
    silent.subscribe("t/unacknowledged/#", 1)?;
    eventually(SETTLE, || {
        let (shown, _) = on_node(&node, &["clients", "show", "never-acknowledges"], 0)?;
        anyhow::ensure!(shown.contains("32, full"), "{shown}");
        Ok(())
    })
}

#[test]
fn clients_and_their_subscriptions_are_listed_in_pages_and_kicked() -> anyhow::Result<()> {
    let node = NODE.lease();
    let mut connected = Vec::new();
    for id in ["page/1", "page/2", "page/3"] {
        let mut client = client(id)?;
        client.subscribe(&format!("t/{id}/+"), 1)?;
        connected.push(client);
    }
    let all = json(&on_node(&node, &["clients", "ls", "page/", "-o", "json"], 0)?.0)?;
    let ids: Vec<_> =
        all["data"].as_array().context("rows")?.iter().map(|c| &c["clientid"]).collect();
    assert_eq!(ids, ["page/1", "page/2", "page/3"]);
    let (table, notice) = on_node(&node, &["clients", "ls", "page/", "--limit", "2"], 0)?;
    assert!(table.contains("page/2") && !table.contains("page/3"), "{table}");
    assert!(notice.contains("more rows"), "{notice}");

    let (shown, _) = on_node(&node, &["clients", "show", "page/2"], 0)?;
    for part in ["ann", "MQTT 5.0", "t/page/2/+", "n1@127.0.0.1"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let (subs, _) = on_node(&node, &["subs", "ls", "--match", "t/page/3/x"], 0)?;
    assert!(subs.contains("page/3") && !subs.contains("page/2"), "{subs}");
    eventually(SETTLE, || {
        let (routes, _) = on_node(&node, &["routes", "ls", "--topic", "t/page/1/+"], 0)?;
        anyhow::ensure!(routes.contains("n1@127.0.0.1"), "{routes}");
        Ok(())
    })?;
    on_node(&node, &["clients", "kick", "page/1"], 2)?;
    on_node(&node, &["clients", "kick", "page/1", "--yes"], 0)?;
    on_node(&node, &["clients", "kick", "page/9", "--yes"], 3)?;
    on_node(&node, &["clients", "show", "page/1"], 3)?;
    Ok(())
}

#[test]
fn retained_commands_list_show_and_delete_messages() -> anyhow::Result<()> {
    let node = NODE.lease();
    let mut publisher = client("retains")?;
    publisher.publish_retained("t/r/1", b"hello\x1b[2J", 1)?;
    let (list, _) = on_node(&node, &["retained", "ls", "t/r/#"], 0)?;
    assert!(list.contains("t/r/1") && list.contains("retains"), "{list}");
    let (shown, _) = on_node(&node, &["retained", "show", "t/r/1"], 0)?;
    assert!(shown.contains("hello\\u{1b}[2J"), "{shown}");
    let (payload, _) = on_node(&node, &["retained", "show", "t/r/1", "--payload"], 0)?;
    assert_eq!(payload, "hello\u{1b}[2J");
    on_node(&node, &["retained", "rm", "t/r/1", "--yes"], 0)?;
    on_node(&node, &["retained", "show", "t/r/1"], 3)?;
    Ok(())
}

#[test]
fn users_import_lists_errors_and_asks_before_it_replaces() -> anyhow::Result<()> {
    let node = NODE.lease();
    let import = |options: &[&str], rows: &str, exit| {
        let file = format!("user_id,password\n{rows}");
        on_node_with(&node, &[&["users", "import", "-"], options].concat(), file.as_bytes(), exit)
    };
    let login = |password: &str| {
        Client::connect(node.mqtt_port(), &Connect::new("kim-1").login("kim", password)).map(drop)
    };
    let (_, errors) = import(&[], "kim,first\nlee,\nkim,again\n", 1)?;
    assert!(errors.contains("line 3") && errors.contains("line 4"), "{errors}");
    import(&["--dry-run"], "kim,first\n", 0)?;
    assert!(!on_node(&node, &["users", "ls"], 0)?.0.contains("kim"));
    import(&[], "kim,first\n", 0)?;
    import(&[], "kim,second\n", 2)?;
    login("first")?;
    import(&["--yes"], "kim,second\n", 0)?;
    login("second")?;
    on_node(&node, &["users", "rm", "kim", "--yes"], 0).map(drop)
}

#[test]
fn users_commands_add_a_user_change_its_password_and_remove_it() -> anyhow::Result<()> {
    let node = NODE.lease();
    let login = |password: &str| {
        let connect = Connect::new("bob-1").login("bob", password);
        Client::connect(node.mqtt_port(), &connect).map(|_| ())
    };
    on_node_with(&node, &["users", "add", "bob", "--password-file", "-"], b"first\n", 0)?;
    login("first")?;
    on_node_with(&node, &["users", "passwd", "bob", "--password-file", "-"], b"second", 0)?;
    assert!(login("first").is_err());
    login("second")?;
    let (list, _) = on_node(&node, &["users", "ls", "bo"], 0)?;
    assert!(list.contains("bob") && !list.contains("ann"), "{list}");
    on_node(&node, &["users", "rm", "bob", "--yes"], 0)?;
    assert!(login("second").is_err());
    on_node_with(&node, &["users", "passwd", "bob", "--password-file", "-"], b"x", 3)?;

    let add = ["users", "add", "--web", "eve", "--role", "viewer", "--password-file", "-"];
    as_admin(&add, b"eve-password-1", 0)?;
    let (list, _) = as_admin(&["users", "ls", "--web"], b"", 0)?;
    assert!(list.contains("eve") && list.contains("viewer"), "{list}");
    let passwd = ["users", "passwd", "--web", "eve", "--password-file", "-"];
    on_node_with(&node, &passwd, b"eve-password-2", 2)?;
    as_admin(&passwd, b"from-a-reset", 0)?;
    as_user(("eve", "from-a-reset"), &passwd, b"eve-password-2", 0)?;
    as_user(("eve", "eve-password-1"), &["cluster", "status"], b"", 1)?;
    as_user(("eve", "eve-password-2"), &["cluster", "status"], b"", 0)?;
    as_admin(&["users", "rm", "--web", "eve", "--yes"], b"", 0)?;
    Ok(())
}

#[test]
fn typed_passwords_are_asked_twice_and_never_shown() -> anyhow::Result<()> {
    let node = NODE.lease();
    let api = format!("http://{}", node.addresses().api);
    let env =
        [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)];
    let add = ["users", "add", "typist"];
    let typing = |second: &'static str| {
        move |said: &str| {
            let word = if said.contains("again: ") { second } else { "typed-secret" };
            // Match the whole prompt: output arrives in pieces, and may also end in "note: ".
            let is_asked = said.ends_with("Password: ") || said.ends_with("again: ");
            Ok(is_asked.then(|| word.to_owned()))
        }
    };
    let slip = at_terminal(&add, &env, typing("typed-secert"))?;
    assert!(slip.code == Some(2) && slip.stderr.contains("not the same"), "{slip:?}");
    let made = at_terminal(&add, &env, typing("typed-secret"))?;
    assert_eq!(made.code, Some(0), "{made:?}");
    assert!(!made.echoed.contains("typed") && !made.stderr.contains("typed-"), "{made:?}");
    let connect = Connect::new("typist").login("typist", "typed-secret");
    Client::connect(node.mqtt_port(), &connect)?;
    let no = at_terminal(&["users", "rm", "typist"], &env, |said| {
        Ok(said.ends_with("[y/N] ").then(|| "n".to_owned()))
    })?;
    assert_eq!(no.code, Some(1), "{no:?}");
    Ok(())
}

#[test]
fn api_key_works_until_it_is_removed() -> anyhow::Result<()> {
    let node = NODE.lease();
    let add = ["keys", "add", "look", "--role", "viewer", "--valid-for", "1h", "-o", "json"];
    let made = json(&as_admin(&add, b"", 0)?.0)?;
    let text = |field: &str| made[field].as_str().unwrap_or_default();
    let api = format!("http://{}", node.addresses().api);
    let env = [
        ("SPANMQ_API", &*api),
        ("SPANMQ_API_KEY", text("api_key")),
        ("SPANMQ_API_SECRET", text("api_secret")),
    ];
    command(&["clients", "ls"], &env, b"", 0)?;
    let (_, refused) = command(&["clients", "kick", "x", "--yes"], &env, b"", 1)?;
    assert!(refused.contains("403"), "{refused}");
    let (list, _) = as_admin(&["keys", "ls"], b"", 0)?;
    assert!(list.contains("look") && list.contains("enabled"), "{list}");
    assert!(!list.contains(text("api_secret")));
    as_admin(&["keys", "rm", "look", "--yes"], b"", 0)?;
    command(&["clients", "ls"], &env, b"", 1)?;
    as_admin(&["keys", "rm", "look", "--yes"], b"", 3)?;
    Ok(())
}

#[test]
fn acl_check_names_the_matching_rule_and_sets_the_exit_code() -> anyhow::Result<()> {
    let node = NODE.lease();
    let check = ["acl", "check", "publish", "t/1", "--client", "c", "--username", "ann"];
    let (allowed, _) = on_node(&node, &check, 0)?;
    assert!(allowed.contains("allow: rule") && allowed.contains(":1"), "{allowed}");
    let check = ["acl", "check", "subscribe", "secret/#", "--client", "c"];
    let (denied, _) = on_node(&node, &check, 5)?;
    assert!(denied.contains("deny: rule") && denied.contains(":2"), "{denied}");
    let (nothing, _) = on_node(&node, &["acl", "check", "publish", "x", "--client", "c"], 5)?;
    assert!(nothing.contains("no rule matches"), "{nothing}");
    Ok(())
}

#[test]
fn cluster_acl_rules_are_set_shown_and_removed() -> anyhow::Result<()> {
    let node = NODE.lease();
    let check = ["acl", "check", "publish", "ruled/1", "--client", "ruler"];
    on_node(&node, &check, 5)?;
    let (_, refused) = on_node_with(&node, &["acl", "set", "-"], b"{allow, all\n", 1)?;
    assert!(refused.contains("cluster:"), "the line is named: {refused}");
    let rules = b"% Of the cluster\n{allow, {clientid, \"ruler\"}, all, [\"ruled/#\"]}.\n";
    on_node_with(&node, &["acl", "set", "-"], rules, 0)?;
    let (allowed, _) = on_node(&node, &check, 0)?;
    assert!(allowed.contains("line 2 of the cluster's rules"), "{allowed}");
    let (shown, _) = on_node(&node, &["acl", "ls"], 0)?;
    let places = ["rules of the cluster", "ruled/#", "acl.conf", "secret/#", "otherwise: deny"];
    let found: Vec<_> = places.iter().map(|place| shown.find(place)).collect();
    assert!(found.is_sorted() && found[0].is_some(), "{found:?} {shown}");
    on_node(&node, &["acl", "rm"], 2)?;
    on_node(&node, &["acl", "rm", "--yes"], 0)?;
    on_node(&node, &check, 5)?;
    on_node(&node, &["acl", "rm", "--yes"], 3)?;
    Ok(())
}

#[test]
fn cli_connects_to_a_saved_https_address_only_with_the_right_ca_certificate() -> anyhow::Result<()>
{
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new(vec!["localhost".into()])?.self_signed(&key)?;
    let config = "dashboard { listeners { https { bind = \"127.0.0.1:0\"\n\
                  ssl_options { certfile = \"cert.pem\", keyfile = \"key.pem\" } } } }";
    let dir = tempfile::tempdir()?;
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "https".into(),
        config: Some(config.to_owned()),
        flags: vec!["--init".into()],
        ..NodeOptions::default()
    };
    let ca = dir.path().join("cert.pem");
    std::fs::write(&ca, certificate.pem())?;
    std::fs::write(dir.path().join("key.pem"), key.serialize_pem())?;
    let mut node = cluster_tests::harness::Node::new(dir.path(), options)?;
    node.start()?;
    let addresses = json(&std::fs::read_to_string(node.data_dir().join("addresses.json"))?)?;
    let address = addresses["api_https"].as_str().context("https")?;
    let api = address.replace("127.0.0.1", "https://localhost");
    let (home, ca) = (dir.path().display().to_string(), ca.display().to_string());
    let env = [("HOME", home.as_str())];
    let secret = [("HOME", home.as_str()), ("SPANMQ_API_SECRET", API_SECRET)];
    let add = ["context", "add", "east", "--api", &api, "--api-key", API_KEY];
    let (_, untrusted) = command(&add, &secret, b"", 4)?;
    assert!(untrusted.to_lowercase().contains("certificate"), "{untrusted}");
    let (out, err) = command(&[&add[..], &["--cacert", &ca]].concat(), &secret, b"", 0)?;
    assert!(!out.contains(API_SECRET) && !err.contains(API_SECRET), "{out} {err}");

    let (status, _) = command(&["cluster", "status"], &env, b"", 0)?;
    assert!(status.contains("n1@127.0.0.1"), "{status}");
    let (list, _) = command(&["context", "ls"], &env, b"", 0)?;
    assert!(
        list.contains("east") && list.contains(API_KEY) && !list.contains(API_SECRET),
        "{list}"
    );
    command(&["cluster", "status", "--context", "west"], &env, b"", 3)?;
    command(&["context", "rm", "east"], &env, b"", 0)?;
    command(&["cluster", "status", "--context", "east"], &env, b"", 3)?;
    command(&["context", "use", "east"], &env, b"", 3)?;
    Ok(())
}
