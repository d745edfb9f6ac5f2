//! Lets one client ask again and again whether an unavailable home is back, while the home's other
//! clients sleep. Thousands that all asked would take the CPU that the home needs to start.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::ports::HomeId;

/// The clients that wait, by their home. New sessions that have none yet wait under `None`.
#[derive(Default)]
pub(crate) struct HomeWaits(Mutex<HashMap<Option<HomeId>, Weak<Waiting>>>);

struct Waiting {
    poller: Arc<Semaphore>,
    changed: Notify,
}

/// The duty to poll for one home. If it is dropped, the next client has it.
pub(crate) struct Poller {
    pub(crate) home: Option<HomeId>,
    waiting: Arc<Waiting>,
    _permit: OwnedSemaphorePermit,
}

impl HomeWaits {
    /// Waits until the caller must poll, or until the poller has found a change and this is `None`.
    pub(crate) async fn wait(&self, home: Option<HomeId>) -> Option<Poller> {
        let waiting = self.of(home);
        tokio::select! {
            biased;
            () = waiting.changed.notified() => None,
            permit = waiting.poller.clone().acquire_owned() => {
                Some(Poller { home, waiting: waiting.clone(), _permit: permit.ok()? })
            }
        }
    }

    fn of(&self, home: Option<HomeId>) -> Arc<Waiting> {
        let mut all = self.0.lock();
        all.get(&home).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new =
                Arc::new(Waiting { poller: Semaphore::new(1).into(), changed: Notify::new() });
            all.retain(|_, it| it.strong_count() > 0);
            all.insert(home, Arc::downgrade(&new));
            new
        })
    }
}

impl Poller {
    /// Makes all clients of the home look for it again.
    pub(crate) fn wake_all(self) {
        self.waiting.changed.notify_waiters();
    }
}
