//! The confirmation of a name that looks like a pasting mistake.

use serde::Deserialize;
use utoipa::IntoParams;

/// Query parameter of the requests that store a client's name.
#[derive(Debug, Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ExactQuery {
    /// Whether to accept a name that begins or ends with a space or an invisible character.
    /// Default: false.
    pub exact: Option<bool>,
}
