//! A change of CA, and the invitations that are issued or edited while it runs.

use serde_json::{Value, json};
use spanmq_sites::{Invitation, Site, Terms};
use spanmq_state::Command;
use spanmq_state::command::{AccessCommand, ClusterCommand};

use crate::rig::{CLUSTER, Rig};

struct Hub(Rig);

impl Hub {
    fn start() -> Self {
        let rig = Rig::start();
        let found = ClusterCommand::Found { cluster_id: 1, name: CLUSTER.into() };
        rig.replicated.apply(vec![Command::Cluster(found)]).unwrap();
        Self(rig)
    }

    /// Returns the CA certificates of the token.
    fn invite(&self, name: &str, mut body: Value) -> Vec<String> {
        (body["name"], body["server"], body["to_site"]) =
            (json!(name), json!("hub:8883"), json!(["t"]));
        let issued = self.0.admin().post("/sites", &body).expect(201).json();
        Invitation::parse(issued["token"].as_str().unwrap()).unwrap().terms.authorities
    }

    fn replace(&self, name: &str) -> Vec<String> {
        self.invite(name, json!({ "replace": true }))
    }

    fn rotate(&self, pem: &str) {
        self.0.admin().post("/rotation", &json!({ "cacert": pem })).expect(200);
    }

    fn site(&self, name: &str) -> Site {
        self.0.replicated.look(|state| Site::find(state, name)).unwrap()
    }

    fn expire(&self, name: &str) {
        let mut site = self.site(name);
        site.expires_ms = 0;
        self.0.replicated.apply(vec![Command::Access(site.put())]).unwrap();
    }

    /// A write of the site's record that succeeds whenever it is applied.
    fn rival(&self, name: &str) -> Command {
        let mut put = self.site(name).put();
        if let AccessCommand::Put { expected, .. } = &mut put {
            *expected = None;
        }
        Command::Access(put)
    }
}

/// Two roots and their bundle, in PEM.
fn roots() -> [String; 3] {
    let root = |name: &str| rcgen::generate_simple_self_signed([name.into()]).unwrap().cert.pem();
    let (old, new) = (root("old"), root("new"));
    let both = format!("{old}{new}");
    [old, new, both]
}

fn trust(pem: &str) -> Vec<String> {
    let mut terms = Terms::default();
    terms.trust(&spanmq_tls::certificates(spanmq_tls::Source::Text(pem)).unwrap());
    terms.authorities
}

#[test]
fn rotation_retries_a_site_that_was_written_meanwhile_and_names_it_when_it_gives_up() {
    let (hub, [old, new, both]) = (Hub::start(), roots());
    for name in ["busy", "calm"] {
        hub.invite(name, json!({ "cacert": old }));
    }
    *hub.0.nodes[0].rivals.lock() = vec![hub.rival("busy"); 2];
    hub.rotate(&both);
    assert_eq!(hub.site("busy").terms.authorities, trust(&both));

    *hub.0.nodes[0].rivals.lock() = vec![hub.rival("busy"); 100];
    let refusal = hub.0.admin().post("/rotation", &json!({ "cacert": new })).expect(409).message();
    assert!(refusal.contains("busy") && !refusal.contains("calm"), "{refusal}");
    assert_eq!(hub.site("calm").terms.authorities, trust(&new));
}

#[test]
fn tokens_that_are_issued_during_a_change_of_ca_have_both_roots() {
    let (hub, [old, _, both]) = (Hub::start(), roots());
    hub.invite("expired", json!({ "cacert": old }));
    hub.expire("expired");
    hub.rotate(&both);
    assert_eq!(hub.replace("expired"), trust(&both));
    // Each new record passes the rotation on, even if it is the only one left.
    assert_eq!(hub.invite("second", json!({ "cacert": old })), trust(&both));
    hub.0.replicated.apply(vec![Command::Access(hub.site("expired").delete())]).unwrap();
    assert_eq!(hub.invite("third", json!({ "cacert": old })), trust(&both));
}

#[test]
fn expired_invitation_does_not_bring_a_retired_root_into_new_tokens() {
    let (hub, [old, new, both]) = (Hub::start(), roots());
    for name in ["a", "expired"] {
        hub.invite(name, json!({ "cacert": old }));
    }
    hub.expire("expired");
    hub.rotate(&both);
    hub.0.admin().post("/rotation", &json!({ "cacert": new, "names": ["a"] })).expect(200);
    assert_eq!(hub.invite("b", json!({ "cacert": new })), trust(&new));
}

#[test]
fn replacement_that_names_its_ca_gets_no_other_root() {
    let (hub, [old, new, both]) = (Hub::start(), roots());
    hub.invite("a", json!({ "cacert": old }));
    hub.rotate(&both);
    assert_eq!(hub.invite("a", json!({ "replace": true, "cacert": new })), trust(&new));
    assert_eq!(hub.site("a").terms.authorities, trust(&new));
}

#[test]
fn replacing_token_keeps_the_trust_of_a_site_that_has_not_followed() {
    let (hub, [old, new, _]) = (Hub::start(), roots());
    hub.invite("a", json!({ "cacert": old }));
    hub.rotate(&new);
    for _ in 0..2 {
        assert_eq!(hub.replace("a"), [trust(&new), trust(&old)].concat());
        let site = hub.site("a");
        assert!(site.lacks_trust(None) && site.terms.authorities == trust(&new));
    }
}

#[test]
fn site_with_system_trust_gets_a_ca_only_if_it_is_named() {
    let (hub, [old, _, both]) = (Hub::start(), roots());
    hub.invite("public", json!({ "trust": "system" }));
    hub.0.admin().post("/rotation", &json!({ "cacert": both })).expect(409);
    hub.invite("private", json!({ "cacert": old }));
    hub.rotate(&both);
    assert!(!hub.site("public").lacks_trust(None));

    hub.0.admin().post("/rotation", &json!({ "cacert": both, "names": ["public"] })).expect(200);
    assert!(hub.replace("public").is_empty());
    assert!(hub.site("public").lacks_trust(None));
}
