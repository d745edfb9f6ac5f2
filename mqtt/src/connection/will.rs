//! Validates and authorizes the will of a CONNECT.

use ntex_io::{Io, Sealed};
use spanmq_reason_code::ReasonCode;
use spanmq_session::Will;
use spanmq_topic::{BadText, TopicName, check_limits};
use spanmq_trace::{Cause, Kind, Step};

use super::abandoned::abandoned;
use super::refusal::Refusal;
use crate::codec;
use crate::control_characters;
use crate::mountpoint::mounted;
use crate::ports::{Action, Client, Refused};
use crate::worker::bridge::is_notice;
use crate::worker::shared::Shared;
use crate::worker::trace;

/// Checks the will and converts it to its stored form. A denied will normally refuses the CONNECT.
/// But the client is accepted without its will if the will only announces a bridge's connection
/// state, if `authorization.denied_will` is `drop`, or if its topic has a control character.
pub(super) async fn admit_will(
    shared: &Shared,
    io: &Io<Sealed>,
    client: &Client,
    will: Option<&codec::Will>,
) -> Result<Option<Will>, Refusal> {
    let Some(will) = will else { return Ok(None) };
    let topic = mounted(client.mountpoint(), &will.topic);
    // Such a topic usually contains the client's ID, which is admitted.
    if shared.config.rules.charset.check(&topic) == Err(BadText::Discouraged) {
        shared.note_control_character(&client.client_id);
        report_drop(shared, client, &topic, Cause::ControlCharacter, control_characters::WHY);
        return Ok(None);
    }
    let checked = tokio::select! {
        biased;
        checked = check_will(shared, client, will) => checked,
        // Withdraw the request to an authorization service as soon as the client gives up. Otherwise
        // a slow service would work only for clients that have left.
        () = abandoned(io) => return Err(ReasonCode::SERVER_UNAVAILABLE.into()),
    };
    match checked {
        Err(Refusal { code, why, .. })
            if is_notice(&will.topic)
                || code == ReasonCode::NOT_AUTHORIZED && shared.config.drops_denied_wills =>
        {
            report_drop(shared, client, &topic, Cause::WillDenied, &why);
            Ok(None)
        }
        checked => checked.map(Some),
    }
}

fn report_drop(shared: &Shared, client: &Client, topic: &str, cause: Cause, why: &str) {
    if let Some(suppressed) = shared.log_limit.allow() {
        let (client_id, username) = (&client.client_id, &client.username);
        let who = if is_notice(topic) { "bridge" } else { "client" };
        tracing::warn!(?client_id, ?username, %why, suppressed, "a {who}'s will is dropped");
    }
    let detail = || why.to_owned();
    trace::client(client, Some(topic), Step::new(Kind::WillDropped).cause(cause).detail(&detail));
}

/// A will is authorised at CONNECT, and again when it is published (A6).
async fn check_will(shared: &Shared, client: &Client, will: &codec::Will) -> Result<Will, Refusal> {
    check_limits(&will.topic, &shared.limits().topics())
        .map_err(|_| ReasonCode::TOPIC_NAME_INVALID)?;
    let topic = TopicName::new(&*mounted(client.mountpoint(), &will.topic))
        .map_err(|_| ReasonCode::TOPIC_NAME_INVALID)?;
    shared.config.rules.check_message(will.qos, will.retain)?;
    let action = Action::Publish { qos: will.qos, retain: will.retain };
    let authorize = &shared.ports.authorize;
    // Refuse wills on `$` topics such as `$LINK/` and `$SYS/`, whatever the access rules say (A4).
    // The exception is the topic on which a bridge announces its connection state.
    let is_own = topic.starts_with('$') && !is_notice(&topic);
    let refusal = match is_own {
        true => Some(Refused { why: "a will may not begin with $".into(), is_failure: false }),
        false if authorize.allows(client, action, &topic) => None,
        false => authorize.ask(client, action, &topic).await.refusal,
    };
    if let Some(Refused { why, is_failure }) = refusal {
        let why = format!("the client may not publish its will to {:?}: {why}", topic.as_str());
        return Err(Refusal::new(
            if is_failure { ReasonCode::SERVER_UNAVAILABLE } else { ReasonCode::NOT_AUTHORIZED },
            why,
        ));
    }
    let mut will = Will {
        topic,
        payload: will.payload.clone(),
        qos: will.qos,
        retain: will.retain,
        properties: will.properties.clone(),
        delay_s: will.delay_secs,
    };
    shared.admit_properties(&client.client_id, &mut will.properties);
    if will.fits(&shared.limits()) { Ok(will) } else { Err(ReasonCode::QUOTA_EXCEEDED.into()) }
}
