//! Builds requests to an OpenID provider and validates its responses (OpenID Connect Core 1.0
//! §3.1). This module does no I/O.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use form_urlencoded::{Serializer, byte_serialize};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use spanmq_access::Role;
use spanmq_api_model::OidcFinish;

use crate::config::OidcConfig;

/// Allowed clock skew between the provider and this node, in seconds.
const LEEWAY_S: f64 = 120.0;
/// User names and the provider's error texts are truncated to this length.
const TEXT_CHARS_MAX: usize = 200;

/// Why a login failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The provider is unreachable or sent an invalid response.
    Provider(String),
    /// The authorization code or the ID token is invalid.
    Refused(String),
    /// The user is authenticated, but has no role.
    NoRole(String),
}

/// The fields of the provider's discovery document that SpanMQ uses.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Provider {
    issuer: String,
    authorization_endpoint: String,
    pub(super) token_endpoint: String,
    pub(super) userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Provider {
    /// Parses and validates a discovery document. `issuer` is the configured issuer without a
    /// trailing slash.
    pub(super) fn read(document: Value, issuer: &str) -> Result<Self, Failure> {
        let wrong =
            |what: String| Failure::Provider(format!("The discovery document of {issuer} {what}"));
        let found: Self = serde_json::from_value(document)
            .map_err(|error| wrong(format!("cannot be read: {error}")))?;
        if found.issuer.trim_end_matches('/') != issuer {
            return Err(wrong(format!(
                "names the issuer {}; set dashboard.oidc.issuer to that",
                sanitized(&found.issuer)
            )));
        }
        let urls = [&found.authorization_endpoint, &found.token_endpoint];
        let exposed = urls
            .into_iter()
            .chain(&found.userinfo_endpoint)
            .find(|url| !OidcConfig::is_protected(url));
        match exposed {
            Some(url) => {
                Err(wrong(format!("names {}; the provider must use HTTPS", sanitized(url))))
            }
            None => Ok(found),
        }
    }

    pub(super) fn login_url(
        &self,
        config: &OidcConfig,
        redirect_uri: &str,
        state: &str,
        verifier: &str,
    ) -> String {
        let more = config.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        let scopes: Vec<&str> = ["openid"].into_iter().chain(more).collect();
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &config.client_id)
            .append_pair("redirect_uri", redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", state)
            .append_pair("nonce", &nonce(verifier))
            .append_pair("code_challenge", &URL_SAFE_NO_PAD.encode(Sha256::digest(verifier)))
            .append_pair("code_challenge_method", "S256")
            .finish();
        let joint = if self.authorization_endpoint.contains('?') { '&' } else { '?' };
        format!("{}{joint}{query}", self.authorization_endpoint)
    }

    /// The `Authorization` header and the form body of a request to the token endpoint.
    pub(super) fn token_request(
        &self,
        config: &OidcConfig,
        finish: &OidcFinish,
    ) -> (Option<String>, String) {
        let mut form = Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", finish.authorization_code.reveal())
            .append_pair("redirect_uri", &finish.redirect_uri)
            .append_pair("code_verifier", finish.code_verifier.reveal());
        let methods = self.token_endpoint_auth_methods_supported.as_ref();
        let takes_basic =
            methods.is_none_or(|all| all.iter().any(|one| one == "client_secret_basic"));
        let secret = config.client_secret.as_ref().map(|secret| secret.expose());
        if let Some(secret) = secret.filter(|_| takes_basic) {
            // Basic auth needs the client ID and secret form-encoded first (RFC 6749 §2.3.1).
            let encoded = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
            let pair = format!("{}:{}", encoded(&config.client_id), encoded(secret));
            return (Some(format!("Basic {}", STANDARD.encode(pair))), form.finish());
        }
        form.append_pair("client_id", &config.client_id);
        (None, form.extend_pairs(secret.map(|secret| ("client_secret", secret))).finish())
    }

    /// Validates the ID token in the token endpoint's response and returns its claims. The verified
    /// connection to that endpoint replaces the signature check (§3.1.3.7, step 6), so never pass
    /// in a token from any other source.
    pub(super) fn claims(
        &self,
        config: &OidcConfig,
        tokens: &Value,
        verifier: &str,
        now_s: u64,
    ) -> Result<Value, Failure> {
        let refused = |what: &str| Failure::Refused(format!("The ID token {what}"));
        let claims = tokens["id_token"].as_str().and_then(payload);
        let claims = claims.ok_or_else(|| {
            refused("is missing or encrypted; have the provider issue a signed one")
        })?;
        let (ours, now) = (config.client_id.as_str(), now_s as f64);
        let is_ours = texts(&claims["aud"]).contains(&ours)
            && claims.get("azp").is_none_or(|party| party == ours);
        let is_current = claims["exp"].as_f64().is_some_and(|end| now < end + LEEWAY_S)
            && claims["nbf"].as_f64().is_none_or(|start| start - LEEWAY_S <= now);
        let checks = [
            (claims["iss"] == self.issuer, "is from another issuer; check dashboard.oidc.issuer"),
            (is_ours, "is for another client; check dashboard.oidc.client_id"),
            (is_current, "is not valid now; compare the clocks of this node and the provider"),
            (claims["nonce"] == nonce(verifier), "belongs to another login; start again"),
            (claims["sub"].as_str().is_some_and(|sub| !sub.is_empty()), "names no user"),
        ];
        checks.iter().find(|(holds, _)| !holds).map_or(Ok(claims), |(_, what)| Err(refused(what)))
    }
}

fn payload(token: &str) -> Option<Value> {
    let [_, body, _] = token.split('.').collect::<Vec<_>>()[..] else { return None };
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(body.trim_end_matches('=')).ok()?).ok()
}

/// Derives the nonce from the PKCE verifier. This binds the ID token to the browser that holds the
/// verifier, even if the provider ignores PKCE.
pub(super) fn nonce(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(format!("nonce {verifier}")))
}

pub(super) fn parse_response(url: &str, status: u16, body: &[u8]) -> Result<Value, Failure> {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    match (status, json["error"].as_str()) {
        (200, None) if json.is_object() => Ok(json),
        (200 | 400 | 401, Some(error)) => {
            let detail = json["error_description"].as_str().unwrap_or_default();
            let advice = match error {
                "invalid_grant" => "start the login again",
                _ => "check dashboard.oidc.client_id and client_secret",
            };
            Err(Failure::Refused(format!(
                "The provider says {} ({}); {advice}",
                sanitized(error),
                sanitized(detail)
            )))
        }
        _ => Err(Failure::Provider(format!(
            "{url} returned HTTP {status} without the expected JSON; check dashboard.oidc.issuer"
        ))),
    }
}

/// Whether the ID token has all needed claims, so that the user info request can be skipped.
pub(super) fn is_complete(config: &OidcConfig, claims: &Value) -> bool {
    [&config.role_claim, &config.username_claim].iter().all(|name| claim(claims, name).is_some())
}

/// Whether the role or the name is an address, and the claims do not say whether that is verified.
pub(super) fn lacks_verification(config: &OidcConfig, claims: &Value) -> bool {
    let values = claim(claims, &config.role_claim).map(texts).unwrap_or_default();
    let uses_address =
        config.username_claim == "email" || values.iter().any(|it| is_address(claims, it));
    uses_address && claims["email_verified"].is_null()
}

fn is_address(claims: &Value, value: &str) -> bool {
    claims["email"].as_str().is_some_and(|address| address.eq_ignore_ascii_case(value))
}

/// Some providers send booleans as strings.
fn is_false(value: &Value) -> bool {
    *value == false || value.as_str().is_some_and(|it| it.eq_ignore_ascii_case("false"))
}

/// Whether the provider says that it has not verified this value of the claim `name` (§5.1). Claims
/// such as `preferred_username` may repeat the address.
fn is_unverified(claims: &Value, name: &str, value: &str) -> bool {
    claim(claims, &format!("{name}_verified")).is_some_and(is_false)
        || is_false(&claims["email_verified"]) && is_address(claims, value)
}

/// Adds the user info claims that the ID token lacks (§5.3.2). A value is unverified if either says so.
pub(super) fn add_user_info(claims: &mut Value, info: Value) -> Result<(), Failure> {
    if info["sub"] != claims["sub"] {
        return Err(Failure::Refused("The provider's user info is about another user".to_owned()));
    }
    if let (Value::Object(claims), Value::Object(info)) = (claims, info) {
        for (name, value) in info {
            if !claims.contains_key(&name)
                || name.ends_with("_verified") && !is_false(&claims[&name]) && !value.is_null()
            {
                claims.insert(name, value);
            }
        }
    }
    Ok(())
}

/// The user's name and role. The `oidc:` prefix keeps a provider's `admin` distinct from the local
/// `admin`.
pub(super) fn user(config: &OidcConfig, claims: &Value) -> Result<(String, Role), Failure> {
    let named = claim(claims, &config.username_claim)
        .and_then(Value::as_str)
        .filter(|name| !name.is_empty() && !is_unverified(claims, &config.username_claim, name));
    let name = sanitized(named.or(claims["sub"].as_str()).unwrap_or_default());
    let key = &config.role_claim;
    let Some(values) = claim(claims, key).map(texts) else {
        return Err(Failure::NoRole(format!(
            "The provider sent no claim {key:?} for {name}; check dashboard.oidc.role_claim and scopes"
        )));
    };
    let (unverified, values): (Vec<_>, Vec<_>) =
        values.into_iter().partition(|it| is_unverified(claims, key, it));
    let roles = [(&config.administrators, Role::Administrator), (&config.viewers, Role::Viewer)];
    match roles.iter().find(|(wanted, _)| wanted.iter().any(|one| values.contains(&one.as_str()))) {
        Some((_, role)) => Ok((format!("oidc:{name}"), *role)),
        None if !unverified.is_empty() => Err(Failure::NoRole(format!(
            "The provider has not verified the claim {key:?} of {name}, so it gives no role; verify the address there"
        ))),
        None => Err(Failure::NoRole(format!(
            "No value of the claim {key:?} of {name} is in dashboard.oidc.administrators or viewers"
        ))),
    }
}

/// Looks up a claim. Dots in `name` select nested objects, unless they are part of a key, as in a
/// URL.
fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let nested = |(dot, _)| claim(claims.get(name.get(..dot)?)?, name.get(dot + 1..)?);
    claims.get(name).or_else(|| name.match_indices('.').find_map(nested))
}

/// The strings in a claim, which providers send either as an array or as a single value.
fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(all) => all.iter().filter_map(Value::as_str).collect(),
        one => one.as_str().into_iter().collect(),
    }
}

fn sanitized(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(TEXT_CHARS_MAX).collect()
}
