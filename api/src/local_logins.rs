//! Logins that were created without a quorum, and exist only in the memory of one node.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::records::Login;

/// Maximum number of local logins. Further ones are refused.
const LOGINS_MAX: usize = 64;

/// The local logins of one node, by ID.
#[derive(Default)]
pub struct LocalLogins(Mutex<HashMap<String, Login>>);

impl LocalLogins {
    /// Returns false if there is no room.
    pub(crate) fn insert(&self, id: String, login: Login, now_ms: u64) -> bool {
        let mut all = self.0.lock();
        all.retain(|_, login| login.expires_ms > now_ms);
        let has_room = all.len() < LOGINS_MAX;
        if has_room {
            all.insert(id, login);
        }
        has_room
    }

    pub(crate) fn get(&self, id: &str) -> Option<Login> {
        self.0.lock().get(id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<(String, Login)> {
        self.0.lock().iter().map(|(id, login)| (id.clone(), login.clone())).collect()
    }

    /// Returns whether the login existed.
    pub(crate) fn remove(&self, id: &str) -> bool {
        self.0.lock().remove(id).is_some()
    }

    /// Returns whether the user had a login.
    pub(crate) fn remove_user(&self, username: &str) -> bool {
        self.0.lock().extract_if(|_, login| login.username == username).count() > 0
    }
}
