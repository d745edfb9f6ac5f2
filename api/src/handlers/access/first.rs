//! The first administrator (D-4, A1): nobody has a password that others know.

use std::time::Duration;

use spanmq_access::{HashScheme, PasswordHash, Role, Scratch, Secret};
use spanmq_state::AccessKind;

use crate::error::ApiError;
use crate::ports::{NoQuorum, Node};
use crate::records::{DashboardUser, dashboard_name};

/// Pause before what needed a quorum is tried again.
const PAUSE: Duration = Duration::from_millis(500);

/// How the first administrator came about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstAdmin {
    /// There are users already; nothing was changed.
    AlreadyThere,
    /// Made with the password of the configuration.
    Configured,
    /// Made with this random password, which is told nowhere else: print it once.
    Generated(Secret),
}

/// Why there is no first administrator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The password of the configuration cannot be used.
    #[error("dashboard.default_password cannot be used: {why}")]
    BadPassword {
        /// Why.
        why: String,
    },
    /// The state refused it.
    #[error("the first user could not be stored: {why}")]
    Refused {
        /// Why.
        why: String,
    },
}

/// Makes the first administrator unless the cluster has a user of the web UI. Several nodes may call
/// it at once: one of them makes it. Without a quorum it waits for one.
///
/// # Errors
/// [`BootstrapError`]
pub async fn bootstrap_admin(
    node: &dyn Node,
    username: &str,
    password: Option<Secret>,
) -> Result<FirstAdmin, BootstrapError> {
    // A restart without a quorum must not fail for a question that is settled.
    if has_users(node) {
        return Ok(FirstAdmin::AlreadyThere);
    }
    until_current(node).await;
    if has_users(node) {
        return Ok(FirstAdmin::AlreadyThere);
    }
    let configured = password.is_some();
    let password = password.unwrap_or_else(|| Secret::new(super::random_text(15)));
    let user = DashboardUser {
        username: username.to_owned(),
        password: hash(password.clone()).await?,
        role: Role::Administrator,
        description: "first administrator".to_owned(),
        generated: !configured,
    };
    let (name, record) = (dashboard_name(username), user.to_record());
    loop {
        match super::create(node, AccessKind::User, name.clone(), record.clone()).await {
            Ok(()) => break,
            Err(ApiError { status: 409, .. }) => {
                // An attempt without an answer may have made it.
                until_current(node).await;
                if is_stored(node, &name, &record) {
                    break;
                }
                return Ok(FirstAdmin::AlreadyThere);
            }
            Err(ApiError { status: 503, message, .. }) => {
                tracing::warn!(why = message, "the first user waits for a quorum");
                tokio::time::sleep(PAUSE).await;
            }
            Err(refusal) => return Err(BootstrapError::Refused { why: refusal.message }),
        }
    }
    Ok(if configured { FirstAdmin::Configured } else { FirstAdmin::Generated(password) })
}

/// Until this node has seen all that was committed before.
async fn until_current(node: &dyn Node) {
    while let Err(NoQuorum) = node.barrier().await {
        tokio::time::sleep(PAUSE).await;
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
        HashScheme::Argon2id.hash(&password, salt, &mut Scratch::default())
    });
    let bad = |why: String| BootstrapError::BadPassword { why };
    hashing.await.map_err(|error| bad(error.to_string()))?.map_err(|error| bad(error.to_string()))
}
