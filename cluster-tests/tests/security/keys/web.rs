//! The keys of logins to the web UI.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::{Case, Section, run};
use crate::logins::server::{Server, respond};

const CALLBACK: &str = "https://ui.example/login/callback";
const VERIFIER: &str = "0123456789012345678901234567890123456789012";

/// An OpenID provider with one answer, which is both its discovery document and a token for `ann`.
pub(super) fn provider() -> Result<Arc<Server>> {
    let issuer = Arc::new(OnceLock::<String>::new());
    let own = issuer.clone();
    let server = Server::start_with(false, move |_, out| {
        let url = own.wait();
        let nonce =
            ring::digest::digest(&ring::digest::SHA256, format!("nonce {VERIFIER}").as_bytes());
        let claims = json!({
            "iss": url, "aud": "mq", "sub": "7", "exp": 1_u64 << 33, "nonce": BASE64.encode(nonce),
            "preferred_username": "ann", "email": "ann@example.org", "groups": ["ops"],
        });
        let answer = json!({
            "issuer": url, "authorization_endpoint": url, "token_endpoint": url,
            "token_endpoint_auth_methods_supported": ["client_secret_post"],
            "id_token": format!("h.{}.s", BASE64.encode(claims.to_string())), "access_token": "a",
        });
        respond(out, 200, answer)
    })?;
    issuer.get_or_init(|| server.url.clone());
    Ok(Arc::new(server))
}

/// The node's answer to the return from the provider. Empty if the user is refused.
fn log_in(node: &Node) -> Result<String> {
    let body =
        json!({ "authorization_code": "c", "code_verifier": VERIFIER, "redirect_uri": CALLBACK });
    let answer = node.rest().post("/login/oidc", &body)?;
    Ok(if answer.status == 200 { answer.text } else { String::new() })
}

pub(super) fn cases(provider: &Arc<Server>) -> Vec<Case> {
    let mut all = Vec::new();
    let ca = format!("cacertfile = {:?}", provider.dir.path().join("cacertfile"));
    let template = format!(
        "dashboard.oidc {{ issuer = {:?}, client_id = mq, administrators = [ops]\nHERE }}",
        provider.url
    );
    let mut section = Section { all: &mut all, prefix: "dashboard.oidc.", template };
    let says = |part: &'static str| move |node: &Node| Ok(log_in(node)?.contains(part));
    section.add(("", &ca), true, says("token"));
    let elsewhere = format!("issuer = \"{}/other\"", provider.url);
    for setting in
        [&*elsewhere, "client_id = other", "role_claim = roles", "administrators = [other]"]
    {
        section.add((&ca, setting), false, says("token"));
    }
    section.add(
        (&format!("{ca}, administrators = [other]"), "viewers = [ops]"),
        true,
        says("viewer"),
    );
    section.add((&ca, "username_claim = email"), true, says("ann@example.org"));
    section.add((&ca, "scopes = [marked]"), true, |node| {
        let started =
            node.rest().post("/login/oidc/start", &json!({ "redirect_uri": CALLBACK }))?;
        Ok(started.expect(200)?.to_string().contains("marked"))
    });
    let provider = provider.clone();
    section.add((&ca, "client_secret = marked"), true, move |node| {
        Ok(!log_in(node)?.is_empty() && provider.count("client_secret=marked") > 0)
    });
    passwords(&mut Section {
        all: &mut all,
        prefix: "dashboard.",
        template: "dashboard { HERE }".into(),
    });
    all
}

fn passwords(section: &mut Section<'_>) {
    let password = "default_password = \"correct horse\"";
    // A busy node may refuse to check a password at first.
    let admits = |username: &'static str| {
        move |node: &Node| {
            let body = json!({ "username": username, "password": "correct horse" });
            eventually(WAIT_TIMEOUT, || match node.rest().post("/login", &body)?.status {
                status @ (200 | 401) => Ok(status == 200),
                status => anyhow::bail!("status {status}"),
            })
        }
    };
    section.add(("", password), true, admits("admin"));
    section.add((password, "default_username = root"), true, admits("root"));
    section.add((password, "token_expired_time = 1s"), false, |node| {
        let rest = eventually(WAIT_TIMEOUT, || node.rest().login("admin", "correct horse"))?;
        std::thread::sleep(Duration::from_millis(2_100));
        Ok(rest.get("/cluster")?.status == 200)
    });
}

#[test]
fn each_key_of_web_logins_has_an_effect() -> Result<()> {
    let provider = provider()?;
    run("", cases(&provider))
}
