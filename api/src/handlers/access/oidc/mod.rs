//! Login by OpenID Connect: the authorization code flow with PKCE (decision 15).
//!
//! Nodes keep no state for a login in progress. The browser stores `state` and the verifier, and
//! the nonce is derived from the verifier, so one node can start a login and another can finish it.

mod protocol;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::{HttpRequest, HttpResponse, web};
use parking_lot::Mutex;
use serde_json::Value;
use spanmq_access::Role;
use spanmq_api_model::{LoginAnswer, OidcFinish, OidcOffer, OidcStart, OidcStarted};
use tokio::sync::Semaphore;

use self::protocol::{Failure, Provider};
use super::{login, random_text};
use crate::body::Body;
use crate::config::OidcConfig;
use crate::error::{ApiError, ApiResult};
use crate::records::Login;
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::now_ms;

/// Maximum number of logins that call the provider concurrently. Further ones get 503.
const CALLS_MAX: usize = 16;
/// How long the provider's discovery document is cached.
const DISCOVERY_TTL: Duration = Duration::from_secs(300);

/// The OpenID Connect state that handlers receive; `None` if single sign-on is disabled.
type MaybeOidc = web::Data<Option<Arc<Oidc>>>;

/// The OpenID Connect relying party of one node.
pub(crate) struct Oidc {
    config: OidcConfig,
    discovered: Mutex<Option<(Instant, Provider)>>,
    calls: Arc<Semaphore>,
}

impl Oidc {
    pub(crate) fn new(config: OidcConfig) -> Arc<Self> {
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        Arc::new(Self { config, discovered: Mutex::default(), calls })
    }

    fn call(
        &self,
        url: &str,
        authorization: Option<&str>,
        form: Option<&str>,
    ) -> Result<Value, Failure> {
        let (status, body) = self.send(url, authorization, form)?;
        protocol::parse_response(url, status, &body)
    }

    fn send(
        &self,
        url: &str,
        authorization: Option<&str>,
        form: Option<&str>,
    ) -> Result<(u16, Vec<u8>), Failure> {
        let answer = self.config.http.call(url, authorization, form);
        answer.map_err(|why| Failure::Provider(format!("{url}: {why}")))
    }

    /// The provider's discovery document. It is fetched on demand and cached, so that a node can
    /// start while its provider is down.
    fn provider(&self) -> Result<Provider, Failure> {
        let known = self.discovered.lock().clone();
        if let Some((_, provider)) = known.filter(|(at, _)| at.elapsed() < DISCOVERY_TTL) {
            return Ok(provider);
        }
        let issuer = self.config.issuer.trim_end_matches('/');
        let document =
            self.call(&format!("{issuer}/.well-known/openid-configuration"), None, None)?;
        let provider = Provider::read(document, issuer)?;
        *self.discovered.lock() = Some((Instant::now(), provider.clone()));
        Ok(provider)
    }

    fn identify(&self, finish: &OidcFinish, now_s: u64) -> Result<(String, Role), Failure> {
        let (config, provider) = (&self.config, self.provider()?);
        let (authorization, form) = provider.token_request(config, finish);
        let tokens = self.call(&provider.token_endpoint, authorization.as_deref(), Some(&form))?;
        let mut claims = provider.claims(config, &tokens, finish.code_verifier.reveal(), now_s)?;
        let is_complete = protocol::is_complete(config, &claims);
        if (!is_complete || protocol::lacks_verification(config, &claims))
            && let Some(url) = &provider.userinfo_endpoint
            && let Some(token) = tokens["access_token"].as_str()
        {
            let (status, body) = self.send(url, Some(&format!("Bearer {token}")), None)?;
            // Some providers give this client no user info. An outage, however, could hide that the
            // address is unverified.
            if !(is_complete && matches!(status, 400..=405)) {
                protocol::add_user_info(
                    &mut claims,
                    protocol::parse_response(url, status, &body)?,
                )?;
            }
        }
        protocol::user(config, &claims)
    }
}

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        "/login/oidc",
        op("access", "Shows whether single sign-on is enabled.").open().json::<OidcOffer>(200),
        offer,
    );
    table.post(
        "/login/oidc/start",
        op("access", "Starts an OpenID Connect login.")
            .open()
            .body::<OidcStart>()
            .json::<OidcStarted>(200)
            .fails(&[404, 503]),
        start,
    );
    table.post(
        "/login/oidc",
        op("access", "Exchanges the provider's authorization code for a bearer token.")
            .open()
            .body::<OidcFinish>()
            .json::<LoginAnswer>(200)
            .fails(&[401, 403, 404, 503]),
        finish,
    );
}

async fn offer(oidc: MaybeOidc) -> HttpResponse {
    let label = oidc.as_deref().map(|oidc| oidc.config.label.clone());
    HttpResponse::Ok()
        .json(OidcOffer { enabled: label.is_some(), label: label.unwrap_or_default() })
}

async fn start(oidc: MaybeOidc, Body(start): Body<OidcStart>) -> ApiResult<HttpResponse> {
    check_redirect(&start.redirect_uri)?;
    let started = with_provider(&oidc, move |oidc| {
        let (state, code_verifier) = (random_text(16), random_text(32));
        let url =
            oidc.provider()?.login_url(&oidc.config, &start.redirect_uri, &state, &code_verifier);
        Ok(OidcStarted { url, state, code_verifier })
    });
    Ok(HttpResponse::Ok().json(started.await?))
}

async fn finish(
    shared: web::Data<Shared>,
    oidc: MaybeOidc,
    request: HttpRequest,
    Body(finish): Body<OidcFinish>,
) -> ApiResult<HttpResponse> {
    check_redirect(&finish.redirect_uri)?;
    let (name, role) =
        with_provider(&oidc, move |oidc| oidc.identify(&finish, now_ms() / 1_000)).await?;
    let login = Login { role: Some(role), ..login::new_login(&shared, &name) };
    Ok(HttpResponse::Ok().json(login::admit(&shared, &request, login, role).await?))
}

/// Checks only the form of the redirect URI. Behind a proxy, only the browser knows the UI's public
/// address; the provider compares it with the registered URIs.
fn check_redirect(uri: &str) -> ApiResult<()> {
    if uri.len() <= 2_048 && uri.ends_with("/login/callback") && !uri.contains(['?', '#']) {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "redirect_uri: use the address of the web UI followed by /login/callback",
    ))
}

/// Runs `work` on the blocking thread pool, and maps its failure to an API error.
async fn with_provider<T: Send + 'static>(
    oidc: &MaybeOidc,
    work: impl FnOnce(&Oidc) -> Result<T, Failure> + Send + 'static,
) -> ApiResult<T> {
    let off = || ApiError::not_found("Single sign-on is off; set dashboard.oidc on every node");
    let oidc = oidc.get_ref().clone().ok_or_else(off)?;
    let busy = |_| ApiError::new(503, "OIDC_UNAVAILABLE", "Too many logins at once; try again");
    let permit = oidc.calls.clone().try_acquire_owned().map_err(busy)?;
    let done = web::block(move || {
        let _permit = permit;
        work(&oidc)
    });
    let done =
        done.await.map_err(|_| ApiError::internal("The login was interrupted; try again"))?;
    done.map_err(|failure| match failure {
        Failure::Provider(why) => ApiError::new(503, "OIDC_UNAVAILABLE", why),
        Failure::Refused(why) => ApiError::new(401, "OIDC_REFUSED", why),
        Failure::NoRole(why) => ApiError::new(403, "OIDC_NO_ROLE", why),
    })
}
