//! `/login`, `/logins` and `/logout`: issuing, listing and revoking bearer tokens.
//!
//! A login is a replicated record, so every node accepts it and a logout ends it everywhere. It
//! expires `dashboard.token_expired_time` after its last use, and after a day at the latest.
//! Without a quorum, a login is valid only on the node that created it, because operators need
//! access especially during an outage.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use spanmq_access::Role;
use spanmq_api_model::{License, LoginAnswer, LoginRequest, LoginView, LogoutRequest};
use spanmq_state::AccessKind;

use super::{random_text, role_name};
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins::{Caller, LIFETIME_MAX_MS, find_user, lifetime_ms, present_role, role_of};
use crate::question::{Question, ask_some, gather};
use crate::records::{Login, put_command, token_name};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_ms};
use crate::token::{self, Claims};

const ISSUER: &str = "SpanMQ";
/// Maximum number of logins per user. A further login ends the oldest one.
const PER_USER_MAX: usize = 20;
/// Maximum number of expired logins that are deleted along with each new login.
const SWEPT_MAX: usize = 100;

pub(super) fn endpoints(table: &mut Table) {
    table.post(
        "/login",
        op("access", "Exchanges a password for a bearer token.")
            .open()
            .body::<LoginRequest>()
            .json::<LoginAnswer>(200)
            .fails(&[401, 429, 503]),
        login,
    );
    table.get(
        "/logins",
        op("access", "Lists the current logins of web UI and single sign-on users, newest first.")
            .list::<LoginView>(200),
        list,
    );
    table.post(
        "/logout",
        op(
            "access",
            "Ends the caller's login. An administrator can end all logins of another user.",
        )
        .body::<LogoutRequest>()
        .empty(204)
        .fails(&[400, 503]),
        logout,
    );
}

async fn login(
    shared: web::Data<Shared>,
    request: HttpRequest,
    body: Body<LoginRequest>,
) -> ApiResult<HttpResponse> {
    let LoginRequest { username, password } = body.0;
    let user = find_user(&shared, &username);
    let from = address(&request);
    let hash = user.as_ref().map(|user| user.password.clone());
    let is_correct = shared.passwords.check(&username, from, hash, password.reveal()).await?;
    let user = user.filter(|_| is_correct).ok_or_else(bad_credentials)?;
    let answer = admit(&shared, &request, new_login(&shared, &username), user.role).await?;
    Ok(HttpResponse::Ok().json(LoginAnswer { password_generated: user.generated, ..answer }))
}

/// Stores the login of an authenticated user, and attaches the user to the request for the audit
/// log.
pub(super) async fn admit(
    shared: &Shared,
    request: &HttpRequest,
    login: Login,
    role: Role,
) -> ApiResult<LoginAnswer> {
    let (id, username) = (random_text(16), login.username.clone());
    let token = signed(&id, &login);
    store(shared, id.clone(), login).await?;
    request.extensions_mut().insert(Caller { name: username.clone(), login: Some(id) });
    Ok(LoginAnswer {
        token,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        license: License { edition: "opensource".to_owned() },
        role: role_name(role),
        password_expire_in_seconds: 0,
        username,
        password_generated: false,
    })
}

fn bad_credentials() -> ApiError {
    ApiError::new(401, "BAD_USERNAME_OR_PWD", "Auth failed")
}

pub(super) fn address(request: &HttpRequest) -> IpAddr {
    request.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip())
}

pub(super) fn new_login(shared: &Shared, username: &str) -> Login {
    let now = now_ms();
    Login {
        v: Login::VERSION,
        username: username.to_owned(),
        key: random_text(32),
        issued_ms: now,
        expires_ms: now + lifetime_ms(shared),
        until_ms: now + LIFETIME_MAX_MS,
        role: None,
    }
}

fn signed(id: &str, login: &Login) -> String {
    let claims = Claims {
        iss: ISSUER.to_owned(),
        sub: login.username.clone(),
        jti: id.to_owned(),
        iat: login.issued_ms / 1_000,
        exp: login.until_ms / 1_000,
    };
    token::sign(&claims, login.key.as_bytes())
}

async fn store(shared: &Shared, id: String, login: Login) -> ApiResult<()> {
    let now = now_ms();
    let (own, expired) = shared.node.get(|state| {
        let own =
            Login::matching(state, |old| old.username == login.username && old.expires_ms > now);
        // Collect the expired logins of all users for deletion, not just this user's. A single
        // sign-on user may never log in again, and nothing else would remove their logins.
        (own, Login::matching(state, |old| old.expires_ms <= now))
    });
    // A new single sign-on is the only news of a role that has changed at the provider.
    let (own, outdated): (Vec<_>, Vec<_>) = own.iter().partition(|(_, old)| old.role == login.role);
    let surplus = (own.len() + 1).saturating_sub(PER_USER_MAX);
    let ended = own.into_iter().take(surplus).chain(outdated).chain(expired.iter().take(SWEPT_MAX));
    let mut commands: Vec<_> = ended.map(|(id, _)| delete_command(id)).collect();
    let put = put_command(AccessKind::User, token_name(&id), login.to_record(), true, None);
    commands.push(spanmq_state::Command::Access(put));
    let Err(no_quorum) = shared.node.propose(commands).await else { return Ok(()) };
    if shared.node.local_logins().insert(id, login, now) { Ok(()) } else { Err(no_quorum.into()) }
}

fn delete_command(id: &str) -> spanmq_state::Command {
    spanmq_state::Command::Access(spanmq_state::command::AccessCommand::Delete {
        kind: AccessKind::User,
        name: token_name(id).into(),
        expected: None,
    })
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let (local, _) =
        gather::<Vec<(String, Login)>>(&*shared.node, &Question::LocalLogins, None).await;
    // A login whose commit had an unknown outcome can be both local and replicated.
    let mut all = BTreeMap::from_iter(local.into_iter().flat_map(|(_, logins)| logins));
    all.extend(shared.node.get(|state| Login::matching(state, |_| true)));
    let now = now_ms();
    let view = |login: Login| {
        Some(LoginView {
            role: role_name(role_of(&shared, &login)?),
            created_at: rfc3339_ms(login.issued_ms),
            expires_at: rfc3339_ms(login.expires_ms),
            username: login.username,
        })
    };
    let mut current = Vec::from_iter(all.into_values().filter(|login| login.expires_ms > now));
    current.sort_by_key(|login| std::cmp::Reverse(login.issued_ms));
    HttpResponse::Ok().json(Vec::from_iter(current.into_iter().filter_map(view)))
}

async fn logout(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    Body(LogoutRequest { username, all }): Body<LogoutRequest>,
) -> ApiResult<HttpResponse> {
    let is_own = username == caller.name;
    if let Some(id) = caller.login.as_deref().filter(|_| is_own && !all) {
        let was_local = shared.node.local_logins().remove(id);
        if !was_local || shared.node.get(|state| Login::find(state, id).is_some()) {
            shared.node.propose(vec![delete_command(id)]).await?;
        }
        return Ok(HttpResponse::NoContent().finish());
    }
    if !is_own && present_role(&shared, &caller) != Some(Role::Administrator) {
        let message = "Only administrators may log out another user; use your own name";
        return Err(ApiError::new(403, "UNAUTHORIZED_ROLE", message));
    }
    if !end_all(&shared, &username).await? {
        return Err(ApiError::bad_request(
            "username: this user has no login; `spanmq users logins` and GET /logins list the names",
        ));
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Ends all logins of a user, and waits until the nodes that answer refuse them. Returns whether
/// there were any.
pub(super) async fn end_all(shared: &Shared, username: &str) -> ApiResult<bool> {
    let node = &*shared.node;
    // The local logins come first, because they can be ended without a quorum.
    let (local, unreachable) =
        gather::<bool>(node, &Question::EndLocalLogins(username.to_owned()), None).await;
    node.barrier().await?;
    let ids = node.get(|state| Login::matching(state, |login| login.username == username));
    if !ids.is_empty() {
        node.propose(ids.iter().map(|(id, _)| delete_command(id)).collect()).await?;
        ask_some(node, &Question::CatchUp, |name| !unreachable.iter().any(|it| it == name)).await;
    }
    Ok(!ids.is_empty() || local.iter().any(|(_, had_login)| *had_login))
}
