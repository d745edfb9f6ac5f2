//! Tests the configuration of an MQTT link in a separate session, without publishing anything.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::mqtt::FILTERS_PER_PACKET;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::time::timeout;

use crate::client::{self, Connection, Failed, Login, Opened, Packet, Purpose, Stage, millis};
use crate::probe::{LIMIT, ProbeReport};

pub(crate) async fn probe(link: Arc<LinkConfig>) -> ProbeReport {
    let login = Login::ordinary(&link, Arc::default(), 0).with_suffix(":probe").within(LIMIT);
    match open(&login).await {
        Ok(opened) => examine(&link, opened, &login).await,
        Err(failed) => failed.into(),
    }
}

/// Connects without Clean Start first, in case the remote maps this login to the link's own
/// session. If the session is new, reconnects with a clean one, so that the test leaves nothing
/// behind.
async fn open(login: &Login) -> Result<Opened, Failed> {
    let first = client::open(login).await?;
    if first.remote.session_present {
        return Ok(first);
    }
    first.connection.disconnect();
    client::open(&login.clone().clean()).await
}

async fn examine(
    link: &LinkConfig,
    Opened { connection, mut remote, stages, .. }: Opened,
    login: &Login,
) -> ProbeReport {
    let (options, began) = (link.mqtt.clone().unwrap_or_default(), Instant::now());
    // Omit the session expiry from the test result, because what the remote grants a clean session
    // says nothing about persistent ones.
    remote.session_expiry_s = None;
    let mut report = ProbeReport {
        done: stages,
        failed: None,
        warnings: remote.limitations(&options, link.syncs_retained()),
        limits: Some((&remote).into()),
    };
    let filters =
        link.prefixes.there(&link.topics).into_iter().take(options.max_subscriptions as usize);
    let filters: Vec<_> = filters.map(|filter| filter.to_string()).collect();
    let result = match remote.objection(&options, &link.topics) {
        Some(objection) => Err(objection),
        None if remote.session_present => {
            let detail = "the session may instead be left over from an interrupted test; subscriptions were not tested";
            report.warnings.push(Reason::with_detail(ReasonWord::ClientIdShared, detail));
            connection.disconnect();
            return report;
        }
        None => timeout(login.time_left(), subscribe(&connection, &filters))
            .await
            .unwrap_or_else(|_| Err(Reason::with_detail(ReasonWord::BatchTimeout, "no SUBACK"))),
    };
    match result {
        Ok(()) => report.done.push((Stage::Suback, millis(began))),
        Err(reason) => report.failed = Some((Stage::Suback, millis(began), reason)),
    }
    connection.disconnect();
    report
}

async fn subscribe(connection: &Connection, filters: &[String]) -> Result<(), Reason> {
    for filters in filters.chunks(FILTERS_PER_PACKET) {
        connection.subscribe(NonZeroU16::MIN, filters, Purpose::Live);
        let codes = loop {
            let mut packets = connection.receive(usize::MAX).await?.into_iter();
            if let Some(Packet::SubAck { codes, .. }) =
                packets.find(|it| matches!(it, Packet::SubAck { .. }))
            {
                break codes;
            }
        };
        if let Some((filter, code)) = filters.iter().zip(codes).find(|(_, code)| code.is_failure())
        {
            return Err(Reason::with_detail(
                ReasonWord::SubscriptionDenied,
                &format!("{filter}: reason code 0x{code:02X}"),
            ));
        }
    }
    Ok(())
}
