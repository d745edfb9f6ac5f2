//! Sends this node's claims to the other region, and applies the later ones that it answers with. The
//! same connection reports that the link's buffer has dropped messages.

use std::time::{Duration, Instant, SystemTime};

use futures_util::StreamExt as _;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_queue::lane_of;
use spanmq_region::{Answer, Claims, Note, Partner, drop_implausible};
use spanmq_state::command::RegionCommand;
use spanmq_state::region::RegionClaim;
use spanmq_state::{Command, Event};
use tokio::time::sleep;

use super::connection::{NoteConnection, online_since, unexpected};
use super::status::is_retained;
use super::{RETRY_PAUSE, TICK};
use crate::context::LinkContext;
use crate::region_state::Running;

/// How often the settings are compared while they are equal, and while they differ.
const HELLO_INTERVALS: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(2));
/// How often a remote without support is asked again. It may gain that without a restart.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(300);
/// How often dropped messages are reported at most. Each report costs a comparison.
const DROPS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(context: &LinkContext) {
    tokio::join!(collect(context), connect(context));
}

async fn collect(context: &LinkContext) {
    let LinkContext { common, link, state, .. } = context;
    let wants = |it: &Event| matches!(it, Event::Stamped(_) | Event::Departed { .. });
    let mut events = common.ports.cluster.events(wants);
    while let Some(batch) = events.next().await {
        let (now, is_runner) = (Instant::now(), context.is_runner());
        state.region.with(|running| {
            running.claims.set_runner(is_runner);
            let Some(batch) = batch else { return running.claims.missed() };
            for event in batch {
                match event {
                    Event::Stamped(claim) if link.region.selects(&claim.client_id) => {
                        let key = lane_of(&claim.client_id);
                        if running.departures.contains(&key) {
                            running.departures.insert(key, None);
                        }
                        running.claims.connected(now, &claim);
                        let will_topic = common.ports.cluster.get(|it| {
                            Some(it.sessions().get(&claim.client_id)?.will.as_ref()?.topic.clone())
                        });
                        if let Some(topic) = will_topic {
                            running.unsynced.note(link, &topic, |it| is_retained(common, it));
                        }
                    }
                    Event::Departed { client_id, departure, .. }
                        if *departure.region == link.name =>
                    {
                        running.departures.insert(lane_of(&client_id), Some(departure));
                    }
                    _ => {}
                }
            }
        });
        state.region.has_claims.notify_one();
    }
}

async fn connect(context: &LinkContext) {
    let (mut pause, mut reported_drops) = (TICK, 0);
    loop {
        let since = match online_since(context) {
            Ok(since) => since,
            Err(reason) => {
                reason.into_iter().for_each(|it| set_partner(context, Partner::Unreachable(it)));
                sleep(TICK).await;
                continue;
            }
        };
        let began = Instant::now();
        let reason = match NoteConnection::open(context, 1, since).await {
            Ok(Some(connection)) => {
                exchange(context, &connection, &mut reported_drops).await.unwrap_err()
            }
            Ok(None) => {
                set_partner(context, Partner::Unsupported);
                wait_while_online(context, since, UNSUPPORTED_PAUSE).await;
                continue;
            }
            Err(reason) => reason,
        };
        // One node of the remote may have stopped, so wills wait for the first new attempt.
        if began.elapsed() > HELLO_INTERVALS.1 && reason.word != ReasonWord::UnackedTooLong {
            let had_answered = |it: &mut Running| matches!(it.partner, Partner::Answering(_));
            if context.state.region.with(had_answered) == Some(true) {
                context.state.region.with(|it| it.partner = Partner::Connecting);
                pause = TICK;
                continue;
            }
        }
        set_partner(context, Partner::Unreachable(reason));
        wait_while_online(context, since, pause).await;
        pause = (pause * 2).min(RETRY_PAUSE * 10);
    }
}

/// Waits for `limit`, until route replication loses the connection that it has had `since`, or until a
/// note shows that the remote supports regions.
async fn wait_while_online(context: &LinkContext, since: SystemTime, limit: Duration) {
    let began = Instant::now();
    let is_due = || context.state.region.with(|it| it.partner == Partner::Connecting) == Some(true);
    while began.elapsed() < limit && online_since(context) == Ok(since) && !is_due() {
        sleep(TICK).await;
    }
}

fn set_partner(context: &LinkContext, partner: Partner) {
    let ours = &context.link.region;
    let warning = partner.warning(ours);
    let has_changed = context.state.region.with(|running| {
        let is_failing = matches!(partner, Partner::Unreachable(_));
        running.failing_since =
            is_failing.then(|| running.failing_since.unwrap_or_else(Instant::now));
        match &partner {
            Partner::Answering(theirs) => running.claims.set_partner(theirs),
            Partner::Unsupported => running.claims.set_unsupported(),
            _ => running.claims.release_wills(),
        }
        std::mem::replace(&mut running.partner, partner).state(ours) != running.partner.state(ours)
    });
    warning.filter(|_| has_changed == Some(true)).iter().for_each(|it| context.log(it));
}

async fn exchange(
    context: &LinkContext,
    connection: &NoteConnection<'_>,
    reported_drops: &mut u64,
) -> Result<!, Reason> {
    let (ours, mut drops_due) = (&context.link.region, Instant::now());
    loop {
        let (theirs, began) = (connection.hello().await?, Instant::now());
        set_partner(context, Partner::Answering(theirs.clone()));
        while began.elapsed() < if theirs == *ours { HELLO_INTERVALS.0 } else { HELLO_INTERVALS.1 }
        {
            if Instant::now() >= drops_due {
                report_drops(context, connection, reported_drops).await?;
                drops_due = Instant::now() + DROPS_INTERVAL;
            }
            let note = next_note(context).await;
            if note.is_empty() {
                connection.idle(&context.state.region.has_claims).await?;
                continue;
            }
            let selected = note.iter().filter(|it| theirs.selects(&it.client_id));
            match connection.send(&Note::Claims(selected.cloned().collect())).await? {
                Answer::Claims { later, collision } => {
                    collision.iter().for_each(|it| context.warn(collision_of(it)));
                    apply(context, &note, later).await?;
                }
                Answer::Hello(changed) if changed.clients != theirs.clients => break,
                other => return Err(unexpected(&other)),
            }
        }
    }
}

/// Has the other region compare its retained messages if the buffer has dropped more than the
/// `reported` number of messages. One may have been a device's last status, and the other region
/// notices nothing unless its own connection has ended too.
async fn report_drops(
    context: &LinkContext,
    connection: &NoteConnection<'_>,
    reported: &mut u64,
) -> Result<(), Reason> {
    let Some(stats) = context.state.buffer_stats() else { return Ok(()) };
    let drops =
        stats.dropped_queue_full + stats.dropped_expired + stats.dropped_other + stats.rejected;
    if drops > 0 && drops != *reported {
        match connection.send(&Note::Dropped).await? {
            Answer::Comparing => *reported = drops,
            Answer::Busy => {}
            other => return Err(unexpected(&other)),
        }
    }
    Ok(())
}

pub(super) fn collision_of(client_id: &str) -> Reason {
    Reason::with_detail(ReasonWord::ClientIdCollision, &format!("client {client_id}"))
}

async fn next_note(context: &LinkContext) -> Vec<RegionClaim> {
    let (region, is_runner) = (&context.state.region, context.is_runner());
    let needs_scan = region.with(|running| {
        running.claims.set_runner(is_runner);
        running.claims.unsent.take_scan()
    });
    if needs_scan == Some(true) && !context.link.region.clients.is_empty() {
        let sessions = context.common.ports.cluster.get(|state| state.sessions().clone());
        let link = context.link.clone();
        let scan = spanmq_host::spawn_blocking(move || Claims::<()>::scan(&sessions, &link.region));
        let found = scan.await.unwrap_or_default();
        region.with(|running| running.claims.unsent.set_scanned(Instant::now(), found));
    }
    region.with(|running| running.claims.next_note()).unwrap_or_default()
}

/// Stores the other region's later claims, and then releases the wills that `note` has asked about.
async fn apply(
    context: &LinkContext,
    note: &[RegionClaim],
    mut later: Vec<RegionClaim>,
) -> Result<(), Reason> {
    let LinkContext { common, link, state, .. } = context;
    later.retain(|it| link.region.selects(&it.client_id));
    drop_implausible(&mut later, common.ports.cluster.date_ms());
    if !later.is_empty() {
        let claims = RegionCommand::Claims { region: link.name.as_str().into(), claims: later };
        let stored = common.ports.learnt.propose(vec![Command::Region(claims)]).await;
        stored.map_err(|_| common.why_not_stored())?;
    }
    let wills = state.region.with(|running| running.claims.answered(Instant::now(), note));
    // Ignore a send error: the will has stopped waiting.
    wills.into_iter().flatten().for_each(|will| _ = will.send(()));
    Ok(())
}
