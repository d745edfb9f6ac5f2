//! How a command ends.

/// Shown below the help of the whole program.
pub(crate) const HELP: &str = "\
Exit codes: 0 ok, 1 failed, 2 wrong usage, 3 not found, 4 unreachable, 5 condition not met";

/// The exit codes of all commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Ok = 0,
    /// It was tried and did not work.
    Failed = 1,
    /// The command line makes no sense. Also what clap exits with.
    Usage = 2,
    /// What was named does not exist.
    NotFound = 3,
    /// Nobody answered.
    Unreachable = 4,
    /// `--wait` or a check: the answer came and was no.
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
