//! Who may become a member: the join tokens that were issued or revoked, and a new cluster secret on its way.
//! All of it lies in settings and access records, which every release can store.

use crate::access::command::AccessCommand;
use crate::cluster::command::ClusterCommand;
use crate::command::Command;
use crate::state::State;
use crate::types::{AccessKind, NodeId, Revision, SecretText};

const TOKEN: &str = "join.token.";
/// Set when tokens without a record are void: older releases made none.
const ONLY_RECORDED: &str = "join.only_recorded";
const STEP_DONE: &str = "join.secret.step_done.";
const REPLACEMENT: &str = "cluster/secret";

fn set(key: String, value: Option<String>) -> Command {
    Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value: value.map(Into::into) })
}

/// What the cluster knows of one join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenRecord {
    /// Part of the token, and no secret.
    pub serial: u32,
    /// Seconds since 1970; 0: never.
    pub expires_s: u64,
    /// Whether it has been revoked.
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

    /// All records, by serial number.
    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        state.cluster().settings().filter_map(|(key, setting)| Self::read(key, &setting.value))
    }

    /// Whether a genuine token with this serial number is refused.
    #[must_use]
    pub fn is_void(state: &State, serial: u32) -> bool {
        let known = Self::all(state).find(|token| token.serial == serial);
        known.map_or_else(
            || state.cluster().setting(ONLY_RECORDED).is_some(),
            |token| token.is_revoked,
        )
    }

    /// Stores it.
    #[must_use]
    pub fn put(&self) -> Command {
        set(
            format!("{TOKEN}{:08x}", self.serial),
            Some(format!("[{},{}]", self.expires_s, self.is_revoked)),
        )
    }

    /// Removes its record.
    #[must_use]
    pub fn forget(&self) -> Command {
        set(format!("{TOKEN}{:08x}", self.serial), None)
    }

    /// Revokes every token so far, with or without a record.
    #[must_use]
    pub fn revoke_all(state: &State) -> Vec<Command> {
        let only_recorded = set(ONLY_RECORDED.into(), Some("true".into()));
        std::iter::once(only_recorded).chain(Self::all(state).map(|token| token.forget())).collect()
    }
}

/// The steps in which a cluster changes to the CA of a new secret. Each begins when all members have done the
/// one before, so that any two of them trust each other at all times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Trust the new CA beside the old one.
    Trust,
    /// Show a certificate of the new CA.
    Switch,
    /// Stop trusting the old CA.
    Retire,
}

/// The replacement of the cluster secret that is under way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    /// What the members are to do now.
    pub step: Step,
    /// The new secret.
    pub secret: SecretText,
    /// Of this step.
    pub revision: Revision,
}

impl Replacement {
    /// `None`: none is under way.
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

    /// Begins one. It is refused while another is under way.
    #[must_use]
    pub fn begin(secret: &str) -> Command {
        Self::put(Step::Trust, secret, None)
    }

    /// Whether a member has done this step.
    #[must_use]
    pub fn is_done_by(&self, state: &State, node: NodeId) -> bool {
        let done = state.cluster().setting(&format!("{STEP_DONE}{node}"));
        done.is_some_and(|done| *done.value == self.revision.to_string())
    }

    /// Says that a member has done this step.
    #[must_use]
    pub fn done_by(&self, node: NodeId) -> Command {
        set(format!("{STEP_DONE}{node}"), Some(self.revision.to_string()))
    }

    /// Begins the next step, or ends the replacement.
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
