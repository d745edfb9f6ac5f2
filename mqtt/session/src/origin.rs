use std::sync::Arc;

/// How a message came into this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Origin {
    /// A client of this cluster published it.
    #[default]
    Local,
    /// It came over the link to this remote cluster, and crosses another only by transit.
    Link(Arc<str>),
}

impl Origin {
    /// The link that it came over.
    #[must_use]
    pub fn link(&self) -> Option<&Arc<str>> {
        match self {
            Self::Local => None,
            Self::Link(link) => Some(link),
        }
    }
}
