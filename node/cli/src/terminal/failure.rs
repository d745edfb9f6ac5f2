//! Why a command failed, and its exit code.

use super::advice::command;
use crate::Exit;
use crate::terminal::out;

/// A failed command: the message to print and the exit code.
#[derive(Debug, derive_more::Display)]
#[display("{what}")]
pub struct Failure {
    pub(crate) exit: Exit,
    pub(crate) what: String,
    /// Whether a retry may succeed: the node is unreachable or returned 503, as it does while
    /// starting.
    pub(crate) is_transient: bool,
    /// The HTTP status, or 0 if there was no error response.
    pub(crate) status: u16,
}

impl Failure {
    pub(crate) fn new(exit: Exit, what: impl Into<String>) -> Self {
        Self { exit, what: what.into(), is_transient: exit == Exit::Unreachable, status: 0 }
    }

    /// Whether the request exceeded a limit of the node or the cluster.
    pub(crate) fn is_over_limit(&self) -> bool {
        matches!(self.status, 409 | 413)
    }

    /// The response does not match the management API of this version.
    pub(crate) fn unexpected(path: &str) -> Self {
        Self::new(
            Exit::Failed,
            format!("{path}: unexpected response; is this the API of a SpanMQ node?"),
        )
    }

    pub(crate) fn no_credentials(api: &str) -> Self {
        let keep = command(&["context", "add", "NAME", "--api", api, "--user", "admin"]);
        Self::new(
            Exit::Usage,
            format!(
                "no credentials: set SPANMQ_API_KEY and SPANMQ_API_SECRET, or SPANMQ_USER and \
                 SPANMQ_PASSWORD, or save them: `{keep}`"
            ),
        )
    }

    /// Prefixes the message with the operation that failed.
    pub(crate) fn while_doing(self, doing: impl std::fmt::Display) -> Self {
        Self { what: format!("{doing}: {}", self.what), ..self }
    }

    /// Prints the error and returns its exit code.
    pub(crate) fn end(self) -> Exit {
        out::error(None, self.what);
        self.exit
    }
}
