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
/// A renewal is a Raft entry, so it is made only if it adds this much, or a tenth of a short life.
const RENEWAL_MIN_MS: u64 = 60_000;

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
    // A login made without a quorum is not renewed, because other nodes cannot end it.
    if let Some(revision) = revision
        && let Some(login) = renewed(login, life_ms(shared), now)
    {
        store_renewal(shared, &id, &login, revision);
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

/// The login after a use at `now`, unless that extends it by too little to be stored.
fn renewed(login: Login, life_ms: u64, now: u64) -> Option<Login> {
    let expires_ms = (now + life_ms).min(login.until_ms);
    let gain_ms = expires_ms.saturating_sub(login.expires_ms);
    (gain_ms >= RENEWAL_MIN_MS.min(life_ms / 10)).then_some(Login { expires_ms, ..login })
}

/// In the background; of several at once the revision lets one through.
fn store_renewal(shared: &Shared, id: &str, login: &Login, revision: Revision) {
    let put =
        put_command(AccessKind::User, token_name(id), login.to_record(), false, Some(revision));
    let node = shared.node.clone();
    actix_web::rt::spawn(async move {
        // Without a quorum the next use tries again.
        let _ = node.propose(vec![spanmq_state::Command::Access(put)]).await;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    /// When a login of time zero expires after a use at `now`, if that use is stored.
    fn expiry_after_use(life_ms: u64, now: u64) -> Option<u64> {
        let login = Login {
            v: Login::VERSION,
            username: "ann".into(),
            key: String::new(),
            issued_ms: 0,
            expires_ms: life_ms,
            until_ms: LIFE_MAX_MS,
            role: None,
        };
        renewed(login, life_ms, now).map(|login| login.expires_ms)
    }

    #[test]
    fn a_login_of_an_hour_is_renewed_at_most_once_a_minute() {
        assert_eq!(expiry_after_use(60 * MINUTE, MINUTE - 1), None);
        assert_eq!(expiry_after_use(60 * MINUTE, MINUTE), Some(61 * MINUTE));
    }

    #[test]
    fn a_login_of_a_minute_is_renewed_before_it_expires() {
        assert_eq!(expiry_after_use(MINUTE, MINUTE / 2), Some(MINUTE + MINUTE / 2));
    }

    #[test]
    fn no_renewal_goes_beyond_a_day() {
        assert_eq!(expiry_after_use(LIFE_MAX_MS - MINUTE, 10 * MINUTE), Some(LIFE_MAX_MS));
        assert_eq!(expiry_after_use(LIFE_MAX_MS, 10 * MINUTE), None);
    }
}
