//! A JWT authenticator and its keys, which are either fixed or fetched from a JWKS endpoint.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use spanmq_access::Values;
use spanmq_access::http::BadResponse;
use spanmq_access::jwt::{BadToken, ClaimRules, Claims, Expiry, KeySet, Token};
use spanmq_clock::Instant;
use spanmq_config::{Authenticator, TokenField};
use spanmq_reason_code::ReasonCode;
use tokio::sync::Mutex;

use super::auth_result::AuthResult;
use super::services::{Failure, Priority, Service, Settings, Stats};

/// Minimum interval between JWKS fetches triggered by tokens with unknown keys.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// Pause before a failed fetch is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

pub(crate) struct Tokens {
    pub(crate) from: TokenField,
    /// `strict_claims`, if it is set.
    pub(crate) is_strict: Option<bool>,
    rules: ClaimRules,
    keys: ArcSwap<KeySet>,
    jwks: Option<Jwks>,
}

struct Jwks {
    endpoint: String,
    service: Arc<Service>,
    interval: Duration,
    /// The most recent JWKS fetch. The lock is held while a fetch is in progress.
    last: Arc<Mutex<Option<Fetch>>>,
}

struct Fetch {
    began: Instant,
    ended: Instant,
    result: Result<(), Failure>,
}

impl Tokens {
    pub(crate) fn load(config: &Authenticator, stats: &Arc<Stats>) -> anyhow::Result<Self> {
        let keys = match (&config.secret, &config.public_key) {
            (Some(secret), _) => {
                KeySet::from_secret(secret.reveal(), config.secret_base64_encoded)?
            }
            (_, Some(pem)) if pem.contains("-----BEGIN") => {
                KeySet::from_public(pem).context("public_key")?
            }
            (_, Some(path)) => {
                let place = || format!("public_key: {path}");
                KeySet::from_public(&spanmq_text::read(path.as_ref()).with_context(place)?)
                    .with_context(place)?
            }
            _ => KeySet::default(),
        };
        let jwks = match config.endpoint.clone().filter(|_| config.use_jwks) {
            None => None,
            Some(endpoint) => Some(Jwks {
                endpoint,
                service: Settings::jwks(config).build(stats)?,
                interval: Duration::from_secs(config.refresh_interval_s.into()),
                last: Arc::default(),
            }),
        };
        let expected = config.verify_claims.clone().unwrap_or_default();
        let leeway_ms = config.leeway.as_millis().try_into()?;
        let rules = ClaimRules::new(
            &expected.0,
            &config.acl_claim_name,
            leeway_ms,
            match (config.disconnect_after_expire, config.deny_after_expire) {
                (true, _) => Expiry::EndsConnection,
                (false, true) => Expiry::EndsRights,
                (false, false) => Expiry::EndsNothing,
            },
        );
        Ok(Self {
            from: config.from,
            is_strict: config.strict_claims,
            rules: rules.context("verify_claims")?,
            keys: ArcSwap::from_pointee(keys),
            jwks,
        })
    }

    /// Copies the keys from the authenticator that this one replaces, so that a reload while the
    /// JWKS endpoint is down does not lose them.
    pub(crate) fn inherit_keys(&self, former: &Self) {
        if self
            .jwks
            .as_ref()
            .zip(former.jwks.as_ref())
            .is_some_and(|(a, b)| a.endpoint == b.endpoint)
        {
            self.keys.store(former.keys.load_full());
        }
    }

    /// Whether every login that this authenticator accepts has a trusted username.
    /// `is_strict_by_default` applies without `strict_claims`.
    pub(crate) fn trusts_usernames(&self, is_strict_by_default: bool) -> bool {
        !self.is_strict.unwrap_or(is_strict_by_default)
            || self.from == TokenField::Username
            || self.rules.ties_username()
    }

    fn token<'a>(&self, values: &Values<'a>) -> Result<Token<'a>, BadToken> {
        let field = match self.from {
            TokenField::Password => values.password,
            TokenField::Username => values.username.map(str::as_bytes),
        };
        Token::parse(field.unwrap_or_default())
    }

    fn verify(&self, token: &Token<'_>) -> Result<Claims, BadToken> {
        token.verify(&self.keys.load())
    }

    /// Whether the client's token is signed by one of the current keys.
    pub(crate) fn knows(&self, values: &Values<'_>) -> bool {
        self.token(values).and_then(|token| self.verify(&token)).is_ok()
    }

    pub(crate) async fn check(
        self: &Arc<Self>,
        values: &Values<'_>,
        is_strict_by_default: bool,
        priority: impl FnOnce() -> Priority,
    ) -> AuthResult {
        let token = match self.token(values) {
            Ok(token) => token,
            Err(error) => return AuthResult::Unknown(error.to_string()),
        };
        let mut claims = self.verify(&token);
        if let (Some(jwks), Err(error)) = (&self.jwks, &claims)
            && token.may_need_new_keys(error)
            && priority() == Priority::Normal
        {
            if let Err(failure) = self.fetch_for(jwks, &token).await {
                if withdraws_all_keys(&failure) {
                    return AuthResult::Unknown(format!("{error}: {failure}"));
                }
                return AuthResult::failed(
                    &format!("unknown key, and no JWKS from {}", jwks.service.origin),
                    &failure,
                );
            }
            claims = self.verify(&token);
        }
        let check = |claims: Claims| {
            if self.is_strict.unwrap_or(is_strict_by_default) {
                self.rules.check_audience(&claims)?;
            }
            self.rules.check(&claims, values, spanmq_mqtt::unix_ms())
        };
        match claims.map(check) {
            Ok(Ok(accepted)) => AuthResult::Accepted(accepted),
            Ok(Err(error)) => {
                AuthResult::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD, error.to_string())
            }
            Err(error) => AuthResult::Unknown(error.to_string()),
        }
    }

    /// Waits for a JWKS that was fetched after the token arrived. Concurrent callers share one
    /// fetch.
    async fn fetch_for(self: &Arc<Self>, jwks: &Jwks, token: &Token<'_>) -> Result<(), Failure> {
        let (arrived, _waiting) = (Instant::now(), jwks.service.enqueue(Priority::Normal)?);
        let mut last = jwks.last.clone().lock_owned().await;
        match &*last {
            Some(fetch)
                if fetch.began >= arrived || fetch.result.is_err() && fetch.ended >= arrived =>
            {
                return fetch.result.clone();
            }
            Some(_) if self.verify(token).is_ok() => return Ok(()),
            Some(fetch) => {
                tokio::time::sleep(FETCH_PAUSE.saturating_sub(fetch.began.elapsed())).await
            }
            None => {}
        }
        // Fetch in a task, so that a disconnecting client does not cancel it for the others.
        let (tokens, service) = (self.clone(), jwks.service.clone());
        let fetching = tokio::spawn(async move { tokens.fetch(&service, &mut last).await });
        fetching.await.unwrap_or(Err(Failure::Down))
    }

    /// Fetches the JWKS if a refresh is due.
    pub(crate) async fn refresh(self: Arc<Self>) {
        let Some(jwks) = &self.jwks else { return };
        let Ok(mut last) = jwks.last.try_lock() else { return };
        let pause = |fetch: &Fetch| {
            if fetch.result.is_ok() { jwks.interval } else { RETRY_PAUSE.min(jwks.interval) }
        };
        if last.as_ref().is_none_or(|fetch| fetch.began.elapsed() >= pause(fetch))
            && let Err(error) = self.fetch(&jwks.service, &mut last).await
        {
            let service = &jwks.service.origin;
            if withdraws_all_keys(&error) {
                tracing::warn!(service, %error, "cannot use the JWKS; refusing its tokens");
            } else {
                tracing::warn!(service, %error, "cannot fetch the JWKS; keeping the last keys");
            }
        }
    }

    async fn fetch(&self, service: &Arc<Service>, last: &mut Option<Fetch>) -> Result<(), Failure> {
        let began = Instant::now();
        let keys = service.call(&Values::default(), Priority::Normal, KeySet::from_response).await;
        if keys.as_ref().is_err_and(withdraws_all_keys) {
            self.keys.store(Arc::default());
        }
        let result = keys.map(|keys| self.keys.store(Arc::new(keys)));
        last.insert(Fetch { began, ended: Instant::now(), result }).result.clone()
    }
}

/// Whether the endpoint has answered with a set that lacks all earlier keys, so they must stop working.
fn withdraws_all_keys(failure: &Failure) -> bool {
    matches!(failure, Failure::Response(BadResponse::NoUsableKey))
}
