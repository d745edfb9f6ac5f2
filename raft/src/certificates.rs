//! Renews this node's certificate of the cluster CA before it ends. Every member holds the CA's key, so
//! nobody has to be asked; standing connections stay, new ones show the new certificate.

use std::{sync::Arc, time::Duration};

use spanmq_port::{CaError, Credentials, Security};
use time::OffsetDateTime;

use crate::core::{Core, Phase};
use crate::options::PortSecurity;
use crate::stage::CERTIFICATES;

/// Pause between two looks; a third of the certificate's year is left when it is renewed.
const PAUSE: Duration = Duration::from_secs(6 * 3_600);

pub(crate) async fn renew_in_time(core: Arc<Core>) {
    let PortSecurity::ClusterCa = core.options.security else { return };
    // Before that there may be none.
    if core.phase.subscribe().wait_for(|phase| *phase == Phase::Member).await.is_err() {
        return;
    }
    loop {
        if let Err(error) = renew(&core, OffsetDateTime::now_utc()) {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "this node's certificate cannot be renewed; tried again in 6 h");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether it was due at `now`.
fn renew(core: &Core, now: OffsetDateTime) -> Result<bool, CaError> {
    let Security::Tls(credentials) = core.context.security() else { return Ok(false) };
    let dir = core.dir.join(CERTIFICATES);
    let renewed: Option<Arc<Credentials>> =
        credentials.renew_if_due(&dir, &core.options.node_name, now)?;
    let Some(renewed) = renewed else { return Ok(false) };
    tracing::info!(until = %renewed.not_after(), "this node has a new certificate");
    core.context.replace_security(Security::Tls(renewed));
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RaftNode, RaftOptions, StartMode};

    #[tokio::test]
    async fn a_certificate_is_replaced_when_a_third_of_its_time_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = RaftOptions::new(dir.path(), "n1@a", "east", ([127, 0, 0, 1], 0).into());
        options.start_mode = StartMode::Init;
        let node = RaftNode::start(options).unwrap();
        node.ready().await.unwrap();
        let core = node.core();
        let (now, month) = (OffsetDateTime::now_utc(), time::Duration::days(30));
        assert!(!renew(core, now + month * 7).unwrap());
        assert!(renew(core, now + month * 9).unwrap());
        assert!(!renew(core, now + month * 9).unwrap(), "it is new");
        let stored = Credentials::load(&core.dir.join(CERTIFICATES)).unwrap().unwrap();
        assert!(stored.not_after() > now + month * 20);
    }
}
