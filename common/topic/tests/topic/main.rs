//! Topic names, filters and their tables, against reference data and naive implementations.
#![allow(clippy::unwrap_used, clippy::panic)]

mod properties;
mod reference;
