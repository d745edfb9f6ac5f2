//! Changes the logins of the source region, and checks what only healthy links promise.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::json;
use spanmq::SimulatedNode;
use spanmq_state::command::AccessCommand;
use spanmq_state::region::logins::table_of;
use spanmq_state::{AccessKind, Command, SecretText};

use crate::world::World;

const USERS: u32 = 20;
/// How long trucks move before the first fault.
const HEALTHY_TIME: Duration = Duration::from_secs(5);
const COPY_LIMIT: Duration = Duration::from_secs(1);

/// Creates, changes or deletes a random user.
fn change_of_login() -> Command {
    let user = format!("driver-{}", rand::random_range(0..USERS));
    let (kind, name, expected) = (AccessKind::User, format!("mqtt/{user}").into(), None);
    let password = json!({"algorithm": "bcrypt", "crypt": rand::random::<u32>().to_string()});
    let record = json!({"v": "1", "user_id": user, "password": password, "is_superuser": false});
    let record = SecretText::new(record.to_string());
    Command::Access(match rand::random_ratio(1, 3) {
        true => AccessCommand::Delete { kind, name, expected },
        false => AccessCommand::Put { kind, name, record, create_only: false, expected },
    })
}

fn logins(node: &SimulatedNode) -> BTreeMap<String, SecretText> {
    let state = node.raft.state();
    let all = state.access().iter().filter(|((_, name), _)| table_of(name).is_some());
    all.map(|((_, name), record)| (name.to_string(), record.original())).collect()
}

impl World {
    /// Waits until the regions have answered each other.
    pub(crate) fn until_regions_answer(&mut self) -> anyhow::Result<()> {
        let Some(source) = self.plan.link.and_then(|link| link.logins_from) else { return Ok(()) };
        self.commit(source, (0..USERS).map(|_| change_of_login()).collect())?;
        self.run_until_none("logins are not copied", |it| Ok(it.wrong_logins()))?;
        self.run_for(COPY_LIMIT)
    }

    /// Lets the trucks move on healthy links, and checks that logins are copied in time.
    pub(crate) fn play_healthy_regions(&mut self) -> anyhow::Result<()> {
        let Some(source) = self.plan.link.and_then(|link| link.logins_from) else { return Ok(()) };
        self.clients.trucks.borrow_mut().is_healthy = true;
        self.commit(source, (0..USERS).map(|_| change_of_login()).collect())?;
        self.run_for(COPY_LIMIT)?;
        let problem = self.wrong_logins();
        ensure!(problem.is_none(), "after {COPY_LIMIT:?}, {}", problem.unwrap_or_default());
        self.run_for(HEALTHY_TIME)?;
        self.clients.trucks.borrow_mut().is_healthy = false;
        Ok(())
    }

    /// Changes logins, and waits until all regions have them.
    pub(crate) fn copy_logins_within(&mut self, limit: Duration) -> anyhow::Result<()> {
        let Some(source) = self.plan.link.and_then(|link| link.logins_from) else { return Ok(()) };
        self.commit(source, (0..USERS).map(|_| change_of_login()).collect())?;
        let until = self.sim.elapsed() + limit;
        // The nodes of the source apply the change at slightly different times.
        self.run_for(COPY_LIMIT)?;
        self.run_until("logins are not copied", |it| match it.wrong_logins() {
            Some(problem) if it.sim.elapsed() > until => bail!("after {limit:?}, {problem}"),
            problem => Ok(problem.is_none()),
        })
    }

    /// Proposes a change through a random node of the source, while the faults last.
    pub(crate) fn change_a_login(&self) {
        let Some(source) = self.plan.link.and_then(|link| link.logins_from) else { return };
        if !self.clients.history.borrow().faults.is_empty() && !self.clients.are_draining.get() {
            let (node, command) = (rand::random_range(self.plan.nodes(source)), change_of_login());
            drop(self.nodes[node].ask(async |it| it.raft.propose(vec![command]).await));
        }
    }

    /// Describes a node whose logins differ from those of the source.
    pub(crate) fn wrong_logins(&self) -> Option<String> {
        let source = self.plan.nodes(self.plan.link?.logins_from?).start;
        let wanted = self.nodes[source].peek(logins);
        let wrong = self.nodes.iter().position(|node| node.peek(logins) != wanted)?;
        Some(format!("n{wrong} has other logins than n{source}"))
    }
}
