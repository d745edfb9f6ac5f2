//! The errors and warnings that the checks collect.

use crate::error::{ConfigError, Problem, Warning};
use crate::origin::{KeyPath, Origin};

/// The errors and warnings found so far.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) errors: Vec<ConfigError>,
    pub(crate) warnings: Vec<Warning>,
}

impl Findings {
    pub(crate) fn error(&mut self, origin: Origin, problem: Problem) {
        self.errors.push(ConfigError { origin, problem });
    }

    pub(crate) fn conflict(&mut self, origin: Origin, message: impl Into<String>) {
        self.error(origin, Problem::Conflict { message: message.into() });
    }

    pub(crate) fn missing(&mut self, origin: Origin, key: KeyPath, why: &str) {
        self.error(origin, Problem::Missing { key, why: why.to_owned() });
    }
}

pub(crate) type Origins<'a> = dyn Fn(&KeyPath) -> Origin + 'a;
