//! The flag that makes a change conditional.

/// The revision that a change is based on.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct RevisionArgs {
    /// Change nothing unless the revision, which `-o json` shows, is still this one
    #[arg(long, value_name = "NUMBER")]
    pub revision: Option<u64>,
}
