//! Joining an existing cluster through its seeds.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use spanmq_membership::{
    HandshakeResult, JoinAnswer, JoinAttempt, JoinDeadline, JoinRequest, Next, SeedAnswer,
};
use spanmq_port::{DialError, EnrolError, JoinToken, PeerId, Refusal, RequestError};
use spanmq_text::with_causes;

use super::Joiner;
use crate::member::{JoinError, Phase};
use crate::{codec, kinds};

/// Pause between two rounds of contacting all seeds.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
const ASK_TIMEOUT: Duration = Duration::from_secs(8);

impl Joiner {
    /// Handles `spanmq cluster join` on a node that is waiting to be told its cluster. After a
    /// failure, the node returns to waiting.
    pub(crate) async fn join_if_waiting(
        self: &Arc<Self>,
        seeds: &[String],
        token: Option<&JoinToken>,
        timeout: Duration,
    ) -> Result<(), JoinError> {
        if !self.lifecycle.is(&Phase::Waiting) {
            return Err(JoinError::NotWaiting);
        }
        let joined = self.join(seeds, token, Some(timeout)).await;
        if joined.is_err() {
            self.lifecycle.enter(Phase::Waiting);
        }
        joined
    }

    /// Joins a cluster through `seeds`. Implements `--join`.
    pub(super) async fn join(
        self: &Arc<Self>,
        seeds: &[String],
        token: Option<&JoinToken>,
        timeout: Option<Duration>,
    ) -> Result<(), JoinError> {
        self.lifecycle.enter(Phase::Joining);
        let began = Instant::now();
        if self.port.uses_cluster_ca() && !self.port.load_or_derive_certificate()? {
            self.enrol(seeds, token, timeout).await?;
        }
        // Listen before sending the request, because the leader dials us as soon as it has admitted
        // us. Unknown nodes are refused while we belong to no cluster.
        self.server.listen().await?;
        self.ask_seeds(seeds, timeout.map(|limit| limit.saturating_sub(began.elapsed()))).await?;
        self.become_member(seeds.to_vec());
        Ok(())
    }

    /// Contacts the seeds in turn until one issues a certificate for `token`.
    async fn enrol(
        &self,
        seeds: &[String],
        token: Option<&JoinToken>,
        timeout: Option<Duration>,
    ) -> Result<(), JoinError> {
        let token = token.ok_or(JoinError::TokenMissing)?;
        let mut deadline = JoinDeadline::new(Instant::now(), timeout);
        loop {
            let mut answers = Vec::new();
            for seed in seeds {
                answers.push(match self.port.enrol(seed, token).await {
                    Ok(()) => return Ok(()),
                    Err(EnrolError::Store(error)) => return Err(error.into()),
                    Err(error) if error.is_final() => SeedAnswer::Refused(with_causes(&error)),
                    Err(error) => SeedAnswer::NotNow(with_causes(&error)),
                });
            }
            deadline.round(Instant::now(), answers)?;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Contacts the seeds in turn until one admits this node, then adopts that seed's cluster.
    pub(super) async fn ask_seeds(
        &self,
        seeds: &[String],
        timeout: Option<Duration>,
    ) -> Result<(), JoinError> {
        let own = self.port.info().addr;
        let others = seeds.iter().filter(|seed| **seed != own).cloned().collect();
        let mut attempt = JoinAttempt::new(Instant::now(), others, timeout);
        // Stop asking the seeds once this node is a member, which a concurrent `spanmq cluster
        // init` can also bring about.
        while !self.identity.is_member() {
            match attempt.next(Instant::now())? {
                Next::Ask(seed) => {
                    if self.ask_seed(&mut attempt, &seed).await? {
                        return Ok(());
                    }
                }
                Next::Pause { others_waiting } => {
                    if others_waiting {
                        tracing::info!(
                            "no cluster yet: waiting for `spanmq cluster init` on one of the nodes"
                        );
                    }
                    tokio::time::sleep(ROUND_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    /// Sends a join request to one seed, and returns whether this node is a member afterwards.
    async fn ask_seed(&self, attempt: &mut JoinAttempt, seed: &str) -> Result<bool, JoinError> {
        let _one = self.join_lock.lock().await;
        if self.identity.is_member() {
            return Ok(true);
        }
        if !attempt.on_handshake(handshake_result(self.port.try_handshake(seed).await)) {
            return Ok(false);
        }
        let request = JoinRequest { node: self.consensus.me(), info: self.port.info() };
        let body = codec::encode(&request).into();
        let (verdict, cluster) =
            match self.port.ask_joining(seed, kinds::JOIN, body, ASK_TIMEOUT).await {
                Ok((_, id)) => (JoinAnswer::Admitted, id[..].try_into().ok()),
                Err(RequestError::Failed { code: kinds::REFUSED, message }) => {
                    (JoinAnswer::Refused(message), None)
                }
                Err(error) => (JoinAnswer::NotNow(format!("{seed}: {error}")), None),
            };
        let is_in = attempt.on_join_answer(verdict)?;
        if is_in {
            tracing::info!(%seed, "this node was let in; waiting for the cluster's log");
        }
        cluster.map_or(Ok(()), |id| self.adopt(id))?;
        Ok(is_in)
    }

    fn adopt(&self, id: [u8; 16]) -> Result<(), JoinError> {
        self.identity.adopt(id, &self.options.cluster_name)?;
        self.port.present_cluster(Some(id));
        Ok(())
    }
}

fn handshake_result(result: Result<PeerId, DialError>) -> HandshakeResult {
    match result {
        Ok(_) => HandshakeResult::Welcome,
        Err(DialError::Refused(Refusal::NotReady)) => HandshakeResult::NoCluster,
        // The seed is this node under another address: treat that as a temporary failure, so that
        // the other seeds are still tried.
        Err(error @ DialError::Refused(Refusal::Itself)) => {
            HandshakeResult::NotNow(with_causes(&error))
        }
        Err(error) if error.is_final() => HandshakeResult::Refused(with_causes(&error)),
        Err(error) => HandshakeResult::NotNow(with_causes(&error)),
    }
}
