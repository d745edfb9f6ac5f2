//! Tests for the differences between OpenID providers. The browser tests use a real provider.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;

use super::*;
use crate::ports::ProviderHttp;

const ISSUER: &str = "https://id.example";
const NOW_S: u64 = 1_000_000;

/// A mock OpenID provider. Each field overrides parts of its default discovery, token or user info
/// response. A number in `info` is the status of a response without a body.
#[derive(Debug, Default)]
struct MockProvider {
    discovery: Value,
    token: Value,
    info: Value,
}

fn with(mut base: Value, changes: &Value) -> Value {
    base.as_object_mut().unwrap().extend(changes.as_object().cloned().unwrap_or_default());
    base
}

impl ProviderHttp for MockProvider {
    fn call(&self, url: &str, _: Option<&str>, _: Option<&str>) -> Result<(u16, Vec<u8>), String> {
        let body = match url.strip_prefix(ISSUER).unwrap() {
            "/.well-known/openid-configuration" => {
                let usual = json!({
                    "issuer": ISSUER, "authorization_endpoint": format!("{ISSUER}/auth?p=1"),
                    "token_endpoint": format!("{ISSUER}/token"),
                    "userinfo_endpoint": format!("{ISSUER}/me"),
                });
                with(usual, &self.discovery)
            }
            "/token" => {
                let nonce = protocol::nonce("v");
                let usual =
                    json!({ "iss": ISSUER, "aud": "mq", "sub": "7", "exp": NOW_S, "nonce": nonce });
                let body = URL_SAFE_NO_PAD.encode(with(usual, &self.token).to_string());
                json!({ "id_token": format!("h.{body}.s"), "access_token": "a" })
            }
            _ if self.info.is_u64() => {
                return Ok((serde_json::from_value(self.info.clone()).unwrap(), Vec::new()));
            }
            _ => with(json!({ "sub": "7" }), &self.info),
        };
        Ok((200, body.to_string().into_bytes()))
    }
}

fn relying_party(role_claim: &str, mock: MockProvider) -> Arc<Oidc> {
    Oidc::new(OidcConfig {
        issuer: ISSUER.into(),
        client_id: "mq".into(),
        client_secret: Some("a+b:c%".into()),
        scopes: vec!["openid".into(), "groups".into()],
        username_claim: "name".into(),
        role_claim: role_claim.into(),
        administrators: vec!["ops".into()],
        viewers: vec!["staff".into()],
        label: String::new(),
        http: Arc::new(mock),
    })
}

fn finish_request() -> OidcFinish {
    let body = json!({ "authorization_code": "c", "code_verifier": "v", "redirect_uri": "r" });
    serde_json::from_value(body).unwrap()
}

fn log_in(role_claim: &str, token: Value, info: Value) -> Result<(String, Role), Failure> {
    relying_party(role_claim, MockProvider { token, info, ..MockProvider::default() })
        .identify(&finish_request(), NOW_S)
}

#[test]
fn role_is_read_from_a_list_claim_string_claim_nested_claim_or_claim_named_by_a_url() {
    for (name, claims) in [
        ("groups", json!({ "groups": ["staff", "ops"] })),
        ("groups", json!({ "groups": "ops" })),
        ("access.mq.example.roles", json!({ "access": { "mq.example": { "roles": ["ops"] } } })),
        ("https://a.example/roles", json!({ "https://a.example/roles": ["ops"] })),
    ] {
        let expected = Ok(("oidc:7".to_owned(), Role::Administrator));
        assert_eq!(log_in(name, claims.clone(), Value::Null), expected, "{name} in the token");
        assert_eq!(log_in(name, Value::Null, claims), expected, "{name} in the user info");
    }
}

#[test]
fn login_is_refused_if_none_of_the_users_groups_maps_to_a_role() {
    for claims in [json!({}), json!({ "groups": [] }), json!({ "groups": ["devops", "OPS"] })] {
        assert!(matches!(log_in("groups", claims, Value::Null), Err(Failure::NoRole(_))));
    }
}

#[test]
fn user_info_cannot_override_id_token_claims_or_describe_another_user() {
    let found = log_in(
        "groups",
        json!({ "groups": "staff" }),
        json!({ "groups": "ops", "name": "admin\n" }),
    );
    assert_eq!(found, Ok(("oidc:admin".to_owned(), Role::Viewer)));
    let other = log_in("groups", Value::Null, json!({ "groups": "ops", "sub": "8" }));
    assert!(matches!(other, Err(Failure::Refused(_))));
}

#[test]
fn unverified_address_gives_no_role_wherever_the_provider_says_so() {
    let (none, ann) = (Value::Null, json!({ "name": "ann", "email": "ops", "upn": "ops" }));
    for flag in [json!(false), json!("false"), json!("False")] {
        let flag = json!({ "email_verified": flag });
        let flagged = with(ann.clone(), &flag);
        for (token, info) in [
            (&flagged, &none),
            (&none, &flagged),
            (&ann, &flag),
            (&json!({ "email_verified": true }), &flagged),
            (&flag, &with(ann.clone(), &json!({ "email_verified": true }))),
        ] {
            for claim in ["email", "upn"] {
                let found = log_in(claim, token.clone(), info.clone());
                assert!(matches!(found, Err(Failure::NoRole(_))), "{claim} {token} {info}");
            }
        }
    }
    let nested = json!({ "profile": { "email": "ops", "email_verified": false } });
    assert!(matches!(log_in("profile.email", nested, none), Err(Failure::NoRole(_))));
}

#[test]
fn address_gives_its_role_without_email_verified_unless_the_user_info_is_down() {
    let tried = |info| log_in("email", json!({ "name": "ann", "email": "ops" }), info);
    for info in [Value::Null, json!({ "email_verified": true }), json!(401)] {
        assert_eq!(tried(info), Ok(("oidc:ann".to_owned(), Role::Administrator)));
    }
    assert!(matches!(tried(json!(503)), Err(Failure::Provider(_))));
}

#[test]
fn unverified_address_is_not_the_name_of_a_user_with_a_role_from_its_groups() {
    for (is_verified, name) in [(true, "oidc:A@b"), (false, "oidc:7")] {
        let token = json!({ "groups": "ops", "name": "A@b", "email": "a@b", "email_verified": is_verified });
        assert_eq!(
            log_in("groups", token, Value::Null),
            Ok((name.to_owned(), Role::Administrator))
        );
    }
}

#[test]
fn id_token_needs_matching_issuer_audience_nonce_and_lifetime() {
    let tried = |token: &Value| log_in("groups", token.clone(), json!({ "groups": "ops" }));
    assert!(tried(&json!({ "aud": ["api", "mq"], "azp": "mq", "nbf": NOW_S + 30 })).is_ok());
    for token in [
        json!({ "iss": "https://other.example" }),
        json!({ "aud": "other" }),
        json!({ "aud": ["other", "mq"], "azp": "other" }),
        json!({ "exp": NOW_S - 600 }),
        json!({ "exp": null }),
        json!({ "nonce": null }),
        json!({ "nonce": protocol::nonce("another browser") }),
    ] {
        assert!(matches!(tried(&token), Err(Failure::Refused(_))), "{token}");
    }
}

#[test]
fn oidc_discovery_allows_a_trailing_slash_but_rejects_another_issuer_and_plain_http() {
    let read = |discovery| {
        relying_party("", MockProvider { discovery, ..MockProvider::default() }).provider()
    };
    assert!(read(json!({ "issuer": format!("{ISSUER}/") })).is_ok());
    assert!(read(json!({ "issuer": "https://inner.example" })).is_err());
    for url in ["http://id.example/token", "http://localhost.example/", "javascript:void(0)"] {
        assert!(read(json!({ "token_endpoint": url })).is_err(), "{url}");
        assert!(read(json!({ "authorization_endpoint": url })).is_err(), "{url}");
    }
}

#[test]
fn requests_follow_the_discovered_endpoint_url_and_client_auth_method() {
    let usual = relying_party("", MockProvider::default());
    let provider = usual.provider().unwrap();
    let url = provider.login_url(&usual.config, "r", "s", "v");
    assert!(url.contains("/auth?p=1&response_type=code&") && url.contains("&scope=openid+groups&"));
    let (header, _) = provider.token_request(&usual.config, &finish_request());
    assert_eq!(header, Some(format!("Basic {}", STANDARD.encode("mq:a%2Bb%3Ac%25"))));
    let discovery = json!({ "token_endpoint_auth_methods_supported": ["client_secret_post"] });
    let other = relying_party("", MockProvider { discovery, ..MockProvider::default() });
    let (header, form) = other.provider().unwrap().token_request(&other.config, &finish_request());
    assert!(header.is_none() && form.ends_with("&client_id=mq&client_secret=a%2Bb%3Ac%25"));
}

#[test]
fn proxy_error_page_is_reported_as_provider_failure_not_as_refused_login() {
    let read = |status, body: &str| protocol::parse_response("u", status, body.as_bytes());
    assert!(matches!(read(200, "<html>"), Err(Failure::Provider(_))));
    assert!(matches!(read(400, r#"{"error":"invalid_grant"}"#), Err(Failure::Refused(_))));
}
