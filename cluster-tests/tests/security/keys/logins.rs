//! The keys of authentication and authorization for MQTT clients.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually};
use ring::{digest, pbkdf2};
use serde_json::{Value, json};

use super::{Case, ENCRYPTED_KEY, Section, run};
use crate::logins::jwt::{SECRET, hs256};
use crate::logins::server::{Server, respond};

const OPEN: &str = "allow_anonymous = true\n";

/// An HTTP service that allows everything.
pub(super) fn service() -> Result<Arc<Server>> {
    Server::start(|_, out| respond(out, 200, json!({ "result": "allow" }))).map(Arc::new)
}

fn is_admitted(node: &Node, connect: &Connect) -> Result<bool> {
    let (_, answer) = Client::try_connect(node.mqtt_port(), connect)?;
    Ok(matches!(answer, Packet::ConnAck { code: 0, .. }))
}

fn ann(node: &Node) -> Result<bool> {
    is_admitted(node, &Connect::new("device").login("ann", "planted"))
}

fn may_publish(node: &Node) -> Result<bool> {
    Ok(Client::simple(node.mqtt_port(), "")?.publish("t", b"", 1)? < 0x80)
}

pub(super) fn cases(server: &Server) -> Result<Vec<Case>> {
    let mut all = Vec::new();
    let template = "authentication = [{ HERE }]".to_owned();
    let mut section = Section { all: &mut all, prefix: "authentication[].", template };
    passwords(&mut section, server)?;
    tokens(&mut section);
    others(&mut Section { all: &mut all, prefix: "", template: "HERE".into() });
    let rules = format!("path = {}", server.file("acl.conf", "{allow, all, all, [\"t\"]}.")?);
    let sets =
        json!({ "all": { "rules": [{ "permission": "allow", "action": "all", "topic": "t" }] } });
    let sets = format!("bootstrap_file = {}", server.file("sets.json", &sets.to_string())?);
    let template = format!("{OPEN}authorization.sources = [{{ HERE }}]");
    let mut section = Section { all: &mut all, prefix: "authorization.sources[].", template };
    section.add(
        (&format!("path = {}", server.file("none.conf", "{deny, all}.")?), &rules),
        true,
        may_publish,
    );
    section.add((&rules, "enable = false"), false, may_publish);
    // This comes last, because the sets stay in the cluster.
    section.add(("type = built_in_database", &sets), true, may_publish);
    Ok(all)
}

fn passwords(section: &mut Section<'_>, server: &Server) -> Result<()> {
    let plain =
        format!("bootstrap_file = {}", server.file("plain.csv", "user_id,password\nann,planted")?);
    section.add(("", &plain), true, ann);
    section.add((&plain, "enable = false"), false, ann);
    section.add((&plain, "user_id_type = clientid"), false, ann);
    let sha = |algorithm, text: &str| digest::digest(algorithm, text.as_bytes()).as_ref().to_vec();
    let derived = |algorithm, iterations, length| {
        let (mut key, iterations) = (vec![0; length], NonZeroU32::new(iterations).unwrap());
        pbkdf2::derive(algorithm, iterations, b"salt", b"planted", &mut key);
        key
    };
    let (hashed, pbkdf2) =
        ("bootstrap_type = hash", "bootstrap_type = hash, password_hash_algorithm.name = pbkdf2");
    let hashes = [
        ("", hashed, sha(&digest::SHA256, "saltplanted")),
        (hashed, "password_hash_algorithm.name = sha512", sha(&digest::SHA512, "saltplanted")),
        (
            hashed,
            "password_hash_algorithm.salt_position = suffix",
            sha(&digest::SHA256, "plantedsalt"),
        ),
        (
            pbkdf2,
            "password_hash_algorithm.mac_fun = sha512",
            derived(pbkdf2::PBKDF2_HMAC_SHA512, 4_096, 64),
        ),
        (
            pbkdf2,
            "password_hash_algorithm.iterations = 9",
            derived(pbkdf2::PBKDF2_HMAC_SHA256, 9, 32),
        ),
        (
            pbkdf2,
            "password_hash_algorithm.dk_length = 16",
            derived(pbkdf2::PBKDF2_HMAC_SHA256, 4_096, 16),
        ),
    ];
    for (number, (base, setting, hash)) in hashes.into_iter().enumerate() {
        let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        let file = server.file(
            &format!("{number}.csv"),
            &format!("user_id,password_hash,salt\nann,{hash},salt"),
        )?;
        section.add((&format!("bootstrap_file = {file}\n{base}"), setting), true, ann);
    }
    Ok(())
}

fn tokens(section: &mut Section<'_>) {
    let login = |claims: Value| Connect::new("device").login("ann", &hs256(&claims));
    let admits = move |claims: Value| move |node: &Node| is_admitted(node, &login(claims.clone()));
    let jwt = format!("mechanism = jwt, secret = {SECRET}");
    section.add((&jwt, "secret = other"), false, admits(json!({})));
    let encoded = format!("mechanism = jwt, secret = {:?}", BASE64_STANDARD.encode(SECRET));
    section.add((&encoded, "secret_base64_encoded = true"), true, admits(json!({})));
    let soon = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 1_800;
    section.add((&jwt, "leeway = 1h"), true, admits(json!({ "nbf": soon })));
    section.add((&jwt, "acl_claim_name = rights"), true, move |node| {
        let connect = login(json!({ "rights": { "all": ["t"] } }));
        Ok(Client::connect(node.mqtt_port(), &connect)?.0.publish("t", b"", 1)? < 0x80)
    });
}

fn others(section: &mut Section<'_>) {
    let anonymous = |node: &Node| is_admitted(node, &Connect::new("device"));
    section.add(("", "allow_anonymous = true"), true, anonymous);
    section.add((OPEN, "authorization.no_match = allow"), true, may_publish);
    section.add((OPEN, "authorization.deny_action = disconnect"), false, |node| {
        Ok(Client::simple(node.mqtt_port(), "")?.publish("t", b"", 1).is_ok())
    });
    section.add((OPEN, "authorization.denied_will = drop"), true, |node| {
        is_admitted(node, &Connect::new("device").will("t", b"", 0, false))
    });
    // Whether a client that has logged in three times is still refused a moment later.
    let is_banned = move |node: &Node| {
        for _ in 0..3 {
            anonymous(node)?;
            std::thread::sleep(Duration::from_millis(150));
        }
        let is_listed = |_| {
            std::thread::sleep(Duration::from_millis(100));
            node.rest().get("/banned").is_ok_and(|it| it.text.contains("device"))
        };
        let refused = || if anonymous(node)? { Err(anyhow::anyhow!("admitted")) } else { Ok(()) };
        Ok((0..15).any(is_listed) && eventually(WAIT_TIMEOUT, refused).is_ok())
    };
    let on = format!("{OPEN}flapping_detect {{ enable = true, max_count = 2 }}");
    for setting in ["enable = false", "max_count = 9", "window_time = 100ms"] {
        section.add((&on, &format!("flapping_detect.{setting}")), false, is_banned);
    }
    section.add((&on, "flapping_detect.ban_time = 3650d"), true, move |node| {
        anyhow::ensure!(is_banned(node)?);
        let bans = node.rest().get("/banned")?.expect(200)?;
        let year = |field: &str| bans["data"][0][field].as_str().unwrap()[..4].parse::<u32>();
        Ok(year("until")? > year("at")? + 1)
    });
}

/// Makes the node ask its service about each of `names`. Returns whether all were allowed.
fn ask(node: &Node, is_login: bool, names: &[&str]) -> Result<bool> {
    let mut client = (!is_login).then(|| Client::simple(node.mqtt_port(), "device")).transpose()?;
    names.iter().try_fold(true, |all, name| {
        // Let an answer with a short lifetime leave the cache.
        std::thread::sleep(Duration::from_millis(20));
        let is_allowed = match &mut client {
            Some(client) => client.publish(name, b"", 1)? < 0x80,
            None => is_admitted(node, &Connect::new(name).login(name, "planted"))?,
        };
        Ok(is_allowed && all)
    })
}

/// A probe for whether a repeated question is answered from a cache, with another one in between.
fn is_cached(server: &Arc<Server>, is_login: bool) -> impl Fn(&Node) -> Result<bool> + use<> {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let server = server.clone();
    move |node| {
        let number = RUNS.fetch_add(1, Ordering::Relaxed);
        let [first, second] = ["first", "second"].map(|it| format!("{it}/{number}/end"));
        anyhow::ensure!(ask(node, is_login, &[&first, &second, &first])?, "{}", node.log());
        Ok(server.count(&first) == 1)
    }
}

pub(super) fn service_cases(server: &Arc<Server>) -> Result<Vec<Case>> {
    let (mut all, Server { url, settings, .. }) = (Vec::new(), &**server);
    let authentication =
        r#"authentication = [{ backend = http, body.name = "${username}", HERE }]"#;
    let authorization = format!(
        r#"{OPEN}authorization.sources = [{{ type = http, body.name = "${{topic}}", HERE }}]"#
    );
    let working = format!("url = {url:?}, {settings}");
    for (is_login, prefix, template, cache) in [
        (true, "authentication[].", authentication, "authentication_settings.node_cache."),
        (false, "authorization.sources[].", &authorization, "authorization.node_cache."),
    ] {
        requests(
            &mut Section { all: &mut all, prefix, template: template.into() },
            server,
            is_login,
        )?;
        let service = template.replace("HERE", &working);
        let template = format!(
            "{service}\nauthorization.cache.enable = false\n{} {{ HERE }}",
            cache.trim_end_matches('.')
        );
        let mut section = Section { all: &mut all, prefix: cache, template };
        for setting in ["enable = false", "cache_ttl = 1ms", "max_count = 1", "max_memory = 1"] {
            section.add(("enable = true", setting), false, is_cached(server, is_login));
        }
    }
    let template = authorization.replace("HERE", &working) + "\nauthorization.cache { HERE }";
    let mut section = Section { all: &mut all, prefix: "authorization.cache.", template };
    for setting in ["enable = false", "ttl = 1ms", "max_size = 1", "excludes = [\"first/#\"]"] {
        section.add(("", setting), false, is_cached(server, false));
    }
    Ok(all)
}

fn requests(section: &mut Section<'_>, server: &Arc<Server>, is_login: bool) -> Result<()> {
    let Server { url, settings, dir, .. } = &**server;
    let working = format!("url = {url:?}, {settings}");
    for (setting, part) in [
        (&*format!("url = \"{url}/marked\""), "/marked"),
        ("method = get", "GET /"),
        ("body = { marked = yes }", "\"marked\""),
        ("headers.x-marked = yes", "x-marked"),
        ("ssl.versions = [tlsv1.2]", "TLSv1_2"),
    ] {
        let server = server.clone();
        section.add((&working, setting), true, move |node| {
            let before = server.count(part);
            Ok(ask(node, is_login, &["ann"])? && server.count(part) > before)
        });
    }
    let [ca, own, key] = ["cacertfile", "certfile", "keyfile"]
        .map(|name| format!("ssl.{name} = {:?}", dir.path().join(name)));
    let encrypted =
        format!("{ca}, {own}, ssl.keyfile = {}", server.file("encrypted", ENCRYPTED_KEY)?);
    for (base, setting, expected) in [
        (format!("{own}, {key}"), &*ca, true),
        (format!("{own}, {key}"), "ssl.verify = verify_none", true),
        (format!("{ca}, {key}"), &own, true),
        (format!("{ca}, {own}"), &key, true),
        (encrypted, "ssl.password = planted", true),
        (settings.clone(), "ssl.server_name_indication = other", false),
    ] {
        let base = format!("url = {url:?}, {base}");
        section.add((&base, setting), expected, move |node| ask(node, is_login, &["ann"]));
    }
    let plain = format!("url = {:?}", url.replace("https", "http"));
    section.add((&plain, "ssl.enable = true"), false, |_| Ok(true));
    Ok(())
}

#[test]
fn each_key_of_users_tokens_and_rules_has_an_effect() -> Result<()> {
    let service = service()?;
    run("", cases(&service)?)
}

#[test]
fn each_key_of_http_services_and_their_caches_has_an_effect() -> Result<()> {
    let service = service()?;
    run("", service_cases(&service)?)
}
