//! Looks after the sessions of absent clients: lets overdue ones give way when the node's room ends,
//! and finds those that were left behind. `spanmq_session::absent` decides.

use std::sync::Arc;

use spanmq_session::absent::{Pattern, Patterns, Relief, SessionFacts, Shortage, Survey};

use super::BrokerHandle;
use crate::worker::handlers::absence;
use crate::worker::mail::SlotKey;
use crate::worker::{Worker, ask};

impl BrokerHandle {
    /// Runs one round of making room, if the node is short of it. Returns whether it is.
    pub async fn make_room(&self) -> bool {
        let config = &self.shared().config;
        let (memory, space) = (&config.connections.memory_is_high, &config.store.space);
        let shortage = Shortage {
            memory_limit: memory.limit().filter(|_| memory.excess() > 0),
            excess_bytes: memory.excess(),
            is_memory_high: memory.is_high(),
            socket_bytes: memory.socket_bytes(),
            disk_reserve: space.is_scarce().then(|| space.reserve()),
        };
        if shortage.memory_limit.or(shortage.disk_reserve).is_none() {
            return false;
        }
        let mut survey = Survey::default();
        self.scan(|session| survey.add(session)).await;
        match survey.relief(shortage) {
            Relief::Nothing => {}
            Relief::End(chosen) => {
                let ended = self.for_overdue(chosen, Worker::end_for_room).await;
                if let Some(first) = ended.first() {
                    tracing::warn!(
                        sessions = ended.len(),
                        ?first,
                        "sessions use up the node's memory, so some of long absent clients were ended"
                    );
                }
            }
            Relief::Halve(chosen) => {
                let halve = |worker: &mut Worker, key| _ = worker.handle(key, absence::halve_queue);
                self.for_overdue(chosen, halve).await;
            }
        }
        true
    }

    /// Scans all sessions for client IDs that are used only once.
    pub async fn find_sessions_left_behind(&self) {
        let mut patterns = Patterns::default();
        self.scan(|session| patterns.add(&session)).await;
        *self.shared().left_behind.lock() = patterns.found();
    }

    /// The result of the last [`Self::find_sessions_left_behind`].
    #[must_use]
    pub fn sessions_left_behind(&self) -> Vec<Pattern> {
        self.shared().left_behind.lock().clone()
    }

    /// Calls `each` for all sessions. The workers serve their clients between two pages of them.
    async fn scan(&self, mut each: impl FnMut(SessionFacts)) {
        for home in self.served() {
            for mailbox in &home.shared.workers {
                for page in 0.. {
                    let key = home.key;
                    let read = move |worker: &mut Worker| {
                        worker.cx.begin();
                        let slots = worker.homes.get(key)?.slots.page(page)?;
                        Some(Vec::from_iter(slots.map(|(_, it)| absence::facts(it, &worker.cx))))
                    };
                    let Some(Some(sessions)) = ask(mailbox, read).await else { break };
                    sessions.into_iter().for_each(&mut each);
                }
            }
        }
    }

    /// Calls `act` for those of the `chosen` sessions that are still overdue, and returns them.
    async fn for_overdue(
        &self,
        chosen: Vec<Arc<str>>,
        act: fn(&mut Worker, SlotKey),
    ) -> Vec<Arc<str>> {
        let mut done = Vec::new();
        for client_id in chosen {
            let Some(home) = self.home_of(&client_id) else { continue };
            let _claim = home.clients.claim(client_id.clone()).await;
            let step =
                move |worker: &mut Worker, key| worker.may_give_way(key).then(|| act(worker, key));
            done.extend(home.ask_session(&client_id, step).await.flatten().map(|()| client_id));
        }
        done
    }
}
