use super::*;

fn cluster(id: u128) -> Identity {
    Identity { name: "spanmq".into(), id }
}

fn terms(filters: &[&str]) -> Terms {
    let to_site = filters.iter().map(|filter| (*filter).to_owned()).collect();
    Terms { server: "hub:8883".into(), to_site, ..Terms::default() }
}

fn invitation(secret: u8) -> Invitation {
    Invitation::issue(&cluster(1), "plant", terms(&["a/#"]), 10, [secret; 24]).unwrap()
}

fn log_in(hub: u128, record: Option<&Site>, site: u128, now_ms: u64) -> LoginDecision {
    let text = Password::text(&invitation(0), &cluster(site));
    LoginDecision::of(
        &cluster(hub),
        record.cloned(),
        &Password::parse(text.as_bytes()).unwrap(),
        now_ms,
    )
}

#[test]
fn first_site_to_log_in_before_expiry_becomes_the_only_user_of_the_invitation() {
    let open = Site::new(&invitation(0), 100, None);
    assert_eq!(log_in(1, Some(&open), 7, 100), LoginDecision::Refuse(Refusal::Expired));
    let LoginDecision::Bind(bound) = log_in(1, Some(&open), 7, 99) else { panic!("not bound") };
    assert_eq!(log_in(1, Some(&bound), 8, 99), LoginDecision::Refuse(Refusal::Used));
    // The site must also be admitted by hub 2, which stands for a hub restored from hub 1's backup.
    for hub in [1, 2] {
        assert_eq!(log_in(hub, Some(&bound), 7, u64::MAX), LoginDecision::Admit(bound.clone()));
    }
}

#[test]
fn a_wrong_secret_does_not_reveal_whether_the_site_exists() {
    for record in [None, Some(&Site::new(&invitation(1), 100, None))] {
        assert_eq!(log_in(1, record, 7, 0), LoginDecision::Refuse(Refusal::Revoked));
        assert_eq!(log_in(2, record, 7, 0), LoginDecision::Refuse(Refusal::OtherCluster));
    }
}

#[test]
fn invitation_token_is_extracted_from_pasted_text() {
    let token = invitation(0).reveal();
    let (head, tail) = token.split_at(70);
    for text in [
        format!("Ann wrote:\n> > {head}\n> > {tail}\n>\n> -- \n> Ann. Tel. 0815"),
        format!("```\n{token}\n```"),
        format!("Use \u{201c}{token}\u{201d}."),
        format!("{head}\u{200b}{tail}\u{200b}"),
        format!("It begins with spanmq-link-2. Run: spanmq link accept '{token}'"),
    ] {
        assert_eq!(Invitation::parse(&text), Ok(invitation(0)), "{text}");
    }
}

#[test]
fn invitation_token_with_line_breaks_parses_but_a_missing_character_is_detected() {
    let token = invitation(0).reveal();
    let wrapped = format!("\u{feff}\"{}\r\n  {}\"\n", &token[..70], &token[70..]);
    assert_eq!(Invitation::parse(&wrapped), Ok(invitation(0)));
    for at in 14..token.len() {
        for damaged in [&token[..at], &[&token[..at], &token[at + 1..]].concat()] {
            assert_eq!(Invitation::parse(damaged), Err(BadToken::Damaged));
        }
    }
    assert_eq!(Invitation::parse("spanmq-link-3.x.y"), Err(BadToken::Version));
    assert_eq!(Invitation::parse("spanmq-join-x"), Err(BadToken::JoinToken));
}

#[test]
fn invitation_secret_is_absent_from_the_site_record_and_debug_output() {
    let invitation = invitation(0);
    let shown = format!("{invitation:?} {:?}", Site::new(&invitation, 1, None));
    assert!(!shown.contains(invitation.secret.reveal()));
}

#[test]
fn invitation_with_invalid_terms_is_not_issued() {
    let issue = |name, terms| Invitation::issue(&cluster(1), name, terms, 0, [0; 24]);
    for name in ["", "..", "a:b", "a/b"] {
        assert_eq!(issue(name, terms(&["a"])), Err(BadTerms::Name));
    }
    for filter in ["a/#/b", "$SYS/#", "a/${clientid}", "eq #", ""] {
        assert!(matches!(issue("p", terms(&[filter])), Err(BadTerms::Filter { .. })), "{filter}");
    }
    assert_eq!(issue("p", terms(&[])), Err(BadTerms::FilterCount));
    assert_eq!(issue("p", Terms { prefix: "p1".into(), ..terms(&["a"]) }), Err(BadTerms::Prefix));
    for topic in ["#", "$SYS/x", "${clientid}"] {
        let refusal = issue("p", Terms { state_topic: topic.into(), ..terms(&["a"]) }).unwrap_err();
        assert!(refusal.to_string().contains("state_topic"), "{refusal}");
    }
    let nowhere = Terms { server: "hub:port".into(), ..terms(&["a"]) };
    assert!(matches!(issue("p", nowhere), Err(BadTerms::Link(_))));
    assert_eq!(issue("p", terms(&["a/b", "a/#", "a/#"])).unwrap().terms.to_site, ["a/#"]);
}
