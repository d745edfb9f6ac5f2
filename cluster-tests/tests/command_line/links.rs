//! `spanmq link apply | watch | add --both` against real nodes.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{
    API_KEY, API_SECRET, Node, at_terminal, binary, command, eventually, on_node, on_node_with,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const SETTLE: Duration = Duration::from_secs(20);

fn server(node: &Node) -> String {
    format!("127.0.0.1:{}", node.mqtt_port())
}

#[test]
fn link_apply_is_idempotent_and_prunes_only_after_confirmation() -> anyhow::Result<()> {
    let cluster = Setup::default().start("here", 1)?;
    let node = &cluster.nodes[0];
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("links.conf");
    let apply = |more: &[&str], code| {
        let path = file.to_string_lossy().into_owned();
        on_node(node, &[&["link", "apply", &path], more].concat(), code)
    };
    let write = |text: &str| std::fs::write(&file, text);
    write(
        "base { server = \"127.0.0.1:1\", topics = [\"t/#\"] }\n\
         links = [${base} { name = a, pool_size = 1 }, ${base} { name = b, clientid = bb\n\
         username = u, password = p4ssword }]\n",
    )?;
    let (planned, _) = apply(&["--dry-run"], 0)?;
    assert!(planned.matches("create").count() == 2, "{planned}");
    on_node(node, &["link", "show", "a"], 3)?;
    let (out, err) = apply(&[], 0)?;
    assert!(!format!("{out}{err}").contains("p4ssword"), "{out} {err}");
    let (again, _) = apply(&[], 0)?;
    assert!(again.matches("unchanged").count() == 2, "{again}");

    write(
        "[{ \"name\": \"b\", \"server\": \"127.0.0.1:2\", \"topics\": [\"t/#\"], \"clientid\": \"bb\" }]",
    )?;
    let (changed, _) = apply(&["-o", "json"], 0)?;
    let changed: Value = serde_json::from_str(&changed)?;
    assert_eq!(changed[0]["action"], "update");
    assert_eq!(changed[0]["fields"], serde_json::json!(["password", "server", "username"]));
    let shown = on_node(node, &["link", "show", "b", "-o", "json"], 0)?.0;
    assert!(shown.contains("127.0.0.1:2") && !shown.contains("username"), "{shown}");
    on_node(node, &["link", "show", "a"], 0)?;
    apply(&["--prune"], 2)?;
    on_node(node, &["link", "show", "a"], 0)?;
    apply(&["--prune", "--yes"], 0)?;
    on_node(node, &["link", "show", "a"], 3)?;

    write("links = [{ name = \"x#\", server = \"h\", topics = [\"a/#/b\"] }]")?;
    let (_, refused) = apply(&[], 1)?;
    assert!(refused.contains("x#") && refused.contains("a/#/b"), "{refused}");
    write("links = [{ name = x,\n server = \"h }]")?;
    let (_, refused) = apply(&[], 1)?;
    assert!(refused.contains("links.conf:2"), "{refused}");
    Ok(())
}

#[test]
fn link_apply_does_not_overwrite_a_concurrent_change() -> anyhow::Result<()> {
    let cluster = Setup::default().start("guarded", 1)?;
    let node = &cluster.nodes[0];
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("links.json").to_string_lossy().into_owned();
    let link = |name: &str, topic: &str| {
        json!({ "name": name, "server": "127.0.0.1:1", "clientid": name, "topics": [topic],
                "enable": false })
    };
    std::fs::write(&file, json!([link("a", "t/1"), link("b", "t/1")]).to_string())?;
    on_node(node, &["link", "apply", &file], 0)?;
    std::fs::write(&file, json!([link("a", "t/2")]).to_string())?;
    let api = format!("http://{}", node.addresses().api);
    let env =
        [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)];
    let applied = at_terminal(&["link", "apply", &file, "--prune"], &env, |said| {
        if !said.ends_with("[y/N] ") {
            return Ok(None);
        }
        // Change the link after `link apply` has listed its changes, but before confirming them.
        node.rest().put("/cluster/links/link/a", &link("a", "t/theirs"))?.expect(200)?;
        Ok(Some("y".to_owned()))
    })?;
    assert_eq!(applied.code, Some(1), "{applied:?}");
    assert!(applied.stderr.contains("changed meanwhile"), "{applied:?}");
    let shown = node.rest().get("/cluster/links/link/a")?.expect(200)?;
    assert_eq!(shown["topics"], json!(["t/theirs"]));
    Ok(())
}

#[test]
fn link_edit_keeps_omitted_fields_at_every_nesting_level() -> anyhow::Result<()> {
    let cluster = Setup::default().start("edited", 1)?;
    let node = &cluster.nodes[0];
    let ssl = json!({ "enable": true, "certfile": "old.pem", "keyfile": "old.key",
                      "password": "of the key" });
    let link = json!({ "name": "a", "server": "127.0.0.1:1", "topics": ["t/#"], "enable": false,
                       "username": "u", "password": "p4ssword", "ssl": ssl });
    let made = node.rest().post("/cluster/links", &link)?.expect(201)?;
    let edit = |change: &Value, flags: &[&str], code| {
        let words = [&["link", "edit", "a", "-o", "json", "-f", "-"], flags].concat();
        on_node_with(node, &words, change.to_string().as_bytes(), code)
    };
    let renewed = json!({ "ssl": { "certfile": "new.pem", "keyfile": "new.key" } });
    let shown: Value = serde_json::from_str(&edit(&renewed, &["--cacertfile", "ca.pem"], 0)?.0)?;
    let of_ssl = |name: &str| shown["ssl"][name].as_str().unwrap_or_default();
    assert_eq!(shown["ssl"]["enable"], true, "{shown}");
    let files = ["cacertfile", "certfile", "keyfile", "password"].map(of_ssl);
    assert_eq!(files, ["ca.pem", "new.pem", "new.key", "******"]);
    assert_eq!((&shown["username"], &shown["password"]), (&json!("u"), &json!("******")));

    let (gone, _) = edit(&json!({ "username": null, "ssl": { "password": null } }), &[], 0)?;
    let gone: Value = serde_json::from_str(&gone)?;
    assert!(gone["username"].is_null() && gone["ssl"]["password"].is_null(), "{gone}");
    assert_eq!((&gone["password"], &gone["ssl"]["keyfile"]), (&json!("******"), &json!("new.key")));

    // An edit based on a stale revision is refused.
    let old = json!({ "revision": made["revision"], "pool_size": 3 });
    let (_, stderr_text) = edit(&old, &[], 1)?;
    assert!(stderr_text.contains("changed meanwhile"), "{stderr_text}");
    Ok(())
}

/// Edits a link in a loop until `until` is set, so that every revision quickly becomes stale.
fn edit_repeatedly(node: &Node, link: &str, until: &AtomicBool) -> anyhow::Result<()> {
    let path = format!("/cluster/links/link/{link}");
    for inflight in 1.. {
        if until.load(Ordering::Relaxed) {
            break;
        }
        let mut now = node.rest().get(&path)?.expect(200)?;
        now["max_inflight"] = json!(inflight);
        node.rest().put(&path, &now)?.expect(200)?;
    }
    Ok(())
}

#[test]
fn link_add_both_prints_a_cleanup_command_if_it_cannot_undo_the_first_link() -> anyhow::Result<()> {
    let (east, west) = (Setup::default().start("e", 1)?, Setup::default().start("w", 1)?);
    let (east, west) = (&east.nodes[0], &west.nodes[0]);
    let dir = tempfile::tempdir()?;
    contexts(dir.path(), east, west)?;
    // This listener never responds, which delays the reply to the creation of the first link.
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let link = dir.path().join("link.json");
    let (silent_at, tuned) = (silent.local_addr()?.to_string(), json!({ "start_timeout": "3s" }));
    let tuned = json!({ "clientid": "clink-e-", "topics": [], "resource_opts": tuned });
    std::fs::write(&link, tuned.to_string())?;
    let link = link.to_string_lossy();
    let home = dir.path().to_string_lossy();
    let env = [("HOME", &*home)];
    let add = ["link", "add", "--both", "east", "west", "--file", &link, "--timeout", "6s"];
    let servers = ["--server", &silent_at, "--server-back", "127.0.0.1:1", "--topic-back", "t"];
    let add = [&add[..], &servers].concat();
    let over = AtomicBool::new(false);
    let (_, stderr_text) = std::thread::scope(|scope| {
        let adding = scope.spawn(|| command(&add, &env, b"", 4));
        eventually(SETTLE, || east.rest().get("/cluster/links/link/w")?.expect(200).map(drop))?;
        west.signal(Signal::SIGSTOP)?;
        let editing = scope.spawn(|| edit_repeatedly(east, "w", &over));
        let stderr_text = adding.join().map_err(|_| anyhow::anyhow!("the command's thread"))?;
        over.store(true, Ordering::Relaxed);
        west.signal(Signal::SIGCONT)?;
        editing.join().map_err(|_| anyhow::anyhow!("the editing thread"))??;
        stderr_text
    })?;
    assert!(stderr_text.contains("without its counterpart"), "{stderr_text}");
    assert!(stderr_text.contains("spanmq link rm w --context east --yes"), "{stderr_text}");
    Ok(())
}

/// The node waits for the silent remote before it answers the CLI, which takes longer than the
/// CLI's `--timeout`. The command must succeed anyway.
#[test]
fn link_add_succeeds_although_the_remote_does_not_respond() -> anyhow::Result<()> {
    let cluster = Setup::default().start("patient", 1)?;
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let server = silent.local_addr()?.to_string();
    let add = ["link", "add", "mute", "--server", &server, "--topic", "t/#", "--timeout", "2s"];
    let (shown, _) = on_node(&cluster.nodes[0], &add, 0)?;
    assert!(shown.contains(&server), "{shown}");
    Ok(())
}

#[test]
fn link_watch_exits_when_the_node_stops_responding() -> anyhow::Result<()> {
    let cluster = Setup::default().start("silent", 1)?;
    let node = &cluster.nodes[0];
    let link = json!({ "name": "a", "server": "127.0.0.1:1", "topics": [], "enable": false });
    node.rest().post("/cluster/links", &link)?.expect(201)?;
    let api = format!("http://{}", node.addresses().api);
    let env =
        [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)];
    let mut watch = Command::new(binary()?);
    watch.args(["link", "watch", "--timeout", "2s"]).env_clear().envs(env);
    let mut watch = watch.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(watch.stdout.take().context("stdout")?).lines();
    lines.next().context("the first line reports the link")??;
    // Pause the node: the connection stays open, but no more data arrives.
    node.signal(Signal::SIGSTOP)?;
    let ended = watch.wait();
    node.signal(Signal::SIGCONT)?;
    assert_eq!(ended?.code(), Some(4));
    Ok(())
}

#[test]
fn idle_link_watch_exits_when_its_stdout_is_closed() -> anyhow::Result<()> {
    let cluster = Setup::default().start("unread", 1)?;
    let node = &cluster.nodes[0];
    let link = json!({ "name": "a", "server": "127.0.0.1:1", "topics": [], "enable": false });
    node.rest().post("/cluster/links", &link)?.expect(201)?;
    let api = format!("http://{}", node.addresses().api);
    let env =
        [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)];
    let mut watch = Command::new(binary()?);
    watch.args(["link", "watch"]).env_clear().envs(env);
    let mut watch = watch.stdout(Stdio::piped()).spawn()?;
    // Read one line and close the pipe, like `| head -1`.
    let first = BufReader::new(watch.stdout.take().context("stdout")?).lines().next();
    let ended = eventually(SETTLE, || watch.try_wait()?.context("the command is still running"));
    watch.kill()?;
    first.context("the first line reports the link")??;
    assert_eq!(ended?.code(), Some(0));
    Ok(())
}

/// Creates the CLI contexts `east` and `west` in the home folder `home`.
pub(crate) fn contexts(home: &Path, east: &Node, west: &Node) -> anyhow::Result<()> {
    let home = home.to_string_lossy();
    let env = [("HOME", &*home), ("SPANMQ_API_SECRET", API_SECRET)];
    for (name, node) in [("east", east), ("west", west)] {
        let api = format!("http://{}", node.addresses().api);
        let add = ["context", "add", name, "--api", &api, "--api-key", API_KEY];
        command(&add, &env, b"", 0)?;
    }
    Ok(())
}

#[test]
fn link_add_both_creates_the_links_on_both_clusters_or_on_neither() -> anyhow::Result<()> {
    let (east, west) = (Setup::default().start("e", 1)?, Setup::default().start("w", 1)?);
    let (east, west) = (&east.nodes[0], &west.nodes[0]);
    let dir = tempfile::tempdir()?;
    contexts(dir.path(), east, west)?;
    let home = dir.path().to_string_lossy();
    let env = [("HOME", &*home)];
    let (to_west, to_east) = (server(west), server(east));
    let base = ["link", "add", "--both", "east", "west", "--topic", "t/#"];
    let sides = ["--server", &to_west, "--server-back", &to_east];

    let bad = ["--topic-back", "a/#/b", "--clientid", "clink-e-"];
    let (_, refused) = command(&[&base[..], &sides, &bad].concat(), &env, b"", 1)?;
    assert!(refused.contains("nothing was changed") && refused.contains("a/#/b"), "{refused}");
    on_node(east, &["link", "show", "w"], 3)?;
    let (_, refused) = command(&[&base[..], &sides[..2], &["--tls"]].concat(), &env, b"", 2)?;
    assert!(refused.contains("does not inherit TLS"), "{refused}");
    let (_, refused) = command(&[&base[..], &sides[2..], &["--tls"]].concat(), &env, b"", 2)?;
    assert!(refused.contains("w announces no addresses"), "{refused}");
    let same = ["link", "add", "--both", "east", "east", "--topic", "t/#"];
    command(&[&same[..], &sides].concat(), &env, b"", 2)?;

    let mut watch = Command::new(binary()?);
    watch.args(["link", "watch", "--context", "east", "-o", "json"]).env_clear();
    let mut watch = watch.envs(env).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(watch.stdout.take().context("stdout")?).lines();
    let back = dir.path().join("back.json");
    std::fs::write(&back, "{ \"clientid\": \"clink-w-\", \"topics\": [\"t/#\"] }")?;
    let back = back.to_string_lossy();
    let ids = ["--clientid", "clink-e-", "--file-back", &*back];
    let made = command(&[&base[..], &sides, &ids].concat(), &env, b"", 0)?;
    assert!(made.0.contains("east: link w") && made.0.contains("west: link e"), "{}", made.0);
    let until = ["link", "watch", "--until", "running", "--context"];
    command(&[&until[..], &["east"]].concat(), &env, b"", 0)?;
    command(&[&until[..], &["west", "e"]].concat(), &env, b"", 0)?;
    command(&["link", "watch", "nowhere", "--context", "east"], &env, b"", 3)?;

    let (_, exists) = command(&[&base[..], &sides, &ids].concat(), &env, b"", 1)?;
    assert!(exists.contains("already exists"), "{exists}");
    on_node(east, &["link", "rm", "w", "--yes"], 0)?;
    let mut seen = Vec::new();
    for line in &mut lines {
        let change: Value = serde_json::from_str(&line?)?;
        assert_eq!(change["name"], "w");
        seen.push(change["status"].as_str().unwrap_or_default().to_owned());
        if seen.last().is_some_and(|status| status == "deleted") {
            break;
        }
    }
    assert!(seen.contains(&"running".to_owned()), "{seen:?}");
    watch.kill()?;
    watch.wait()?;
    Ok(())
}

#[test]
fn link_tls_and_inbound_flags_are_stored_and_the_suggested_fix_works() -> anyhow::Result<()> {
    let cluster = Setup::default().start("flags", 1)?;
    let node = &cluster.nodes[0];
    let link = |words: &[&str], code| on_node(node, &[&["link"], words].concat(), code);
    let add = ["add", "a", "--server", "127.0.0.1:1", "--topic", "t/#", "--inbound", "username=u"];
    link(&add, 0)?;
    let edit = ["edit", "a", "--certfile", "/c.pem", "--keyfile", "/c.key"];
    let (_, refused) = link(&edit, 1)?;
    assert!(refused.contains("/c.pem"), "{refused}");
    link(&["disable", "a"], 0)?;
    link(
        &[&edit[..], &["--inbound", "cert_cn=eu", "--inbound", "clientid_prefix=eu-"]].concat(),
        0,
    )?;
    let shown: Value = serde_json::from_str(&link(&["show", "a", "-o", "json"], 0)?.0)?;
    let ssl = ["enable", "certfile", "keyfile"].map(|name| &shown["ssl"][name]);
    assert_eq!(ssl, [&json!(true), &json!("/c.pem"), &json!("/c.key")]);
    // The `--inbound` flags replace the whole rule, so the earlier username is gone.
    assert_eq!(shown["inbound"], json!({ "cert_cn": "eu", "clientid_prefix": "eu-" }));
    let (_, refused) = link(&["edit", "a", "--inbound", "user=u"], 2)?;
    assert!(refused.contains("username=VALUE"), "{refused}");

    // The link is disabled, so `link show` suggests a command to enable it. Check that this command
    // fails while the link's TLS files are missing.
    let remedy = eventually(SETTLE, || {
        let shown = link(&["show", "a"], 0)?.0;
        let remedy = shown.lines().find_map(|line| line.trim().strip_prefix("run:"));
        Ok(remedy.with_context(|| shown.clone())?.trim().to_owned())
    })?;
    on_node(node, &remedy.split(' ').skip(1).collect::<Vec<_>>(), 1)?;
    let plain = json!({ "ssl": null }).to_string();
    on_node_with(node, &["link", "edit", "a", "-f", "-"], plain.as_bytes(), 0)?;
    on_node(node, &remedy.split(' ').skip(1).collect::<Vec<_>>(), 0)?;
    let shown: Value = serde_json::from_str(&link(&["show", "a", "-o", "json"], 0)?.0)?;
    assert_eq!(shown["enable"], true, "{remedy}: {shown}");
    Ok(())
}
