//! Authenticates the client that sent a CONNECT.

use std::sync::Arc;

use spanmq_access::Grant;
use spanmq_access::jwt::Token;
use spanmq_reason_code::ReasonCode;

use super::abandoned::abandoned;
use super::refusal::Refusal;
use crate::codec::Connect;
use crate::config::UsernameSource;
use crate::net::transport::Opened;
use crate::ports::{Authenticated, Client, Credentials};
use crate::worker::shared::Shared;

/// Authenticates the client and returns its identity.
pub(super) async fn identify(
    shared: &Shared,
    opened: &Opened,
    connect: &Connect,
    client_id: Arc<str>,
) -> Result<Arc<Client>, Refusal> {
    tokio::select! {
        biased;
        client = authenticate(shared, opened, connect, client_id) => client.map(Arc::new),
        // Abandon the login as soon as the client gives up, because its check may be queued
        // behind thousands of other logins.
        () = abandoned(&opened.io) => Err(ReasonCode::SERVER_UNAVAILABLE.into()),
    }
}

/// Returns the client's authenticated identity, including its mountpoint (topic prefix), which is
/// expanded from `template`.
fn mount(
    template: &str,
    login: Arc<str>,
    client_id: &str,
    username: Option<&str>,
) -> Result<Arc<str>, Refusal> {
    crate::mountpoint::principal(login, template, client_id, username).map_err(not_authorized)
}

/// A refusal whose reason is also sent to the client.
fn not_authorized(why: &'static str) -> Refusal {
    Refusal { code: ReasonCode::NOT_AUTHORIZED, why: why.into(), reason_string: Some(why) }
}

async fn authenticate(
    shared: &Shared,
    opened: &Opened,
    connect: &Connect,
    client_id: Arc<str>,
) -> Result<Client, Refusal> {
    let config = &opened.listener.config;
    let subject = opened.subject.as_ref();
    let cert_cn = subject.and_then(|subject| subject.common_name.clone());
    let cert_subject = subject.map(|subject| subject.distinguished_name.clone());
    let username: Option<Arc<str>> = match config.username_from {
        UsernameSource::Connect => connect.username.as_deref().map(Arc::from),
        UsernameSource::CertificateCn => cert_cn.clone(),
        UsernameSource::CertificateDn => cert_subject.clone(),
    };
    let credentials = Credentials {
        client_id: client_id.clone(),
        username: username.clone(),
        password: connect.password.as_ref().map(|password| password.0.clone()),
        username_is_proved: config.username_from != UsernameSource::Connect,
        cert_cn: cert_cn.clone(),
        cert_subject: cert_subject.clone(),
        peer: Some(opened.peer),
        listener: config.name.clone(),
        version: connect.version,
    };
    let authenticated = shared.ports.authenticate.authenticate(credentials).await;
    let (principal, is_superuser, username, grant, login) = match authenticated {
        Authenticated::Denied(code) if code.is_failure() => return Err(code.into()),
        Authenticated::Denied(_) => return Err(ReasonCode::NOT_AUTHORIZED.into()),
        Authenticated::DeniedBecause(code, why) => {
            let code = if code.is_failure() { code } else { ReasonCode::UNSPECIFIED_ERROR };
            return Err(Refusal::new(code, why));
        }
        Authenticated::DeniedWithReasonString(why) => {
            return Err(not_authorized(why));
        }
        Authenticated::Allowed { principal, is_superuser, login, has_unverified_username } => {
            let grant = has_unverified_username.then(Grant::of_unverified_username);
            (principal, is_superuser, username, grant, login)
        }
        Authenticated::Granted { principal, is_superuser, username, grant } => {
            (principal, is_superuser, username, Some(grant), None)
        }
    };
    let client = Client {
        client_id,
        username,
        cert_cn,
        peer: Some(opened.peer),
        listener: config.name.clone(),
        zone: config.zone.clone(),
        version: connect.version,
        principal,
        is_superuser,
        cert_subject,
        listener_port: config.bind.port(),
        grant,
        login,
    };
    with_mountpoint(shared, &config.mountpoint, client)
}

/// Adds the listener's mountpoint to the principal. Only a verified username may fill it.
fn with_mountpoint(shared: &Shared, mountpoint: &str, client: Client) -> Result<Client, Refusal> {
    if client.has_unverified_username() {
        log_unverified(shared, &client);
    }
    let username = client.verified_username().map(|name| &**name);
    let principal = mount(mountpoint, client.principal.clone(), &client.client_id, username)?;
    Ok(Client { principal, ..client })
}

fn log_unverified(shared: &Shared, client: &Client) {
    let Some(suppressed) = shared.unverified_log_limit.allow() else { return };
    // Some clients send their token in both fields.
    let username = client.username.as_deref().filter(|it| Token::parse(it.as_bytes()).is_err());
    tracing::warn!(
        client_id = ?client.client_id, ?username, suppressed,
        "the username is unverified, so it matches no allow rule and fills no mountpoint: no password, \
         certificate or token proves it. A token proves its `sub`, and what `verify_claims` ties to a claim"
    );
}
