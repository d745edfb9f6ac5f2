//! Why a command failed, and its exit code.

use super::advice::command;
use crate::Exit;
use crate::terminal::out;

/// Why a command did not get its answer: what to print, and how to end.
#[derive(Debug, derive_more::Display)]
#[display("{what}")]
pub struct Failure {
    pub(crate) exit: Exit,
    pub(crate) what: String,
    /// Nobody answers, or not this question yet: a node that starts is like that.
    pub(crate) passes: bool,
    /// HTTP status; 0 when there was no answer.
    pub(crate) status: u16,
}

impl Failure {
    pub(crate) fn new(exit: Exit, what: impl Into<String>) -> Self {
        Self { exit, what: what.into(), passes: exit == Exit::Unreachable, status: 0 }
    }

    /// The request was longer than the node takes.
    pub(crate) fn is_too_large(&self) -> bool {
        self.status == 413
    }

    /// Something else answers than the management API of this version.
    pub(crate) fn unexpected(path: &str) -> Self {
        Self::new(Exit::Failed, format!("{path}: the answer is not as expected; is it SpanMQ's?"))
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

    /// The same with what was being done before its text.
    pub(crate) fn while_doing(self, doing: impl std::fmt::Display) -> Self {
        Self { what: format!("{doing}: {}", self.what), ..self }
    }

    /// Prints it.
    pub(crate) fn end(self) -> Exit {
        out::error(None, self.what);
        self.exit
    }
}
