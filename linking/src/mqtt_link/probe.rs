//! Tests an MQTT link in a session of its own. It publishes nothing.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::mqtt::FILTERS_PER_PACKET;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::time::timeout_at;

use crate::client::ordinary::{self, Connection, Login, Opened, Packet, Purpose};
use crate::client::{Failed, Stage, millis};
use crate::probe::{LIMIT, PeerLimits, ProbeReport};

pub(crate) async fn probe(link: Arc<LinkConfig>) -> ProbeReport {
    // A moment longer than one attempt, which can then name the step that timed out.
    let (began, end) = (Instant::now(), tokio::time::Instant::now() + LIMIT + super::TICK);
    let opened = timeout_at(end, open(&link)).await;
    let (done, failed) = match opened {
        Ok(Ok(opened)) => return examine(&link, opened, end).await,
        Ok(Err(Failed { done, stage, took_ms, reason })) => (done, (stage, took_ms, reason)),
        Err(_) => (Vec::new(), (Stage::Tcp, millis(began), ReasonWord::ConnectTimeout.into())),
    };
    ProbeReport { done, failed: Some(failed), ..ProbeReport::default() }
}

/// The first login resumes, in case the remote hands over the link's own session. A new session is
/// replaced by a clean one, so that the test leaves nothing behind.
async fn open(link: &Arc<LinkConfig>) -> Result<Opened, Failed> {
    let login = Login::of(link, 0).with_suffix(":probe");
    let first = ordinary::open(&login).await?;
    if first.remote.session_present {
        return Ok(first);
    }
    first.connection.disconnect().await;
    ordinary::open(&login.clean()).await
}

async fn examine(
    link: &LinkConfig,
    Opened { connection, mut remote, stages }: Opened,
    end: tokio::time::Instant,
) -> ProbeReport {
    let (options, began) = (link.mqtt.clone().unwrap_or_default(), Instant::now());
    // The answer to a clean session says nothing about persistent ones.
    remote.session_expiry_s = None;
    let mut report = ProbeReport {
        done: stages,
        failed: None,
        warnings: remote.shortcomings(&options, link.syncs_retained),
        limits: Some(PeerLimits {
            receive_maximum: remote.receive_maximum.unwrap_or(u16::MAX),
            maximum_packet_size: remote.maximum_packet_size,
            server_keep_alive: remote.keepalive_s,
            maximum_qos: remote.maximum_qos,
            retain_available: remote.retain_available,
        }),
    };
    let filters =
        link.prefixes.there(&link.topics).into_iter().take(options.max_subscriptions as usize);
    let filters: Vec<_> = filters.map(|filter| filter.to_string()).collect();
    let result = match remote.objection(&options, &link.topics) {
        Some(objection) => Err(objection),
        None if remote.session_present => {
            let detail =
                "or an interrupted test left a session there; subscriptions were not tested";
            report.warnings.push(Reason::with_detail(ReasonWord::ClientIdShared, detail));
            connection.disconnect().await;
            return report;
        }
        None => timeout_at(end, subscribe(&connection, &filters))
            .await
            .unwrap_or_else(|_| Err(Reason::with_detail(ReasonWord::BatchTimeout, "no SUBACK"))),
    };
    match result {
        Ok(()) => report.done.push((Stage::Suback, millis(began))),
        Err(reason) => report.failed = Some((Stage::Suback, millis(began), reason)),
    }
    connection.disconnect().await;
    report
}

async fn subscribe(connection: &Connection, filters: &[String]) -> Result<(), Reason> {
    for filters in filters.chunks(FILTERS_PER_PACKET) {
        connection.subscribe(NonZeroU16::MIN, filters, Purpose::Live);
        let codes = loop {
            let mut packets = connection.receive().await?.into_iter();
            if let Some(Packet::Answer { codes, .. }) =
                packets.find(|it| matches!(it, Packet::Answer { .. }))
            {
                break codes;
            }
        };
        if let Some((filter, code)) = filters.iter().zip(codes).find(|(_, code)| *code >= 0x80) {
            return Err(Reason::with_detail(
                ReasonWord::SubscriptionDenied,
                &format!("{filter}: reason code 0x{code:02X}"),
            ));
        }
    }
    Ok(())
}
