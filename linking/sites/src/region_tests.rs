//! An invitation gives both halves of a cluster link the same `region` settings.

use spanmq_link_protocol::config::Region;
use spanmq_link_protocol::ids::{self, NodeHash};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Batch, Changes, Command};

use super::*;

fn apply(state: &mut State, command: Command) {
    state.apply(state.applied() + 1, &Batch::new(vec![command]), &mut Changes::default());
}

fn cluster(name: &str, cluster_id: u128) -> State {
    let mut state = State::default();
    apply(&mut state, Command::Cluster(ClusterCommand::Found { cluster_id, name: name.into() }));
    state
}

fn region() -> Region {
    Region { clients: vec!["truck-".into()], logins_from: Some("us".into()) }
}

fn terms(region: Region) -> Terms {
    let (server, to_site) = ("far.example:8883".into(), vec!["#".into()]);
    Terms { server, to_site, is_cluster: true, region, ..Terms::default() }
}

fn issue(from: &State, to: &str, terms: Terms) -> Result<Invitation, BadTerms> {
    let issued = Invitation::issue(&Identity::of(from).unwrap(), to, terms, 1, [0; 24])?;
    Ok(Invitation::parse(&issued.reveal()).unwrap())
}

#[test]
fn both_halves_get_the_region_of_the_inviter_whatever_the_counterpart_says() {
    for wanted in [region(), Region::default()] {
        let (mut us, eu) = (cluster("us", 1), cluster("eu", 2));
        let invitation = issue(&us, "eu", terms(wanted.clone())).unwrap();
        apply(&mut us, Command::Access(Site::new(&invitation, 9, None).put()));
        let other = Region { clients: Vec::new(), logins_from: Some("eu".into()) };
        let counterpart = issue(&eu, "us", terms(other)).unwrap();
        assert_eq!(invitation.accept(&eu, None).unwrap().link.region, wanted);
        assert_eq!(counterpart.accept_counterpart(&us, "eu").unwrap().0.link.region, wanted);
    }
}

#[test]
fn invitation_that_copies_logins_needs_tls() {
    let plaintext = Terms { plaintext: true, ..terms(region()) };
    let refusal = issue(&cluster("us", 1), "eu", plaintext).unwrap_err().to_string();
    assert!(refusal.contains("password hashes"), "{refusal}");
}

#[test]
fn terms_without_a_region_keep_their_released_form() {
    assert!(serde_json::json!(terms(Region::default())).get("region").is_none());
}

#[test]
fn invited_login_covers_the_connections_for_notes() {
    let client_id = ids::region(&Invitee::Cluster.login("eu"), &NodeHash::of("n1"), 2);
    assert_eq!(Invitee::of_login(&client_id), Some((Invitee::Cluster, "eu")));
}

#[test]
fn each_half_may_send_the_invited_topics_whatever_the_counterpart_says() {
    let (mut us, eu) = (cluster("us", 1), cluster("eu", 2));
    let invited = Terms { to_site: vec!["orders/#".into()], ..terms(Region::default()) };
    let invitation = issue(&us, "eu", invited).unwrap();
    apply(&mut us, Command::Access(Site::new(&invitation, 9, None).put()));
    let all = Terms { from_site: vec!["#".into()], ..terms(Region::default()) };
    let at_us = issue(&eu, "us", all).unwrap().accept_counterpart(&us, "eu").unwrap().0.link;
    let at_eu = invitation.accept(&eu, None).unwrap().link;
    assert_eq!(["orders/1", "payroll"].map(|it| at_us.may_send(it)), [true, false]);
    assert_eq!(["orders/1", "payroll"].map(|it| at_eu.may_send(it)), [false, false]);
}
