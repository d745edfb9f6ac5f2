//! Exit codes.

/// Shown below the help of the whole program.
pub(crate) const HELP: &str = "\
Exit codes: 0 ok, 1 failed, 2 wrong usage, 3 not found, 4 unreachable, 5 condition not met";

/// The exit codes of all commands. The comments of the variants appear in `docs/commands.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::EnumIter, strum::EnumMessage))]
pub enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// The operation was attempted and failed.
    Failed = 1,
    /// The arguments are invalid.
    // clap uses the same code.
    Usage = 2,
    /// The named object does not exist.
    NotFound = 3,
    /// The node or broker did not respond.
    Unreachable = 4,
    /// A `--wait` condition was not met, or a check had a negative result.
    ConditionNotMet = 5,
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        self as u8
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        exit.code().into()
    }
}
