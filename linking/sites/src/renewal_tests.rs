//! A site applies the renewals that its hub sends.

use serde_json::json;
use spanmq_link_protocol::config::Reveal;
use spanmq_link_protocol::control::Renewal;
use spanmq_state::command::{ClusterCommand, LinkCommand, LinkSpec, Member};
use spanmq_state::{Batch, Changes, Command, SecretText};

use super::*;

fn apply(state: &mut State, command: Command) {
    state.apply(state.applied() + 1, &Batch::new(vec![command]), &mut Changes::default());
}

fn member(id: u64) -> Command {
    Command::Cluster(ClusterCommand::PutMember(Member {
        id,
        name: format!("n{id}@h").into(),
        disk_id: id.into(),
        incarnation: 1,
        cluster_addr: format!("h{id}:1").into(),
        api_addr: format!("h{id}:2").into(),
        mqtt_addrs: Vec::new(),
        version: env!("CARGO_PKG_VERSION").into(),
        features: 0,
    }))
}

#[test]
fn ca_file_confirms_new_trust_only_at_a_site_of_one_node() {
    let (mut state, hub) = (State::default(), Identity { name: "hub".into(), id: 1 });
    let found = ClusterCommand::Found { cluster_id: 2, name: "plant".into() };
    apply(&mut state, Command::Cluster(found));
    apply(&mut state, member(1));
    let mut terms =
        Terms { server: "hub:8883".into(), to_site: vec!["t".into()], ..Terms::default() };
    let invitation = Invitation::issue(&hub, "a", terms.clone(), 1, [0; 24]).unwrap();
    let link = invitation.accept(&state, None).unwrap().link;
    let patch = json!({ "ssl": { "cacertfile": "/etc/roots.pem" } });
    let link = stored::patched(&link, &patch, &Identity::of(&state).unwrap()).unwrap();
    let spec = LinkSpec {
        name: link.name.as_str().into(),
        server: link.server.as_text().into(),
        clientid: link.clientid.as_str().into(),
        enable: true,
        config: SecretText::new(link.to_json(Reveal::Stored).to_string()),
        counter: 0,
    };
    apply(&mut state, Command::Link(LinkCommand::Create(spec)));

    let installed = [b"root"];
    terms.trust(&installed);
    let renewal = Renewal {
        key: digest(accept::password(&link).unwrap().newest_key()),
        trust: digest("new"),
        authorities: Some(terms.authorities),
        kept_trust: Some(digest("old")),
    };
    let renew =
        |state: &State, it: &Renewal| renewed_link(state, &link.name, it, &installed, [0; 18]);
    assert!(renew(&state, &renewal).unwrap().is_some());
    apply(&mut state, member(2));
    assert!(renew(&state, &renewal).is_err());
    assert!(renew(&state, &renewal.login_only().unwrap()).unwrap().is_some());
}
