//! Finds the login behind a bearer token, and renews it.

use spanmq_access::Role;
use spanmq_state::{AccessKind, Revision};

use crate::error::{ApiError, ApiResult};
use crate::records::{DashboardUser, Login, put_command, token_name};
use crate::shared::Shared;
use crate::time::now_ms;
use crate::token;

/// The caller, once known.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Key or user name.
    pub(crate) name: String,
    /// Id of the login; none for an API key.
    pub(crate) login: Option<String>,
}

/// A token ends then, however often it is used.
pub(crate) const LIFE_MAX_MS: u64 = 24 * 3_600 * 1_000;
/// The use of a token is written down at most so often.
const RENEWED_EVERY_MS: u64 = 60_000;

pub(crate) fn find_user(shared: &Shared, username: &str) -> Option<DashboardUser> {
    let found = shared.node.get(|state| DashboardUser::find(state, username));
    found.map(|(user, _)| user)
}

pub(crate) fn life_ms(shared: &Shared) -> u64 {
    u64::try_from(shared.config.token_life.as_millis()).unwrap_or(u64::MAX).min(LIFE_MAX_MS)
}

/// Who a token stands for; its use makes it live longer.
///
/// # Errors
/// 401 `BAD_TOKEN` or `TOKEN_TIME_OUT`.
pub(crate) async fn check(shared: &Shared, text: &str) -> ApiResult<(Caller, Role)> {
    let bad = || ApiError::new(401, "BAD_TOKEN", "The token is not known; log in again");
    let token = token::parse(text).ok_or_else(bad)?;
    let id = token.claims.jti.clone();
    let mut found = find(shared, &id);
    if found.is_none() && shared.catch_up().await {
        found = find(shared, &id);
    }
    let (login, revision) = found.ok_or_else(bad)?;
    if !token.is_signed_with(login.key.as_bytes()) {
        return Err(bad());
    }
    let now = now_ms();
    if login.expires_ms <= now || login.until_ms <= now {
        return Err(ApiError::new(401, "TOKEN_TIME_OUT", "The token has expired; log in again"));
    }
    let (name, role) = (login.username.clone(), role_of(shared, &login).ok_or_else(bad)?);
    if let Some(revision) = revision {
        renew(shared, &id, login, revision, now);
    }
    Ok((Caller { name, login: Some(id) }, role))
}

fn role_of(shared: &Shared, login: &Login) -> Option<Role> {
    login.role.or_else(|| Some(find_user(shared, &login.username)?.role))
}

/// Whether a caller is still logged in as an administrator; for answers that last.
pub(crate) fn is_administrator(shared: &Shared, caller: &Caller) -> bool {
    let found = caller.login.as_deref().and_then(|id| find(shared, id));
    found.is_some_and(|(login, _)| {
        login.expires_ms > now_ms() && role_of(shared, &login) == Some(Role::Administrator)
    })
}

fn find(shared: &Shared, id: &str) -> Option<(Login, Option<Revision>)> {
    if let Some(login) = shared.local_logins.0.lock().get(id) {
        return Some((login.clone(), None));
    }
    let found = shared.node.get(|state| Login::find(state, id));
    found.map(|(login, revision)| (login, Some(revision)))
}

/// In the background, at most once a minute; of several at once the revision lets one through.
fn renew(shared: &Shared, id: &str, mut login: Login, revision: Revision, now: u64) {
    let expires = (now + life_ms(shared)).min(login.until_ms);
    if expires < login.expires_ms.saturating_add(RENEWED_EVERY_MS) {
        return;
    }
    login.expires_ms = expires;
    let put =
        put_command(AccessKind::User, token_name(id), login.to_record(), false, Some(revision));
    let node = shared.node.clone();
    actix_web::rt::spawn(async move {
        // Without a quorum the next use tries again.
        let _ = node.propose(vec![spanmq_state::Command::Access(put)]).await;
    });
}
