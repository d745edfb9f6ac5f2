//! The HTTP and JWT authenticators of the authentication chain. The first authenticator that knows
//! a client decides. If one fails, the chain continues with the next, unless
//! `ignore_backend_failures` is off.

use std::sync::Arc;

use spanmq_access::http::{HttpDecision, Response};
use spanmq_access::{Accepted, Values};
use spanmq_config::{
    AuthBackend, Authenticator, Config, Mechanism, OnMissingJwt, TokenField, UserIdType,
};
use spanmq_mqtt::ports::{Authenticated, Credentials};
use spanmq_reason_code::ReasonCode;

use super::auth_result::AuthResult;
use super::services::{Priority, Service, Settings, Stats};
use super::tokens::Tokens;

/// The prefix of the principal of a token without `sub`, whose client has chosen its own username.
const UNVERIFIED: &str = "jwt:unverified:";

#[derive(Default)]
pub(crate) struct ChainStats {
    pub(crate) http: Arc<Stats>,
    pub(crate) jwks: Arc<Stats>,
}

enum Kind {
    Http(Arc<Service>),
    Jwt(Arc<Tokens>),
}

/// An authenticator other than the built-in users.
pub(crate) struct External {
    /// The authenticator's position in the `authentication` list, starting at 1.
    pub(crate) number: usize,
    user_id_type: UserIdType,
    ignores_failures: bool,
    on_missing_jwt: OnMissingJwt,
    kind: Kind,
}

impl External {
    /// Builds the authenticator from its configuration. Returns `None` for the built-in database.
    pub(crate) fn load(
        number: usize,
        of: &Authenticator,
        config: &Config,
        stats: &ChainStats,
    ) -> anyhow::Result<Option<Self>> {
        let cache = &config.authentication_settings.node_cache;
        let kind = match (of.mechanism, of.backend) {
            (Mechanism::Jwt, _) => Kind::Jwt(Arc::new(Tokens::load(of, &stats.jwks)?)),
            (_, AuthBackend::Http) => {
                Kind::Http(Settings::authentication(of, Some(cache)).build(&stats.http)?)
            }
            (_, AuthBackend::BuiltInDatabase) => return Ok(None),
        };
        Ok(Some(Self {
            number,
            user_id_type: of.user_id_type,
            ignores_failures: config.authentication_settings.ignore_backend_failures,
            on_missing_jwt: of.on_missing_jwt,
            kind,
        }))
    }

    /// Whether a client whose token is missing or cannot be verified is refused at once.
    fn needs_token(&self, values: &Values<'_>) -> bool {
        let is_missing = match self.tokens().map(|tokens| tokens.from) {
            None => return false,
            Some(TokenField::Password) => values.password.is_none(),
            Some(TokenField::Username) => values.username.is_none(),
        };
        if is_missing { self.on_missing_jwt == OnMissingJwt::Deny } else { !self.ignores_failures }
    }

    pub(crate) fn tokens(&self) -> Option<&Arc<Tokens>> {
        match &self.kind {
            Kind::Jwt(tokens) => Some(tokens),
            Kind::Http(_) => None,
        }
    }

    fn admit(
        &self,
        accepted: Accepted,
        credentials: &Credentials,
        is_strict_by_default: bool,
    ) -> Authenticated {
        let Accepted { is_superuser, subject, grant } = accepted;
        // If the username field holds a JWT, use the token's subject as the username instead, so
        // that the token does not show up in logs, events and the API.
        let username = match self.tokens() {
            Some(tokens) if tokens.from == TokenField::Username => {
                subject.as_deref().map(Arc::from)
            }
            _ => credentials.username.clone(),
        };
        let is_unverified = !credentials.username_is_proved
            && username.as_deref().is_some_and(|name| subject.as_deref() != Some(name))
            && self.tokens().is_some_and(|it| !it.trusts_usernames(is_strict_by_default));
        let kind = if self.tokens().is_some() { "jwt" } else { "http" };
        let principal = match (self.user_id_type, subject, &username) {
            (UserIdType::Username, Some(subject), _) => format!("{kind}:sub:{subject}"),
            (UserIdType::Username, None, Some(name)) if is_unverified => {
                format!("{UNVERIFIED}{name}")
            }
            (UserIdType::Username, None, Some(name)) => format!("{kind}:user:{name}"),
            _ => format!("{kind}:client:{}", credentials.client_id),
        };
        Authenticated::Granted {
            principal: principal.into(),
            is_superuser,
            username,
            grant: Arc::new(if is_unverified { grant.with_unverified_username() } else { grant }),
        }
    }
}

/// Returns an authenticated identity (`principal`) without its `http:`, `jwt:` or `site:` prefix,
/// or `None` if it has none of these prefixes.
pub(crate) fn external_principal(principal: &str) -> Option<&str> {
    ["http:", "jwt:", "site:"].into_iter().find_map(|kind| principal.strip_prefix(kind))
}

/// Whether a client that has logged in as `login` may keep the `stored` owner of its session, which
/// dates from when its username was unverified. Otherwise tying the usernames to a claim would lock
/// clients out of their sessions. While an authenticator still admits unverified usernames, another
/// client could take such a session back.
pub(crate) fn keeps_unverified_owner(
    chain: &[External],
    (login, stored): (&str, &str),
    is_strict_by_default: bool,
) -> bool {
    stored
        .strip_prefix(UNVERIFIED)
        .is_some_and(|name| login.strip_prefix("jwt:user:") == Some(name))
        && chain
            .iter()
            .filter_map(External::tokens)
            .all(|it| it.trusts_usernames(is_strict_by_default))
}

/// Asks the authenticators of `chain` in order. `is_built_in` means that the built-in user
/// database, which is asked after all of them, knows the client.
pub(crate) async fn run(
    mut chain: &[External],
    credentials: &Credentials,
    is_built_in: bool,
    is_strict_by_default: bool,
) -> AuthResult<Authenticated> {
    let values = Values {
        client_id: &credentials.client_id,
        username: credentials.username.as_deref(),
        password: credentials.password.as_deref(),
        peer: credentials.peer,
        cert_common_name: credentials.cert_cn.as_deref(),
        cert_subject: credentials.cert_subject.as_deref(),
        listener: &credentials.listener,
        proto_name: credentials.version.name(),
        ..Values::default()
    };
    let (mut failed, mut causes) = (None, Vec::new());
    while let Some((one, later)) = chain.split_first() {
        chain = later;
        let priority = || {
            let is_known = is_built_in
                || later.iter().filter_map(External::tokens).any(|tokens| tokens.knows(&values));
            if is_known && one.ignores_failures { Priority::PassThrough } else { Priority::Normal }
        };
        let outcome = match &one.kind {
            Kind::Http(service) => ask(service, &values, priority(), one.ignores_failures).await,
            Kind::Jwt(tokens) => tokens.check(&values, is_strict_by_default, priority).await,
        };
        let cause = |why| format!("authentication.{}: {why}", one.number);
        match outcome {
            AuthResult::Accepted(accepted) => {
                return AuthResult::Accepted(one.admit(
                    accepted,
                    credentials,
                    is_strict_by_default,
                ));
            }
            AuthResult::Denied(code, why) => return AuthResult::Denied(code, cause(why)),
            AuthResult::Unknown(why) if one.needs_token(&values) => {
                return AuthResult::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD, cause(why));
            }
            AuthResult::Failed(code, why) if !one.ignores_failures => {
                return AuthResult::Denied(code, cause(why));
            }
            AuthResult::Unknown(why) => causes.push(cause(why)),
            AuthResult::Failed(code, why) => {
                failed = Some(code);
                causes.push(cause(why));
            }
        }
    }
    match failed {
        Some(code) => AuthResult::Failed(code, causes.join("; ")),
        None => AuthResult::Unknown(causes.join("; ")),
    }
}

async fn ask(
    service: &Arc<Service>,
    values: &Values<'_>,
    priority: Priority,
    ignores_failures: bool,
) -> AuthResult {
    let origin = &service.origin;
    match service.call(values, priority, Response::authentication).await {
        Ok(HttpDecision::Allow(accepted)) => match accepted.grant.expires_at_ms() {
            Some(at) if at <= spanmq_mqtt::unix_ms() => AuthResult::Denied(
                ReasonCode::NOT_AUTHORIZED,
                format!("{origin}: `expire_at` is in the past"),
            ),
            _ => AuthResult::Accepted(accepted),
        },
        Ok(HttpDecision::Deny) => {
            AuthResult::Denied(ReasonCode::NOT_AUTHORIZED, format!("{origin} denied the client"))
        }
        Ok(HttpDecision::Ignore { status }) if status != 200 && !ignores_failures => {
            AuthResult::Denied(ReasonCode::NOT_AUTHORIZED, format!("{origin}: status {status}"))
        }
        Ok(HttpDecision::Ignore { status }) => {
            AuthResult::Unknown(format!("{origin} does not know the client (status {status})"))
        }
        Err(failure) => AuthResult::failed(origin, &failure),
    }
}
