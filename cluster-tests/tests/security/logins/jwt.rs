//! JWT logins: JWKS rotation, refusals, and a token's permissions when the client is relayed.

use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64};
use cluster_tests::client::{Connect, Packet};
use cluster_tests::harness::{WAIT_TIMEOUT, eventually};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::server::{Server, respond};
use super::{connack, connect, refused, reload, reports, start, user};

pub(crate) const SECRET: &str = "planted-hmac-secret";

pub(crate) fn token<S: AsRef<[u8]>>(
    header: Value,
    claims: &Value,
    sign: impl Fn(&[u8]) -> S,
) -> String {
    let signed = [&header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

pub(crate) fn hs256(claims: &Value) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    token(json!({ "alg": "HS256" }), claims, |bytes| hmac::sign(&key, bytes))
}

fn key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn signed_by(id: u8, claims: &Value) -> Connect {
    user(
        "ann",
        &token(json!({ "alg": "EdDSA", "kid": id.to_string() }), claims, |bytes| {
            key(id).sign(bytes)
        }),
    )
}

#[test]
fn jwt_login_accepts_only_valid_tokens_across_jwks_rotation_and_outage() -> Result<()> {
    let current = Arc::new(Mutex::new(1_u8));
    let served = current.clone();
    let server = Server::start(move |_, out| {
        let id = *served.lock().unwrap();
        let x = BASE64.encode(key(id).public_key());
        respond(
            out,
            200,
            json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x }] }),
        )
    })?;
    let Server { url, settings, .. } = &server;
    let config = |interval: u32| {
        format!(
            r#"authentication {{ mechanism = jwt, use_jwks = true, endpoint = "{url}", {settings}
           refresh_interval = {interval}, verify_claims.aud = mqtt }}"#
        )
    };
    let mut cluster = start(1, &config(3_600))?;
    let (node, good) = (&mut cluster.nodes[0], json!({ "aud": ["web", "mqtt"] }));
    connect(node, &signed_by(1, &good))?;
    refused(node, &signed_by(1, &json!({ "aud": "web" })), 0x86, "the claim `aud`")?;
    refused(node, &signed_by(1, &json!({ "aud": "mqtt", "exp": 1 })), 0x86, "the token expired")?;
    refused(
        node,
        &user("ann", &token(json!({ "alg": "none" }), &good, |_| "")),
        0x86,
        "algorithm none",
    )?;
    *current.lock().unwrap() = 2;
    connect(node, &signed_by(2, &good))?;
    refused(node, &signed_by(1, &good), 0x86, "signed with an unknown key")?;
    server.set_down(true);
    node.write_config(&config(1))?;
    reload(node)?;
    refused(node, &signed_by(3, &good), 0x88, "no JWKS from")?;
    reports(node, "/alarms", "auth_service_failing")?;
    connect(node, &signed_by(2, &good))?;
    *current.lock().unwrap() = 3;
    server.set_down(false);
    eventually(WAIT_TIMEOUT, || {
        ensure!(connack(node, &signed_by(2, &good))? == 0x86, "the removed key still works");
        Ok(())
    })?;
    assert!(!node.log().contains("eyJ"), "{}", node.log());
    Ok(())
}

#[test]
fn jwks_without_a_usable_key_raises_the_alarm_and_withdraws_the_last_keys() -> Result<()> {
    let curve = Arc::new(Mutex::new("Ed25519"));
    let served = curve.clone();
    let server = Server::start(move |_, out| {
        let (curve, x) = (*served.lock().unwrap(), BASE64.encode(key(1).public_key()));
        respond(out, 200, json!({ "keys": [{ "kty": "OKP", "crv": curve, "kid": "1", "x": x }] }))
    })?;
    let Server { url, settings, .. } = &server;
    let config = format!("mechanism = jwt, use_jwks = true, endpoint = {url:?}, {settings}");
    let cluster = start(1, &format!("authentication {{ {config} }}"))?;
    let (node, claims) = (&cluster.nodes[0], json!({}));
    connect(node, &signed_by(1, &claims))?;
    *curve.lock().unwrap() = "Ed448";
    refused(node, &signed_by(2, &claims), 0x86, "the JWKS has no signing key")?;
    assert_eq!(connack(node, &signed_by(1, &claims))?, 0x86);
    reports(node, "/alarms", "auth_service_failing")?;
    *curve.lock().unwrap() = "Ed25519";
    eventually(WAIT_TIMEOUT, || connect(node, &signed_by(1, &claims))).map(drop)
}

#[test]
fn jwt_acl_and_expiry_apply_to_a_relayed_client_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (rules, secret) = (dir.path().join("acl.conf"), dir.path().join("secret"));
    std::fs::write(&rules, "{deny, all}.")?;
    std::fs::write(&secret, format!("{SECRET}\n"))?;
    let config = format!(
        "authorization.sources.path = {rules:?}\n\
         authentication {{ mechanism = jwt, from = username, secret = \"file://{}\" }}",
        secret.display()
    );
    let mut cluster = start(2, &config)?;
    let login = |id, claims: Value| Connect::new(id).login(&hs256(&claims), "").persistent();
    let ann = |topics: &[&str], exp: u64| {
        login("ann", json!({ "sub": "ann", "exp": exp, "acl": { "all": topics } }))
    };
    connect(&cluster.nodes[0], &ann(&["a", "b"], 1 << 33))?
        .subscribe_with(&[("a", 1), ("b", 1)], &[])?;
    cluster.nodes[0].stop()?;
    cluster.nodes[0].start()?;
    let (home, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    reload(home)?;
    let mut root = eventually(WAIT_TIMEOUT, || {
        connect(other, &login("root", json!({ "is_superuser": true })))
    })?;
    root.subscribe("will", 1)?;
    assert_eq!(connack(other, &login("ann", json!({ "sub": "eve" })))?, 0x87);
    let mut client = connect(other, &ann(&["a"], 1 << 33))?;
    let shown = home.rest().get("/clients/ann")?.expect(200)?;
    assert!(shown["via"] == *other.options.name && shown["username"] == "ann", "{shown}");
    assert_eq!(client.publish("b", b"", 1)?, 0x87);
    root.publish("b", b"revoked", 1)?;
    root.publish("a", b"kept", 1)?;
    assert_eq!(client.payload()?, b"kept");
    let mut client = eventually(WAIT_TIMEOUT, || {
        let soon = std::time::UNIX_EPOCH.elapsed()?.as_secs() + 2;
        connect(other, &ann(&["will"], soon).will("will", b"gone", 1, false))
    })?;
    assert!(matches!(
        client.expect_close(WAIT_TIMEOUT)?.pop(),
        Some(Packet::Disconnect { code: 0x87, .. })
    ));
    assert_eq!(root.payload()?, b"gone");
    assert!(!(home.log() + &other.log()).contains("eyJ"));
    Ok(())
}

#[test]
fn jwt_is_verified_with_a_public_key_file_that_can_be_reloaded() -> Result<()> {
    // The fixed prefix of an Ed25519 SubjectPublicKeyInfo (RFC 8410) fills whole base64 groups, so
    // the encoded key can simply be appended.
    let pem = |id| {
        let key = BASE64_STANDARD.encode(key(id).public_key());
        format!("-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA{key}\n-----END PUBLIC KEY-----\n")
    };
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("issuer.pem");
    std::fs::write(&file, pem(1))?;
    let cluster = start(
        1,
        &format!(
            "authentication {{ mechanism = jwt, algorithm = public-key, public_key = {file:?} }}"
        ),
    )?;
    let (node, claims) = (&cluster.nodes[0], json!({}));
    connect(node, &signed_by(1, &claims))?;
    assert_eq!(connack(node, &signed_by(2, &claims))?, 0x86);
    let in_milliseconds = json!({ "exp": 1_700_000_000_000_u64 });
    refused(node, &signed_by(1, &in_milliseconds), 0x86, "the token expired")?;
    std::fs::write(&file, pem(2))?;
    reload(node)?;
    connect(node, &signed_by(2, &claims))?;
    assert_eq!(connack(node, &signed_by(1, &claims))?, 0x86);
    Ok(())
}

#[test]
fn client_with_expired_jwt_stays_connected_without_rights_if_so_configured() -> Result<()> {
    let config = format!(
        "authentication = [{{ mechanism = jwt, algorithm = hmac-based, secret = {SECRET:?}
           disconnect_after_expire = false, deny_after_expire = true }}]"
    );
    let cluster = start(1, &config)?;
    let mut client = eventually(WAIT_TIMEOUT, || {
        let claims = json!({ "exp": std::time::UNIX_EPOCH.elapsed()?.as_secs() + 3 });
        let login = user("ann", &hs256(&claims)).will("status", b"offline", 1, false);
        let mut client = connect(&cluster.nodes[0], &login)?;
        ensure!(client.publish("t", b"", 1)? < 0x80, "expired already");
        Ok(client)
    })?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(client.publish("t", b"", 1)? == 0x87, "it may still publish");
        Ok(())
    })?;
    assert_eq!(client.subscribe_with(&[("t", 0)], &[])?, [0x87]);
    let claims = json!({ "exp": std::time::UNIX_EPOCH.elapsed()?.as_secs() + 3_600 });
    let mut watcher = connect(&cluster.nodes[0], &user("bob", &hs256(&claims)))?;
    watcher.subscribe("status", 1)?;
    drop(client);
    assert_eq!(watcher.payload()?, b"offline", "the will outlives the token");
    Ok(())
}

#[test]
fn session_with_an_expired_jwt_keeps_its_subscription_through_a_restart() -> Result<()> {
    let config = format!(
        "authentication = [{{ mechanism = jwt, algorithm = hmac-based, secret = {SECRET:?}
           disconnect_after_expire = false, deny_after_expire = true }}]"
    );
    let mut cluster = start(1, &config)?;
    let node = &mut cluster.nodes[0];
    let login = |name: &str, valid_s: u64| {
        let claims = json!({ "exp": std::time::UNIX_EPOCH.elapsed()?.as_secs() + valid_s });
        anyhow::Ok(user(name, &hs256(&claims)).persistent())
    };
    let mut client = eventually(WAIT_TIMEOUT, || {
        let mut client = connect(node, &login("ann", 3)?)?;
        ensure!(client.subscribe_with(&[("t", 1)], &[])? == [1], "expired already");
        Ok(client)
    })?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(client.publish("other", b"", 1)? == 0x87, "it may still publish");
        Ok(())
    })?;
    node.stop()?;
    node.start()?;
    assert_eq!(connect(node, &login("bob", 3_600)?)?.publish("t", b"kept", 1)?, 0);
    assert_eq!(connect(node, &login("ann", 3_600)?)?.payload()?, b"kept");
    Ok(())
}
