//! Built-in users with a password hash that is cheap to store and to verify.

use serde_json::json;

use super::Rest;

/// The REST path of the built-in users.
pub const USERS: &str = "/authentication/password_based:built_in_database/users";
/// The password of each user that [`import`] creates.
pub const PASSWORD: &str = "imported";

const IMPORT: &str = "/authentication/password_based:built_in_database/import_users";
/// SHA-256 of "salt" followed by [`PASSWORD`].
const HASH: &str = "43e6c59a9fd5d9a74e646c86d59ed34665f0a1fb7bf8de1a4eecf6c2b2076510";
/// This many users fit into the default `dashboard.max_body_size`.
const USERS_PER_REQUEST: usize = 5_000;

/// Creates or replaces the users `names`.
///
/// # Errors
/// When the API refuses a request.
pub fn import(rest: &Rest, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
    names.chunks(USERS_PER_REQUEST).try_for_each(|names| {
        let user = |name| json!({ "user_id": name, "password_hash": HASH, "salt": "salt" });
        let users = names.iter().map(|name| user(name.as_ref())).collect();
        rest.post(IMPORT, &users)?.expect(200).map(drop)
    })
}
