//! State that controls who may join: issued and revoked join tokens, and an ongoing replacement of
//! the cluster secret. It is stored as ordinary replicated settings and access-control records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::access::command::AccessCommand;
use crate::cluster::command::ClusterCommand;
use crate::command::Command;
use crate::state::State;
use crate::types::{AccessKind, NodeId, Revision, SecretText};

const TOKEN: &str = "join.token.";
/// Key of a setting whose presence makes the cluster refuse join tokens that it has no record of.
/// Releases up to 0.2.0 issued tokens without recording them.
const ONLY_RECORDED: &str = "join.only_recorded";
const STEP_DONE: &str = "join.secret.step_done.";
const REPLACEMENT: &str = "cluster/secret";

fn set(key: String, value: Option<String>) -> Command {
    Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value: value.map(Into::into) })
}

/// The cluster's record of one join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The token's serial number. It is not secret.
    pub serial: u32,
    /// Expiry in seconds since 1970; 0 means never.
    pub expires_s: u64,
    /// Whether the token has been revoked.
    pub is_revoked: bool,
}

impl TokenRecord {
    fn read(key: &str, value: &str) -> Option<Self> {
        let serial = u32::from_str_radix(key.strip_prefix(TOKEN)?, 16).ok()?;
        let (expires_s, is_revoked) =
            value.strip_prefix('[')?.strip_suffix(']')?.split_once(',')?;
        Some(Self {
            serial,
            expires_s: expires_s.parse().ok()?,
            is_revoked: is_revoked.parse().ok()?,
        })
    }

    /// The records of all join tokens, ordered by serial number.
    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        state.cluster().settings().filter_map(|(key, setting)| Self::read(key, &setting.value))
    }

    /// Whether the token with this serial number is revoked, individually or by `revoke_all`.
    #[must_use]
    pub fn is_void(state: &State, serial: u32) -> bool {
        let known = Self::all(state).find(|token| token.serial == serial);
        known.map_or_else(
            || state.cluster().setting(ONLY_RECORDED).is_some(),
            |token| token.is_revoked,
        )
    }

    /// The Raft command that stores this join token's record.
    #[must_use]
    pub fn put(&self) -> Command {
        set(
            format!("{TOKEN}{:08x}", self.serial),
            Some(format!("[{},{}]", self.expires_s, self.is_revoked)),
        )
    }

    /// The Raft command that removes this join token's record.
    #[must_use]
    pub fn forget(&self) -> Command {
        set(format!("{TOKEN}{:08x}", self.serial), None)
    }

    /// The commands that revoke all tokens issued so far, with or without a record.
    #[must_use]
    pub fn revoke_all(state: &State) -> Vec<Command> {
        let only_recorded = set(ONLY_RECORDED.into(), Some("true".into()));
        std::iter::once(only_recorded).chain(Self::all(state).map(|token| token.forget())).collect()
    }
}

/// A cluster's records of its join tokens, as a backup holds them. A token is signed with the cluster
/// secret, so without these records any cluster with that secret accepts it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tokens {
    only_recorded: bool,
    records: Vec<TokenRecord>,
}

impl Tokens {
    /// The join tokens of `state`.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let only_recorded = state.cluster().setting(ONLY_RECORDED).is_some();
        Self { only_recorded, records: TokenRecord::all(state).collect() }
    }

    /// The commands that merge this backup into `state`. Afterwards a token is valid only if both
    /// accepted it, so no order of restores undoes a revocation.
    #[must_use]
    pub fn restore(&self, state: &State) -> Vec<Command> {
        let present = Self::of(state);
        let mut unmatched: BTreeMap<_, _> =
            present.records.iter().map(|it| (it.serial, it)).collect();
        let mut commands = Vec::new();
        for token in &self.records {
            let is_news = match unmatched.remove(&token.serial) {
                Some(known) => token.is_revoked && !known.is_revoked,
                None => !present.only_recorded,
            };
            commands.extend(is_news.then(|| token.put()));
        }
        if self.only_recorded {
            commands.push(set(ONLY_RECORDED.into(), Some("true".into())));
            commands.extend(unmatched.values().map(|token| token.forget()));
        }
        commands
    }
}

/// The steps in which a cluster switches to the CA of a new secret. A step starts only when all
/// members have completed the previous one, so any two members trust each other at all times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Trust the new CA in addition to the old one.
    Trust,
    /// Present a certificate signed by the new CA.
    Switch,
    /// Stop trusting the old CA.
    Retire,
}

/// An ongoing replacement of the cluster secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    /// The step of replacing the cluster secret that all members must currently perform.
    pub step: Step,
    /// The new secret.
    pub secret: SecretText,
    /// The revision of the replicated state at which the current step of the replacement started.
    pub revision: Revision,
}

impl Replacement {
    /// The ongoing replacement of the secret, if there is one.
    #[must_use]
    pub fn find(state: &State) -> Option<Self> {
        let record = state.access().get(AccessKind::User, REPLACEMENT)?;
        let (step, secret) = record.record.reveal().split_once(' ')?;
        let step = [Step::Trust, Step::Switch, Step::Retire]
            .into_iter()
            .find(|it| (*it as u8).to_string() == step)?;
        Some(Self { step, secret: SecretText::new(secret), revision: record.revision })
    }

    fn put(step: Step, secret: &str, expected: Option<Revision>) -> Command {
        let (kind, name, record) = (
            AccessKind::User,
            REPLACEMENT.into(),
            SecretText::new(format!("{} {secret}", step as u8)),
        );
        Command::Access(AccessCommand::Put {
            kind,
            name,
            record,
            create_only: expected.is_none(),
            expected,
        })
    }

    /// The command that starts a replacement. It fails while another one is in progress.
    #[must_use]
    pub fn begin(secret: &str) -> Command {
        Self::put(Step::Trust, secret, None)
    }

    /// Whether `node` has completed the current step of replacing the cluster secret.
    #[must_use]
    pub fn is_done_by(&self, state: &State, node: NodeId) -> bool {
        let done = state.cluster().setting(&format!("{STEP_DONE}{node}"));
        done.is_some_and(|done| *done.value == self.revision.to_string())
    }

    /// The Raft command that records that `node` has completed the current step of replacing the
    /// cluster secret.
    #[must_use]
    pub fn done_by(&self, node: NodeId) -> Command {
        set(format!("{STEP_DONE}{node}"), Some(self.revision.to_string()))
    }

    /// The command that starts the next step, or finishes the replacement after the last step.
    #[must_use]
    pub fn advance(&self) -> Command {
        let expected = Some(self.revision);
        match self.step {
            Step::Trust => Self::put(Step::Switch, self.secret.reveal(), expected),
            Step::Switch => Self::put(Step::Retire, self.secret.reveal(), expected),
            Step::Retire => Command::Access(AccessCommand::Delete {
                kind: AccessKind::User,
                name: REPLACEMENT.into(),
                expected,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::Changes;
    use crate::command::Batch;

    fn after(mut state: State, commands: Vec<Command>) -> State {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
        state
    }

    #[test]
    fn restored_token_is_void_if_the_backup_or_the_cluster_revoked_it() {
        let mut states = Vec::new();
        for start in [Vec::new(), TokenRecord::revoke_all(&State::default())] {
            for record in [None, Some(false), Some(true)] {
                let put = record
                    .map(|is_revoked| TokenRecord { serial: 7, expires_s: 0, is_revoked }.put());
                states.push(after(State::default(), start.iter().cloned().chain(put).collect()));
            }
        }
        let is_void = |state: &State| TokenRecord::is_void(state, 7);
        for saved in &states {
            for present in &states {
                let merged = after(present.clone(), Tokens::of(saved).restore(present));
                // A token that only one side has a record of cannot be told from one that the other
                // side's `revoke_all` has removed.
                assert_eq!(is_void(&merged), is_void(saved) || is_void(present));
            }
        }
    }
}
