//! The form in which the cluster stores a link.

use spanmq_link_protocol::config::{LinkConfig, Reveal};
use spanmq_state::SecretText;
use spanmq_state::command::LinkSpec;

#[must_use]
pub fn link_spec(link: &LinkConfig) -> LinkSpec {
    LinkSpec {
        name: link.name.as_str().into(),
        server: link.server.as_text().into(),
        clientid: link.clientid.as_str().into(),
        enable: link.enable,
        config: SecretText::new(link.to_json(Reveal::Stored).to_string()),
        counter: link.ps_actor_incarnation,
    }
}
