//! Creates the first administrator (D-4, A1). There is no well-known default password.

use std::time::Duration;

use spanmq_access::{HashScheme, PasswordHash, Role, Scratch, Secret};
use spanmq_state::AccessKind;

use crate::error::ApiError;
use crate::ports::{NoQuorum, Node};
use crate::records::{DashboardUser, dashboard_name};

/// Delay before retrying an operation that needs a quorum.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The result of creating the first administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstAdmin {
    /// Users already exist, so nothing was changed.
    AlreadyThere,
    /// Created with the password from the configuration.
    Configured,
    /// Created with this random password. It is not available anywhere else, so print it once.
    Generated(Secret),
}

/// Why the first administrator could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The configured password cannot be used.
    #[error("dashboard.default_password cannot be used: {why}")]
    BadPassword {
        /// Why the password is not acceptable.
        why: String,
    },
    /// The replicated state rejected the user.
    #[error("the first user could not be stored: {why}")]
    Refused {
        /// The error message of the rejection.
        why: String,
    },
}

/// Creates the first administrator unless the cluster already has a web UI user. If several nodes
/// call this concurrently, only one creates the user. Waits for a quorum if there is none.
///
/// # Errors
/// [`BootstrapError`]
pub async fn bootstrap_admin(
    node: &dyn Node,
    username: &str,
    password: Option<Secret>,
) -> Result<FirstAdmin, BootstrapError> {
    // Check the local state first, so that a restart does not need a quorum if users exist.
    if has_users(node) {
        return Ok(FirstAdmin::AlreadyThere);
    }
    wait_until_current(node).await;
    if has_users(node) {
        return Ok(FirstAdmin::AlreadyThere);
    }
    if password.as_ref().is_some_and(|it| matches!(it.expose(), "" | "public")) {
        let why = "it is empty or well known; leave the key out to get a random one".to_owned();
        return Err(BootstrapError::BadPassword { why });
    }
    let configured = password.is_some();
    let password = password.unwrap_or_else(|| Secret::new(super::random_text(15)));
    let user = DashboardUser {
        username: username.to_owned(),
        password: hash(password.clone()).await?,
        role: Role::Administrator,
        description: "first administrator".to_owned(),
        generated: !configured,
        initial: true,
    };
    let (name, record) = (dashboard_name(username), user.to_record());
    loop {
        match super::create(node, AccessKind::User, name.clone(), record.clone()).await {
            Ok(_) => break,
            Err(ApiError { status: 409, .. }) => {
                // A user already exists. Check whether an earlier attempt of this call, whose reply
                // was lost, created it; that counts as success.
                wait_until_current(node).await;
                if is_stored(node, &name, &record) {
                    break;
                }
                return Ok(FirstAdmin::AlreadyThere);
            }
            Err(ApiError { status: 503, message, .. }) => {
                tracing::warn!(why = message, "waiting for a quorum to create the first user");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(refusal) => return Err(BootstrapError::Refused { why: refusal.message }),
        }
    }
    Ok(if configured { FirstAdmin::Configured } else { FirstAdmin::Generated(password) })
}

/// Waits until this node has applied all entries committed so far, retrying while there is no
/// quorum.
async fn wait_until_current(node: &dyn Node) {
    while let Err(NoQuorum) = node.barrier().await {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn is_stored(node: &dyn Node, name: &str, record: &str) -> bool {
    node.get(|state| {
        let stored = state.access().get(AccessKind::User, name);
        stored.is_some_and(|stored| stored.record.reveal() == record)
    })
}

fn has_users(node: &dyn Node) -> bool {
    node.get(|state| !DashboardUser::all(state).is_empty())
}

async fn hash(password: Secret) -> Result<PasswordHash, BootstrapError> {
    let salt = rand::random();
    let hashing = tokio::task::spawn_blocking(move || {
        scheme().hash(&password, salt, &mut Scratch::default())
    });
    let bad = |why: String| BootstrapError::BadPassword { why };
    hashing.await.map_err(|error| bad(error.to_string()))?.map_err(|error| bad(error.to_string()))
}

fn scheme() -> HashScheme {
    // The hash is a third of the CPU time of a start, and most tests never log in as this user.
    #[cfg(feature = "testing")]
    fail::fail_point!("first_admin::quick_hash", |_| HashScheme::Plain);
    HashScheme::Argon2id
}
