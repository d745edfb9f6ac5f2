//! Edge cases in HTTP services, JWTs and imported files that have caused bugs in other brokers.

use anyhow::Result;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use cluster_tests::client::Connect;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::json;

use super::mosquitto::configure;
use super::server::{Server, respond};
use super::{connack, connect, jwt, start, user};

#[test]
fn http_auth_url_encodes_post_forms_and_appends_get_fields_to_the_existing_query() -> Result<()> {
    let form = Server::start(|_, out| respond(out, 200, json!({ "result": "allow" })))?;
    let get = Server::start(|_, out| respond(out, 200, json!({ "result": "ignore" })))?;
    let posted = format!(
        r#"url = "{}", {}, method = post
        headers.Content-Type = "application/x-www-form-urlencoded; charset=UTF-8""#,
        form.url, form.settings
    );
    let config = format!(
        r#"authentication = [
          {{ backend = http, method = get, url = "{}/in?realm=a%20b", {}, body.u = "${{username}}" }}
          {{ backend = http, {posted}, body {{ p = "${{password}}", u = "${{username}}" }} }}]
        authorization.sources = [{{ type = http, {posted}, body.t = "${{topic}}" }}]"#,
        get.url, get.settings
    );
    let cluster = start(1, &config)?;
    let node = &cluster.nodes[0];
    connect(node, &Connect { password: None, ..user("ann", "") })?.subscribe("a/+/#", 1)?;
    connect(node, &user("bob", "1 2&3"))?;
    for body in ["\r\np=&u=ann", "\r\nt=a%2F%2B%2F%23", "\r\np=1%202%263&u=bob"] {
        assert_eq!(form.count(body), 1, "{:?}", form.state.requests);
    }
    assert_eq!((get.count("GET /in?realm=a%20b&u=ann "), get.count("content-type")), (1, 0));
    Ok(())
}

#[test]
fn jwt_without_key_id_or_expiry_is_accepted_and_its_acl_applies() -> Result<()> {
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &random).unwrap();
    let [x, y] = [1..33, 33..65].map(|part| BASE64.encode(&key.public_key().as_ref()[part]));
    let keys = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] });
    let server = Server::start(move |_, out| respond(out, 200, &keys))?;
    let Server { url, settings, .. } = &server;
    let config = format!("mechanism = jwt, use_jwks = true, endpoint = {url:?}, {settings}");
    let cluster = start(1, &format!("authentication {{ {config} }}"))?;
    let claims = json!({ "acl": { "all": ["own"] } });
    let token =
        jwt::token(json!({ "alg": "ES256" }), &claims, |bytes| key.sign(&random, bytes).unwrap());
    let mut client = connect(&cluster.nodes[0], &user("ann", &token))?;
    assert_eq!(client.subscribe_with(&[("own", 1), ("other", 1)], &[])?, [1, 0x87]);
    Ok(())
}

#[test]
fn mosquitto_import_ignores_stray_whitespace_and_comments() -> Result<()> {
    let acl = "user ann \r\n \t\r\ntopic   write   a/#  \r\npattern write  last/%u";
    let Some((etc, _)) = configure(&["ann".into()], acl)? else { return Ok(()) };
    for file in ["mosquitto.conf", "passwd"].map(|name| etc.path(name)) {
        let text = std::fs::read_to_string(&file)?.replace('\n', " \r\n");
        std::fs::write(file, format!("# note: generated\n\n{text}\n\n"))?;
    }
    etc.import("mosquitto.conf", None, 0)?;
    let cluster = etc.start(1)?;
    assert_eq!(connack(&cluster.nodes[0], &user("ann", "wrong"))?, 0x86);
    let mut ann = connect(&cluster.nodes[0], &user("ann", "secret"))?;
    for (topic, code) in [("a/1", 0x10), ("last/ann", 0x10), ("b", 0x87)] {
        assert_eq!(ann.publish(topic, b"", 1)?, code, "{topic}");
    }
    Ok(())
}
