//! Imports EMQX 4: its flat `key = value` lines, and the JSON export of 4.3 and 4.4.

use std::path::Path;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use spanmq_access::RuleOwner;
use spanmq_config::emqx_rules;

use super::draft::{Draft, Level};
use super::emqx::{NO_EXPORT, same_behaviour};
use super::rule_sets::{self, RuleSets};
use super::{lines, locate, read, variables};

/// Listener settings that only tune performance and do not restrict access.
const TUNING: &str = "acceptors active_n allow_origin_absence backlog buffer check_origins compress deflate_opts dhfile \
    fail_if_no_subprotocol gc_after_handshake high_watermark honor_cipher_order idle_timeout max_frame_size mqtt_piggyback nodelay \
    proxy_protocol_timeout recbuf reuse_sessions reuseaddr secure_renegotiate send_timeout send_timeout_close sndbuf \
    supported_subprotocols tls_versions tune_buffer verify_protocol_header";

const OTHER_MEANING: &str = "a rule has `${`, which is a placeholder only here, or %cida or %cna, \
    which are placeholders only in EMQX 4";

pub(super) fn convert(
    text: &str,
    folder: &Path,
    export: Option<&Path>,
    keep_paths: bool,
) -> anyhow::Result<Draft> {
    let (mut draft, mut all) = (Draft::new(), text.to_owned());
    for path in lines(text).filter_map(|(_, line)| line.strip_prefix("include ")) {
        let found = locate(folder, path.trim())
            .with_context(|| format!("cannot find {path}; put it next to emqx.conf"))?;
        all += &format!("\n{}", read(&found)?);
    }
    let mut sources = Vec::new();
    match export {
        Some(path) => {
            exported(&mut draft, path, &mut sources).with_context(|| path.display().to_string())?
        }
        None => draft.note(Level::Action, "emqx_auth_mnesia", NO_EXPORT),
    }
    draft.set("listeners.tcp.default.enable", false);
    let pairs = lines(&all).filter_map(|(_, line)| line.split_once('='));
    let mut pairs =
        Vec::from_iter(pairs.map(|(key, value)| (key.trim().into(), value.trim().into())));
    let environment = variables::environment(folder)?;
    variables::apply(&mut draft, json!({}), &environment)?;
    pairs.extend(environment.keys());
    let mut rule_file = None;
    for (key, value) in pairs {
        match key.as_str() {
            "acl_file" => rule_file = Some(json!({ "type": "file", "path": value })),
            key => setting(&mut draft, key, &value),
        }
    }
    sources.extend(rule_file);
    draft.set("authorization.sources", sources);
    let original = |path: &str| std::fs::read(locate(folder, path)?).ok();
    draft.convert_rule_files(original, |draft, name, rules| {
        emqx_rules::topics(rules).into_iter().any(means_something_else).then(|| {
            draft.note(Level::Action, name, OTHER_MEANING);
            draft.deny_all(name)
        })
    });
    same_behaviour(&mut draft);
    draft.note(
        Level::Action,
        "plugins/*.conf",
        "not imported; set up HTTP or JWT as described in docs/authentication.md. An HTTP \
         service must answer in the format of EMQX 5",
    );
    Ok(draft.finish(folder, keep_paths, |_| None))
}

fn means_something_else(topic: &str) -> bool {
    topic.contains("${") || topic.split('/').any(|level| ["%cida", "%cna"].contains(&level))
}

fn setting(draft: &mut Draft, key: &str, value: &str) {
    let ours = match key.split('.').collect::<Vec<_>>()[..] {
        [section @ ("node" | "cluster" | "rpc"), ..] => {
            return draft.note(
                Level::Dropped,
                section,
                "set by the flags of `spanmq start` on each node",
            );
        }
        ["zone", "external", "acl_deny_action"] => "authorization.deny_action".to_owned(),
        [.., "allow_anonymous"] if value == "false" => return,
        [.., "allow_anonymous"] => {
            return draft.note(Level::Action, key, "left off, because a plugin may have restricted it; set allow_anonymous = true if you want it");
        }
        [
            "zone",
            "external",
            "enable_acl"
            | "enable_ban"
            | "enable_stats"
            | "force_gc_policy"
            | "force_shutdown_policy",
        ] => {
            return draft.note(
                Level::Dropped,
                key,
                "rules and bans always apply, and the node manages its memory itself",
            );
        }
        ["zone", "external", "enable_flapping_detect"] => "flapping_detect.enable".to_owned(),
        ["flapping_detect_policy"] => {
            let settings =
                ["max_count", "window_time", "ban_time"].into_iter().zip(value.split(','));
            return settings.for_each(|(name, part)| {
                draft.set(&format!("flapping_detect.{name}"), part.trim())
            });
        }
        [name @ ("crl_cache_http_timeout" | "crl_cache_refresh_interval")] => {
            name.replacen("cache_", "cache.", 1)
        }
        ["zone", "external", name] => format!("mqtt.{name}"),
        ["listener", kind, name, ref rest @ ..] => {
            let at =
                format!("listeners.{kind}.{}", if name == "external" { "default" } else { name });
            return listener_setting(draft, &at, rest, key, value);
        }
        _ => key.to_owned(),
    };
    draft.set(&ours, value);
}

fn listener_setting(draft: &mut Draft, at: &str, rest: &[&str], key: &str, value: &str) {
    let ours = match rest {
        [] => return draft.set(at, json!({ "enable": true, "bind": value })),
        ["peer_cert_as_username"] => "mqtt.peer_cert_as_username".to_owned(),
        ["access", number] => format!("{at}.access_rules.{number}"),
        ["rate_limit"] => {
            return draft.set(&format!("{at}.bytes_rate"), value.replace(',', "/"));
        }
        ["ciphers"] => return draft.note_ciphers(key, value),
        ["key_password"] => format!("{at}.ssl_options.password"),
        ["tls_versions"] if value == "tlsv1.3" => format!("{at}.ssl_options.versions"),
        [
            name @ ("keyfile"
            | "certfile"
            | "cacertfile"
            | "verify"
            | "depth"
            | "fail_if_no_peer_cert"
            | "handshake_timeout"
            | "enable_crl_check"),
        ] => format!("{at}.ssl_options.{name}"),
        [name @ ("mqtt_path" | "check_origin_enable")] => format!("{at}.websocket.{name}"),
        [
            name @ ("max_connections" | "proxy_protocol" | "mountpoint" | "max_conn_rate" | "zone"),
        ] => format!("{at}.{name}"),
        [name, ..] if TUNING.split(' ').any(|it| it == *name) => {
            return draft.note(Level::Dropped, key, "the node tunes sockets and TLS itself");
        }
        _ => format!("{at}.{}", rest.join(".")),
    };
    draft.set(&ours, value);
}

fn exported(draft: &mut Draft, path: &Path, sources: &mut Vec<Value>) -> anyhow::Result<()> {
    let export: Value =
        serde_json::from_str(&read(path)?).context("expected the JSON export of EMQX 4")?;
    let version = export["version"].as_str().unwrap_or_default();
    ensure!(
        ["4.3", "4.4"].iter().any(|known| version.starts_with(known)),
        "expected an export of EMQX 4.3 or 4.4"
    );
    // Treat a user or ACL table that is missing from the export as empty.
    let [users, rules] = ["auth_mnesia", "acl_mnesia"]
        .map(|table| export[table].as_array().map_or(&[][..], Vec::as_slice));
    let users = users.iter().map(user).collect::<Option<Vec<_>>>();
    let users =
        users.context("a user is not in the format of EMQX 4.3 or 4.4, with an MD5 or SHA hash")?;
    let mut kinds: Vec<_> = users.iter().map(|(kind, _)| *kind).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let chain = kinds.into_iter().map(|kind @ (id_type, hash)| {
        let users: Value = users.iter().filter(|user| user.0 == kind).map(|user| user.1.clone()).collect();
        json!({
            "user_id_type": id_type,
            "bootstrap_file": draft.add_file(&format!("users-by-{id_type}.json"), format!("{users:#}\n")),
            "bootstrap_type": "hash",
            "password_hash_algorithm": { "name": hash, "salt_position": "prefix" },
        })
    });
    let chain = chain.collect();
    super::emqx::set_chain(draft, chain);
    exported_rules(draft, rules, sources)?;
    let bans =
        export["blacklist"].as_array().into_iter().flatten().map(ban).collect::<Option<Vec<_>>>();
    draft.add_bans(&bans.context("a ban is not in the format of EMQX 4.3 or 4.4")?)?;
    for (name, part) in export.as_object().into_iter().flatten() {
        if !name.ends_with("_mnesia")
            && name != "blacklist"
            && part.as_array().is_some_and(|items| !items.is_empty())
        {
            draft.note(Level::Action, name, "this part of the export is not imported");
        }
    }
    Ok(())
}

fn exported_rules(
    draft: &mut Draft,
    rules: &[Value],
    sources: &mut Vec<Value>,
) -> anyhow::Result<()> {
    let mut rules: Vec<_> = rules.iter().collect();
    rules.sort_by_key(|rule| std::cmp::Reverse(rule["created_at"].as_u64()));
    let mut sets = RuleSets::default();
    for json in &rules {
        let (owner, rule) = rule(json).context("a rule is not in the format of EMQX 4.3 or 4.4")?;
        ensure!(!rule["topic"].as_str().is_some_and(means_something_else), OTHER_MEANING);
        sets.push(owner, rule);
    }
    if !rules.is_empty() {
        sources.push(json!({ "type": "built_in_database", "bootstrap_file": sets.write(draft) }));
        draft.note(
            Level::Action,
            rule_sets::FILE,
            "ordered by client ID, username, all, each newest first; check rules that overlap",
        );
    }
    Ok(())
}

/// Converts an exported user to its ID type, hash algorithm and user file entry. EMQX stores the
/// password as four bytes of salt, followed by the digest in hex.
fn user(json: &Value) -> Option<((&str, &'static str), Value)> {
    let stored = BASE64_STANDARD.decode(json["password"].as_str()?).ok()?;
    let (salt, hash) = stored.split_at_checked(4)?;
    let (_, name) = [(32, "md5"), (40, "sha"), (64, "sha256"), (128, "sha512")]
        .into_iter()
        .find(|(digits, _)| *digits == hash.len())?;
    let id_type = json["type"].as_str().filter(|kind| ["clientid", "username"].contains(kind))?;
    let hash = str::from_utf8(hash).ok()?;
    Some((
        (id_type, name),
        json!({ "user_id": json["login"], "password_hash": hash, "salt_base64": BASE64_STANDARD.encode(salt) }),
    ))
}

fn rule(json: &Value) -> Option<(RuleOwner<'_>, Value)> {
    let owner = match json["type"].as_str()? {
        "all" => RuleOwner::All,
        "clientid" => RuleOwner::Client(json["type_value"].as_str()?),
        "username" => RuleOwner::User(json["type_value"].as_str()?),
        _ => return None,
    };
    let action = match json["action"].as_str()? {
        "pub" => "publish",
        "sub" => "subscribe",
        "pubsub" => "all",
        other => other,
    };
    let (permission, topic) = (json["access"].as_str()?, json["topic"].as_str()?);
    Some((owner, json!({ "permission": permission, "action": action, "topic": topic })))
}

fn ban(json: &Value) -> Option<[String; 6]> {
    let (kind, who) = json["who"].as_object()?.iter().next()?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Some([
        kind.clone(),
        who.as_str()?.to_owned(),
        text(&json["by"]),
        text(&json["reason"]),
        text(&json["at"]),
        text(&json["until"]),
    ])
}
