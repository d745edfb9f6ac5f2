//! Puts the events of a trace into words. The web UI has them in Chinese too.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use spanmq_api_model::{TraceEvent, TraceRemote};
use spanmq_sites::site_of;
use spanmq_trace::{Cause, Event, Kind, RemoteState};

/// The last time that RFC 3339 can express. A remote may send any.
const LAST_US: u64 = 253_402_300_799_000_000;

/// The name of a link or site, as users know it.
pub(super) fn short(remote: &str) -> &str {
    site_of(remote).unwrap_or(remote)
}

pub(super) fn remote(remote: &str, state: RemoteState) -> TraceRemote {
    let name = short(remote);
    let text = match state {
        RemoteState::Tracing => format!("the trace continues in {name}"),
        RemoteState::NotAllowed => format!(
            "{name} refuses the trace: it must set allow_trace for this cluster, has too many traces, \
             or already follows this one over another link"
        ),
        RemoteState::Unsupported => {
            format!(
                "{name} cannot continue a trace: that needs a cluster link or site with SpanMQ 0.5.0 or later"
            )
        }
        RemoteState::Unreachable => {
            format!("{name} is not connected; the trace continues there when it is")
        }
        RemoteState::Pending => format!("{name} has not answered yet"),
    };
    TraceRemote { name: name.to_owned(), status: <&str>::from(state).to_owned(), text }
}

/// `cluster` and `node` are where the event was read, and `remotes` those of its trace.
pub(super) fn event(
    event: Event,
    cluster: &str,
    node: String,
    remotes: &BTreeMap<String, RemoteState>,
) -> TraceEvent {
    // A remote's messages are followed into this cluster, but not into a third.
    let continues = |link: &String| match &event.remote {
        None => remotes.get(link) == Some(&RemoteState::Tracing),
        Some((remote, _)) => link == cluster || site_of(remote).is_some(),
    };
    let ends_trace = event.kind == Kind::Sent && !event.link.as_ref().is_some_and(continues);
    let text = whole_text(&event).map_or_else(|| text(&event), str::to_owned)
        + if ends_trace { "; the trace does not continue there" } else { "" };
    let (cluster, node) = match event.remote {
        Some((remote, node)) => (short(&remote).to_owned(), node),
        None => (cluster.to_owned(), node),
    };
    let at = UNIX_EPOCH + Duration::from_micros(event.at_us.min(LAST_US));
    let (payload, is_base64) = event.payload.unzip();
    TraceEvent {
        time: humantime::format_rfc3339_micros(at).to_string(),
        cluster,
        node,
        event: <&str>::from(event.kind).to_owned(),
        cause: event.cause,
        detail: event.detail,
        text,
        message_id: event.message,
        topic: event.topic,
        clientid: event.client,
        link: event.link.as_deref().map(short).map(str::to_owned),
        ends_trace,
        qos: event.publish.map(|it| it.0),
        retain: event.publish.map(|it| it.1),
        payload_bytes: event.publish.map(|it| it.2),
        payload,
        payload_encoding: is_base64.map(|it| if it { "base64" } else { "plain" }.to_owned()),
    }
}

/// The words of a step whose cause changes its meaning.
fn whole_text(event: &Event) -> Option<&'static str> {
    match (event.kind, Cause::of_code(event.cause.as_deref()?)?) {
        (Kind::Retained, Cause::Cleared) => Some("deletes the topic's retained value"),
        (Kind::NoSubscriber, Cause::ExceptAbove) => {
            Some("no other subscriber, link or site wants it")
        }
        _ => None,
    }
}

fn text(event: &Event) -> String {
    let (client, link) =
        (event.client.as_deref().unwrap_or_default(), event.link.as_deref().map(short));
    let (cause, to) = (event.cause.as_deref(), link.unwrap_or_default());
    let what = match event.kind {
        Kind::Connected => format!("{client} connected"),
        Kind::ConnectRefused => format!("{client} may not connect"),
        Kind::ConnectFailed if client.is_empty() => "a connection failed".to_owned(),
        Kind::ConnectFailed => format!("{client} did not connect"),
        Kind::Disconnected => format!("{client} disconnected"),
        Kind::SessionEnded => format!("the session of {client} has ended"),
        Kind::WillDelayed => format!("the will of {client} is delayed"),
        Kind::WillDropped => format!("the will of {client} is not published"),
        Kind::Subscribed => format!("{client} subscribed"),
        Kind::SubscribeRefused => format!("{client} may not subscribe"),
        Kind::Unsubscribed => format!("{client} unsubscribed"),
        Kind::Received if link.is_some() => format!("received over link {to}"),
        Kind::Received => format!("received from {client}"),
        Kind::Denied => format!("denied for {client}"),
        Kind::Refused => "refused".to_owned(),
        Kind::Retained => "stored as the topic's retained value".to_owned(),
        Kind::NotRetained if link.is_some() => format!("goes to {to} without its retain flag"),
        Kind::NotRetained => "not stored as the topic's retained value".to_owned(),
        Kind::NotSent if link.is_some() => format!("not sent to {to}"),
        Kind::NotSent if event.client.is_some() => format!("not sent to {client}"),
        Kind::NotSent => "not passed on".to_owned(),
        Kind::NoSubscriber => "no subscriber here, and no link or site wants it".to_owned(),
        Kind::Forwarded => "passed on to a subscriber's node".to_owned(),
        Kind::Queued => format!("queued for {client}"),
        Kind::Delivered => format!("delivered to {client}"),
        Kind::Acknowledged => format!("acknowledged by {client}"),
        Kind::Dropped if link.is_some() => format!("dropped at link {to}"),
        Kind::Dropped if event.client.is_some() => format!("dropped for {client}"),
        Kind::Dropped => "dropped".to_owned(),
        Kind::Buffered => format!("buffered for link {to}"),
        Kind::LinkChanged if cause.is_some() => format!("link {to} stops sending"),
        Kind::LinkChanged => format!("link {to} sends again"),
        Kind::Retrying => format!("not accepted by {to}, and kept"),
        Kind::Sent if cause == Some(Cause::Qos0.code()) => format!("sent to {to}"),
        Kind::Sent => format!("acknowledged by the remote {to}"),
        Kind::NotRequested => format!("not requested from {to}"),
        Kind::Unknown => "a step that this version does not know".to_owned(),
    };
    let why = cause.map(because).into_iter().chain(event.detail.as_deref());
    [&*what].into_iter().chain(why).collect::<Vec<_>>().join(": ")
}

/// A code that only a newer remote knows stands for itself.
fn because(code: &str) -> &str {
    Cause::of_code(code).map_or(code, |it| it.words())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(kind: Kind, cause: &str) -> String {
        let (client, cause) = (Some("c".to_owned()), Some(cause.to_owned()));
        let step = Event { kind, client, cause, ..Event::default() };
        event(step, "a", "n1".into(), &BTreeMap::new()).text
    }

    #[test]
    fn deletion_is_not_called_stored_and_a_withheld_message_is_not_called_unwanted() {
        assert_eq!(said(Kind::Retained, "cleared"), "deletes the topic's retained value");
        assert!(said(Kind::NoSubscriber, "except_above").starts_with("no other subscriber"));
    }

    #[test]
    fn cause_is_put_into_words_unless_it_is_unknown() {
        let expired = said(Kind::Disconnected, "login_expired");
        assert_eq!(expired, "c disconnected: its login has expired");
        assert_eq!(said(Kind::Dropped, "discarded"), "dropped for c: an operator has discarded it");
        assert_eq!(said(Kind::Dropped, "newer"), "dropped for c: newer");
    }
}
