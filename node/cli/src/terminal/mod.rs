//! Input and output: prompts, tables, documents, progress.

pub(crate) mod advice;
pub(crate) mod escape;
pub(crate) mod failure;
pub(crate) mod out;
pub(crate) mod progress;
pub(crate) mod prompt;
pub(crate) mod save;
pub(crate) mod table;
pub(crate) mod yaml;
