//! Single sign-on with real nodes: unverified addresses, and logins that an administrator ends.

use std::io::{BufRead as _, BufReader, Read};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use cluster_tests::harness::{
    Cluster, Node, NodeOptions, RestResponse, WAIT_TIMEOUT, command, eventually,
};
use serde_json::{Value, json};

use crate::logins::server::{Server, respond};

const PASSWORD: &str = "correct horse";
const VERIFIER: &str = "0123456789012345678901234567890123456789012";

/// A provider whose one answer is its discovery document, a token for `ann` and her user info.
struct Provider {
    server: Server,
    /// The provider's URL, and `email_verified` in the ID token and in the user info.
    state: Arc<Mutex<(String, Value, Value)>>,
}

impl Provider {
    fn start() -> Result<Self> {
        let state = Arc::new(Mutex::new((String::new(), Value::Null, Value::Null)));
        let shared = state.clone();
        let server = Server::start_with(false, move |_, out| {
            let (url, in_token, in_info) = shared.lock().unwrap().clone();
            let nonce =
                ring::digest::digest(&ring::digest::SHA256, format!("nonce {VERIFIER}").as_bytes());
            let claims = json!({
                "iss": url, "aud": "mq", "sub": "7", "exp": 1_u64 << 33, "nonce": BASE64.encode(nonce),
                "preferred_username": "ann", "email": "ann@example.org", "email_verified": in_token,
            });
            let answer = json!({
                "issuer": url, "authorization_endpoint": url, "token_endpoint": url,
                "userinfo_endpoint": url, "sub": "7", "email_verified": in_info,
                "id_token": format!("h.{}.s", BASE64.encode(claims.to_string())), "access_token": "a",
            });
            respond(out, 200, answer)
        })?;
        state.lock().unwrap().0.clone_from(&server.url);
        Ok(Self { server, state })
    }

    fn cluster(&self, size: usize) -> Result<Cluster> {
        let config = Some(format!(
            r#"dashboard.default_password = "{PASSWORD}"
            dashboard.oidc {{ issuer = {:?}, cacertfile = {:?}, client_id = mq
              role_claim = email, administrators = ["ann@example.org"] }}"#,
            self.server.url,
            self.server.dir.path().join("cacertfile")
        ));
        Cluster::start_with("sso", size, &NodeOptions { config, ..NodeOptions::default() })
    }
}

fn log_in(node: &Node) -> Result<RestResponse> {
    let callback = "https://ui.example/login/callback";
    let body =
        json!({ "authorization_code": "c", "code_verifier": VERIFIER, "redirect_uri": callback });
    node.rest().post("/login/oidc", &body)
}

/// Opens `/events`, or returns the status of the refusal. Reading fails after [`WAIT_TIMEOUT`].
fn events(node: &Node, token: &str) -> Result<Result<impl Read + use<>, u16>> {
    let config = ureq::Agent::config_builder().timeout_global(Some(WAIT_TIMEOUT));
    let agent: ureq::Agent = config.http_status_as_error(false).build().into();
    let request = agent.get(format!("http://{}/api/v5/events", node.addresses().api));
    let answer = request.header("authorization", format!("Bearer {token}")).call()?;
    Ok(match answer.status().as_u16() {
        200 => Ok(answer.into_body().into_reader()),
        status => Err(status),
    })
}

#[test]
fn unverified_address_gives_no_role() -> Result<()> {
    let provider = Provider::start()?;
    let cluster = provider.cluster(1)?;
    for (in_token, in_info, status, part) in [
        (json!(true), Value::Null, 200, "administrator"),
        (Value::Null, Value::Null, 200, "administrator"),
        (json!(false), Value::Null, 403, "has not verified"),
        (json!("false"), json!(true), 403, "has not verified"),
        (Value::Null, json!(false), 403, "has not verified"),
    ] {
        *provider.state.lock().unwrap() = (provider.server.url.clone(), in_token, in_info);
        log_in(&cluster.nodes[0])?.expect_text(status, part)?;
    }
    Ok(())
}

#[test]
fn administrator_ends_the_logins_and_streams_of_other_users_on_all_nodes() -> Result<()> {
    let provider = Provider::start()?;
    let mut cluster = provider.cluster(3)?;
    let [n1, n2, n3] = &mut cluster.nodes[..] else { panic!("three nodes") };
    let api = format!("http://{}", n1.addresses().api);
    let env = [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", PASSWORD)];
    let users = |words: &[&str], code| command(&[&["users"], words].concat(), &env, b"", code);
    let admin = n1.rest().login("admin", PASSWORD)?;
    admin.post("/users", &json!({ "username": "bob", "password": PASSWORD }))?.expect(200)?;
    let bob = n2.rest().login("bob", PASSWORD)?;
    let answer = log_in(n2)?.expect(200)?;
    let ann = answer["token"].as_str().context("no token")?;
    let (listed, _) = users(&["logins"], 0)?;
    assert!(listed.contains("oidc:ann") && listed.contains("bob"), "{listed}");
    n3.kill();

    let mut stream = BufReader::new(events(n2, ann)?.ok().context("no stream")?);
    assert!(stream.read_line(&mut String::new())? > 0);
    // The node that was killed may have been the leader.
    eventually(WAIT_TIMEOUT, || admin.put("/users/bob", &json!({}))?.expect(200))?;
    let (_, said) = users(&["logout", "oidc:ann", "--timeout", "60s"], 0)?;
    assert!(said.contains("n3@"), "the node that is down is named: {said}");
    assert_eq!(events(n2, ann)?.err(), Some(401));
    stream.read_to_end(&mut Vec::new())?;
    bob.get("/users")?.expect(200)?;
    n3.start()?;
    assert_eq!(events(n3, ann)?.err(), Some(401));

    admin.post("/logout", &json!({ "username": "bob" }))?.expect(204)?;
    bob.get("/cluster")?.expect(401)?;
    assert!(users(&["logout", "bob"], 1)?.1.contains("has no login"));
    let audit = admin.get("/audit")?.expect(200)?;
    let is_logout = |it: &Value| it["source"] == "admin" && it["body"]["username"] == "oidc:ann";
    assert!(audit.as_array().context("no list")?.iter().any(is_logout), "{audit}");
    Ok(())
}
