//! Resolves a bearer token to its login, and renews the login.

use spanmq_access::Role;
use spanmq_state::{AccessKind, Revision};

use crate::error::{ApiError, ApiResult};
use crate::records::{DashboardUser, Login, put_command, token_name};
use crate::shared::Shared;
use crate::time::now_ms;
use crate::token;

/// The authenticated caller of a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Name of the API key or the user.
    pub(crate) name: String,
    /// ID of the login, or `None` for an API key.
    pub(crate) login: Option<String>,
}

/// Maximum lifetime of a token, regardless of renewals.
pub(crate) const LIFETIME_MAX_MS: u64 = 24 * 3_600 * 1_000;
/// A renewal costs a Raft entry, so it is stored only if it extends the login by this much, or by a
/// tenth of the token lifetime if that is less.
const RENEWAL_MIN_MS: u64 = 60_000;

pub(crate) fn find_user(shared: &Shared, username: &str) -> Option<DashboardUser> {
    let found = shared.node.get(|state| DashboardUser::find(state, username));
    found.map(|(user, _)| user)
}

pub(crate) fn lifetime_ms(shared: &Shared) -> u64 {
    u64::try_from(shared.config.token_lifetime.as_millis()).unwrap_or(u64::MAX).min(LIFETIME_MAX_MS)
}

/// Validates a bearer token, renews its login, and returns the caller and role.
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
    // Renew only logins stored in Raft. A logout can miss a local one, if its node is cut off.
    if let Some(revision) = revision
        && let Some(login) = renewed(login, lifetime_ms(shared), now)
    {
        store_renewal(shared, &id, &login, revision);
    }
    Ok((Caller { name, login: Some(id) }, role))
}

pub(crate) fn role_of(shared: &Shared, login: &Login) -> Option<Role> {
    login.role.or_else(|| Some(find_user(shared, &login.username)?.role))
}

/// The role of `caller`, if it is still logged in. Streaming responses check this periodically.
pub(crate) fn present_role(shared: &Shared, caller: &Caller) -> Option<Role> {
    let (login, _) = find(shared, caller.login.as_deref()?)?;
    role_of(shared, &login).filter(|_| login.expires_ms > now_ms())
}

fn find(shared: &Shared, id: &str) -> Option<(Login, Option<Revision>)> {
    if let Some(login) = shared.node.local_logins().get(id) {
        return Some((login, None));
    }
    let found = shared.node.get(|state| Login::find(state, id));
    found.map(|(login, revision)| (login, Some(revision)))
}

/// The login with its expiry extended for a use at `now`, or `None` if the extension is too small
/// to store.
fn renewed(login: Login, lifetime_ms: u64, now: u64) -> Option<Login> {
    let expires_ms = (now + lifetime_ms).min(login.until_ms);
    let gain_ms = expires_ms.saturating_sub(login.expires_ms);
    (gain_ms >= RENEWAL_MIN_MS.min(lifetime_ms / 10)).then_some(Login { expires_ms, ..login })
}

/// Stores a renewal in the background. Of several concurrent renewals, the revision check accepts
/// only one.
fn store_renewal(shared: &Shared, id: &str, login: &Login, revision: Revision) {
    let put =
        put_command(AccessKind::User, token_name(id), login.to_record(), false, Some(revision));
    let node = shared.node.clone();
    actix_web::rt::spawn(async move {
        // Ignore a failure, such as a missing quorum: the token's next use retries the renewal.
        let _ = node.propose(vec![spanmq_state::Command::Access(put)]).await;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    /// The new expiry time of a login that was issued at time 0 and is used at `now`, or `None` if
    /// it is not renewed.
    fn expiry_after_use(lifetime_ms: u64, now: u64) -> Option<u64> {
        let login = Login {
            v: Login::VERSION,
            username: "ann".into(),
            key: String::new(),
            issued_ms: 0,
            expires_ms: lifetime_ms,
            until_ms: LIFETIME_MAX_MS,
            role: None,
        };
        renewed(login, lifetime_ms, now).map(|login| login.expires_ms)
    }

    #[test]
    fn one_hour_login_is_renewed_at_most_once_a_minute() {
        assert_eq!(expiry_after_use(60 * MINUTE, MINUTE - 1), None);
        assert_eq!(expiry_after_use(60 * MINUTE, MINUTE), Some(61 * MINUTE));
    }

    #[test]
    fn one_minute_login_is_renewed_before_it_expires() {
        assert_eq!(expiry_after_use(MINUTE, MINUTE / 2), Some(MINUTE + MINUTE / 2));
    }

    #[test]
    fn renewal_never_extends_a_login_beyond_a_day() {
        assert_eq!(expiry_after_use(LIFETIME_MAX_MS - MINUTE, 10 * MINUTE), Some(LIFETIME_MAX_MS));
        assert_eq!(expiry_after_use(LIFETIME_MAX_MS, 10 * MINUTE), None);
    }
}
