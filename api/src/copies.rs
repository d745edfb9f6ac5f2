//! Keeps the MQTT users, access rules and bans that are copied from another region read-only
//! (decision 81).

use spanmq_state::{Access, AccessRecord, State};

use crate::error::{ApiError, ApiResult};

/// The value of a record's `copied_from` field.
pub(crate) fn source_of(access: &Access, record: &AccessRecord) -> Option<String> {
    access.copied_from(record).map(|source| source.to_string())
}

/// Like [`source_of`], for the record with this name.
pub(crate) fn source_by_name(state: &State, name: &str) -> Option<String> {
    source_of(state.access(), state.access().login(name)?)
}

/// Refuses a change of the record `name` if it is a copy. `what` describes the record to the caller.
pub(crate) fn check_is_local(state: &State, name: &str, what: &str) -> ApiResult<()> {
    source_by_name(state, name).map_or(Ok(()), |source| {
        let message = format!("{what} is copied from cluster {source}; change it there");
        Err(ApiError::new(409, "CONFLICT", message))
    })
}
