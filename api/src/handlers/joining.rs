//! `/cluster/join_token` and `/cluster/secret`: the credentials that let a node join the cluster.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    JoinTokenAnswer, JoinTokenInfo, JoinTokenRequest, ReplaceSecret, SecretState,
};
use spanmq_state::command::AccessReply;
use spanmq_state::joining::{Replacement, TokenRecord};
use spanmq_state::{Command, Reply, State};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_ms};

const DAY_S: u64 = 86_400;
const TOKEN_S_MAX: u64 = 3_650 * DAY_S;
const TOKENS_MAX: usize = 10_000;

pub(crate) fn endpoints(table: &mut Table) {
    let tokens = "/cluster/join_token";
    let making = op("cluster", "Creates a token that lets nodes join the cluster.");
    table.post(
        tokens,
        making.body::<JoinTokenRequest>().json::<JoinTokenAnswer>(200).fails(&[409, 503]),
        issue,
    );
    table.get(
        tokens,
        op("cluster", "Lists the join tokens that are valid.").list::<JoinTokenInfo>(200),
        list,
    );
    let revoking = op("cluster", "Revokes all join tokens, including unlisted ones.");
    table.delete(tokens, revoking.empty(204).fails(&[409, 503]), revoke_all);
    let revoking =
        op("cluster", "Revokes a join token. Nodes that have joined with it stay members.");
    table.delete("/cluster/join_token/{id}", revoking.empty(204).fails(&[404, 409, 503]), revoke);
    let showing = op("cluster", "Shows the progress of replacing the cluster secret.");
    table.get("/cluster/secret", showing.json::<SecretState>(200), show_secret);
    let replacing = op(
        "cluster",
        "Replaces the cluster secret and CA, which invalidates the old secret and all join tokens.",
    );
    table.post(
        "/cluster/secret",
        replacing.body::<ReplaceSecret>().json::<SecretState>(200).fails(&[409, 503]),
        replace,
    );
}

fn conflict(why: impl Into<String>) -> ApiError {
    ApiError::new(409, "CONFLICT", why)
}

fn is_expired(token: &TokenRecord) -> bool {
    token.expires_s != 0 && token.expires_s < now_ms() / 1_000
}

fn info(token: &TokenRecord) -> JoinTokenInfo {
    let expires_at = if token.expires_s == 0 {
        "infinity".to_owned()
    } else {
        rfc3339_ms(token.expires_s * 1_000)
    };
    JoinTokenInfo { id: format!("{:08x}", token.serial), expires_at }
}

async fn issue(
    shared: web::Data<Shared>,
    Body(request): Body<JoinTokenRequest>,
) -> ApiResult<HttpResponse> {
    let valid_s = match request.expires_in {
        Some(0) => None,
        Some(long) if long > TOKEN_S_MAX => {
            let message = format!("expires_in: {long} is too large; use 1 to {TOKEN_S_MAX}, or 0");
            return Err(ApiError::bad_request(message));
        }
        other => Some(other.unwrap_or(DAY_S)),
    };
    let made = shared.node.join_token(valid_s).map_err(conflict)?;
    let record = TokenRecord {
        serial: made.serial,
        expires_s: made.expires_unix_s.unwrap_or(0),
        is_revoked: false,
    };
    let known: Vec<_> = shared.node.get(|state| TokenRecord::all(state).collect());
    let mut commands: Vec<_> =
        known.iter().filter(|token| is_expired(token)).map(TokenRecord::forget).collect();
    if known.len() - commands.len() >= TOKENS_MAX {
        return Err(conflict(format!(
            "There are {TOKENS_MAX} join tokens; revoke all of them first"
        )));
    }
    commands.push(record.put());
    let stored = apply(&shared, commands).await;
    // Storing the token's record fails without a majority. A token without a record is still valid
    // unless "revoke all" was ever used, so report the failure only in that case.
    if shared.node.get(|state| TokenRecord::is_void(state, record.serial)) {
        stored?;
    }
    let (view, JoinTokenInfo { id, expires_at }) = (shared.node.cluster(), info(&record));
    let own = view.members.iter().find(|member| member.id == shared.node.id());
    let seed = own.map(|member| member.cluster_addr.to_string()).unwrap_or_default();
    Ok(HttpResponse::Ok().json(JoinTokenAnswer { token: made.token, id, seed, expires_at }))
}

/// Commits `commands`, and returns once every reachable node has applied them.
async fn apply(shared: &Shared, commands: Vec<Command>) -> ApiResult<Vec<Reply>> {
    let applied = shared.node.propose(commands).await?;
    ask_all(&*shared.node, &Question::CatchUp).await;
    Ok(applied.replies)
}

/// The up-to-date replicated state.
async fn current(shared: &Shared) -> ApiResult<State> {
    shared.node.barrier().await?;
    Ok(shared.node.get(State::clone))
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let valid = |state: &State| {
        TokenRecord::all(state).filter(|it| !it.is_revoked && !is_expired(it)).collect()
    };
    let tokens: Vec<_> = shared.node.get(valid);
    HttpResponse::Ok().json(Vec::from_iter(tokens.iter().map(info)))
}

async fn revoke(shared: web::Data<Shared>, id: web::Path<String>) -> ApiResult<HttpResponse> {
    let state = current(&shared).await?;
    let found = TokenRecord::all(&state).find(|token| !token.is_revoked && info(token).id == *id);
    let unknown = || {
        ApiError::not_found(
            "Join token not found. To revoke one that is not listed, revoke all tokens",
        )
    };
    apply(&shared, vec![TokenRecord { is_revoked: true, ..found.ok_or_else(unknown)? }.put()])
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn revoke_all(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    apply(&shared, TokenRecord::revoke_all(&current(&shared).await?)).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn secret_state(shared: &Shared) -> SecretState {
    let members = shared.node.cluster().members;
    shared.node.get(|state| {
        let replacement = Replacement::find(state);
        let late = members
            .iter()
            .filter(|it| replacement.as_ref().is_some_and(|step| !step.is_done_by(state, it.id)));
        SecretState {
            replacing: replacement.is_some(),
            waiting_for: late.map(|it| it.name.to_string()).collect(),
            secret: None,
        }
    })
}

async fn show_secret(shared: web::Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(secret_state(&shared))
}

async fn replace(
    shared: web::Data<Shared>,
    Body(request): Body<ReplaceSecret>,
) -> ApiResult<HttpResponse> {
    // Call `join_token` only as a check. It fails unless the cluster has its own CA, and only such
    // a cluster has a secret to replace.
    shared.node.join_token(None).map_err(conflict)?;
    let secret = shared.node.cluster_secret(request.secret.as_ref().map(|it| it.reveal()));
    let secret = secret.map_err(|why| ApiError::bad_request(format!("secret: {why}")))?;
    let state = current(&shared).await?;
    if !matches!(
        apply(&shared, vec![Replacement::begin(&secret)]).await?[..],
        [Reply::Access(AccessReply::Done { .. })]
    ) {
        return Err(conflict(
            "The secret is being replaced already; start or remove the members that it waits for",
        ));
    }
    // Ignore a failure to revoke the join tokens: the caller must still get the new secret, and the
    // tokens become invalid anyway when the CA of the old secret is retired.
    let _ = shared.node.propose(TokenRecord::revoke_all(&state)).await;
    let answer = SecretState { secret: Some(secret), ..secret_state(&shared) };
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(answer))
}
