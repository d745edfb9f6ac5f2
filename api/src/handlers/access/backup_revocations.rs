//! Decides whether a record of a backup would undo a revocation (decision 84). Pure.
//!
//! A deletion is known by its marker. Records have no dates, so the cluster's password counts as the
//! later one, and a right that only the backup has counts as withdrawn.

use serde::Serialize;
use spanmq_access::{Ban, Role, User};
use spanmq_sites::{Invitee, Site, Withdrawn};
use spanmq_state::{AccessKind, State, markers};
use utoipa::ToSchema;

use crate::records::{DashboardUser, StoredKey};

/// What has happened to a record since the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RevocationReason {
    /// A user or an API key was deleted, an invitation revoked, or a ban lifted.
    Deleted,
    /// A user has another password, or an API key another secret.
    PasswordChanged,
    /// A superuser flag, role, scope or topic was taken, an API key was disabled or expires earlier, or a
    /// ban lasts longer.
    RightsReduced,
    /// A site or cluster has a later invitation.
    InvitationReplaced,
    /// A site or cluster has a later login.
    LoginReplaced,
}

/// Whether the record `name` is that of an invited site or cluster.
pub(super) fn is_invitation(kind: AccessKind, name: &str) -> bool {
    kind == AccessKind::User && Invitee::ALL.iter().any(|it| name.starts_with(it.record_prefix()))
}

/// The revocation that the record `name` would undo with the text `saved`.
pub(super) fn find(
    state: &State,
    (kind, name): (AccessKind, &str),
    saved: &str,
) -> Option<RevocationReason> {
    let has_marker = markers::deleted_at(state.access(), kind, name).is_some();
    let Some(live) = state.access().get(kind, name) else {
        return has_marker.then_some(RevocationReason::Deleted);
    };
    let live = live.record.reveal();
    let (has_other_password, grants_more) = match (kind, name.split_once('/').map(|it| it.0)) {
        _ if is_invitation(kind, name) => {
            return Some(match Site::from_record(saved)?.withdrawn_in(state)? {
                Withdrawn::Invitation => RevocationReason::InvitationReplaced,
                Withdrawn::Login => RevocationReason::LoginReplaced,
                Withdrawn::Topics => RevocationReason::RightsReduced,
            });
        }
        (AccessKind::ApiKey, _) => {
            let (saved, live) = (StoredKey::from_record(saved)?, StoredKey::from_record(live)?);
            // Each cluster salts the keys of a file anew, so only a marker shows a change of the file.
            let is_comparable = live.created_ms.is_some() || has_marker;
            (is_comparable && saved.key.secret != live.key.secret, key_grants_more(&saved, &live))
        }
        (AccessKind::User, Some("mqtt")) => {
            let (saved, live) = (User::from_record(saved).ok()?, User::from_record(live).ok()?);
            (saved.password != live.password, saved.is_superuser && !live.is_superuser)
        }
        (AccessKind::User, Some("dashboard")) => {
            let saved = DashboardUser::from_record(saved)?;
            let live = DashboardUser::from_record(live)?;
            // The administrator of a new cluster gets its old password back.
            (saved.password != live.password && !live.initial, exceeds(saved.role, live.role))
        }
        (AccessKind::User, Some("ban")) => {
            let (saved, live) = (Ban::from_record(saved)?, Ban::from_record(live)?);
            (false, end(saved.until_s) < end(live.until_s))
        }
        _ => return None,
    };
    let password = has_other_password.then_some(RevocationReason::PasswordChanged);
    password.or(grants_more.then_some(RevocationReason::RightsReduced))
}

fn key_grants_more(saved: &StoredKey, live: &StoredKey) -> bool {
    let has_more_scopes = live.key.scopes.as_ref().is_some_and(|live| {
        saved.key.scopes.as_ref().is_none_or(|saved| saved.iter().any(|it| !live.contains(it)))
    });
    saved.enable && !live.enable
        || end(saved.expires_ms) > end(live.expires_ms)
        || exceeds(saved.key.role, live.key.role)
        || has_more_scopes
}

/// Whether `saved` may do something that `live` may not.
fn exceeds(saved: Role, live: Role) -> bool {
    saved != live && live != Role::Administrator
}

fn end(time: Option<u64>) -> u64 {
    time.unwrap_or(u64::MAX)
}
