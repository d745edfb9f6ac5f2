//! Authentication and authorization: users, password hashes, acl.conf, JWT and HTTP formats. Pure.
//!
//! Rule IDs are defined in docs/dev/rules.md. This crate only makes decisions. Callers read files,
//! generate salts, and keep the CPU-heavy password checks off the worker threads.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod acl;
mod api_key;
mod bans;
mod check_queue;
mod client;
mod flapping;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grant;
pub mod http;
mod json_value;
pub mod jwt;
mod lru;
mod secret;
mod slow_hashes;
mod table;
mod template;
mod throttle;
mod users;
mod verified;

pub use acl::{
    Acl, AclError, BadClientAcl, BadRule, Cause, Decision, Inquiry, Permission, Place, Reader,
    RuleOwner, RuleSet, is_reserved,
};
pub use api_key::{
    ApiKey, ApiKeyError, ApiKeyLine, ApiSecretHash, COMMENT, Role, UnknownRole,
    api_key_file_warnings, parse_api_keys,
};
pub use bans::{BadBan, Ban, BanKind, BanList, PATTERN_BANS_MAX};
pub use check_queue::{CheckQueue, EnqueueResult, LoginIdentity, Requester, Ticket};
pub use client::{Action, ClientInfo, Subject};
pub use flapping::{Flap, Flapping};
pub use grant::{Accepted, Grant};
pub use secret::Secret;
pub use slow_hashes::SlowHashes;
pub use table::{BadLine, Table, TableRow};
pub use template::{Stage, UnknownPlaceholder, Values};
pub use throttle::Throttle;
pub use users::{
    BadHash, BadRecord, DigestName, HashScheme, ImportError, ImportKind, ImportedUser, MacName,
    PasswordHash, SaltPosition, Scratch, User, UserEntry, UserIdType, UserStore, import_csv,
    import_json, import_mosquitto, read_users, user_file_warning,
};
pub use verified::{CacheCursor, Verified};
