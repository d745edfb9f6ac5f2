//! Answers questions about the logins that exist only on this node.

use crate::ports::Node;
use crate::records::Login;

/// The local logins with their IDs, but without the keys that sign their tokens.
pub(super) fn local(node: &dyn Node) -> Vec<(String, Login)> {
    let all = node.local_logins().all().into_iter();
    all.map(|(id, login)| (id, Login { key: String::new(), ..login })).collect()
}
