//! The two kinds of broker that can be invited, and the names of their logins and records.

use spanmq_link_protocol::topics::LOGIN_PREFIX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invitee {
    /// Connects with an MQTT link.
    Site,
    /// Connects with a cluster link, and invites this cluster in return (decision 59).
    Cluster,
}

impl Invitee {
    pub const ALL: [Self; 2] = [Self::Site, Self::Cluster];

    /// Usernames and client IDs with this prefix are reserved.
    pub const fn login_prefix(self) -> &'static str {
        match self {
            Self::Site => LOGIN_PREFIX,
            Self::Cluster => "spanmq-link:",
        }
    }

    /// The prefix of the records in the replicated table of users.
    pub const fn record_prefix(self) -> &'static str {
        match self {
            Self::Site => "site/",
            Self::Cluster => "link/",
        }
    }

    /// The username and client ID. A link appends `:…` to the latter for its further connections.
    pub fn login(self, name: &str) -> String {
        format!("{}{name}", self.login_prefix())
    }

    /// The invitee for which a username or client ID is reserved.
    pub fn of_login(login: &str) -> Option<(Self, &str)> {
        let name = |kind: Self| login.strip_prefix(kind.login_prefix())?.split(':').next();
        Self::ALL.into_iter().find_map(|kind| Some((kind, name(kind)?)))
    }
}
