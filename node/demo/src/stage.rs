//! The thread that starts both clusters and does to them what it is told. Whatever it made is gone
//! when it ends, also when somebody panics.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;

use crate::clusters::{Clusters, Layout, Place};
use crate::ledger::Ledger;
use crate::model::Event;
use crate::patience::Patience;
use crate::traffic::{CLIENTS, Traffic};

/// After the trucks have stopped, what is under way may take so long when everything is to arrive …
const DRAIN: Duration = Duration::from_secs(20);
/// … and so long when somebody just wants to leave.
const DRAIN_BRIEFLY: Duration = Duration::from_secs(1);

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Kill(Place),
    Restart(Place),
    /// Cuts (true) or heals the link.
    Cut(bool),
    /// Ends the traffic. `thorough`: heals everything first and waits for every message.
    Finish {
        thorough: bool,
    },
}

/// What has happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum News {
    /// It goes on with this.
    Step(&'static str),
    /// Both clusters are there.
    Formed(Layout),
    /// Messages flow.
    Ready,
    Killed(Place),
    Back(Place),
    /// A node does not come back, and why.
    Away(Place, String),
    Cut(bool),
    /// The traffic has ended.
    Finished,
    /// It cannot go on.
    Failed(String),
}

pub(crate) struct Stage {
    orders: Option<Sender<Order>>,
    patience: Patience,
    thread: Option<JoinHandle<()>>,
}

impl Stage {
    /// Starts everything; `tell` hears how far it is.
    pub(crate) fn start(
        rate: u32,
        ledger: Arc<Mutex<Ledger>>,
        tell: Sender<Event>,
    ) -> anyhow::Result<Self> {
        let (orders, inbox) = channel();
        let patience = Patience::default();
        let play = Play { rate, ledger, tell, patience: patience.clone() };
        let thread = std::thread::Builder::new().name("demo-stage".into());
        let thread =
            thread.spawn(move || play.run(&inbox)).context("the system refuses a thread")?;
        Ok(Self { orders: Some(orders), patience, thread: Some(thread) })
    }

    pub(crate) fn order(&self, order: Order) {
        if let Some(orders) = &self.orders {
            // Whoever has ended has said so.
            let _ = orders.send(order);
        }
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.patience.end();
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Play {
    rate: u32,
    ledger: Arc<Mutex<Ledger>>,
    tell: Sender<Event>,
    patience: Patience,
}

impl Play {
    fn run(&self, orders: &Receiver<Order>) {
        if let Err(error) = self.perform(orders) {
            self.tell(News::Failed(format!("{error:#}")));
        }
    }

    fn tell(&self, news: News) {
        let _ = self.tell.send(Event::News(news));
    }

    fn perform(&self, orders: &Receiver<Order>) -> anyhow::Result<()> {
        let mut clusters = Clusters::new(self.patience.clone())?;
        let played = self.play(&mut clusters, orders);
        let removed = clusters.remove();
        played.and(removed)
    }

    fn play(&self, clusters: &mut Clusters, orders: &Receiver<Order>) -> anyhow::Result<()> {
        self.tell(News::Step("starting two clusters of three nodes"));
        let layout = clusters.start()?;
        self.tell(News::Formed(layout.clone()));
        self.tell(News::Step("linking them"));
        let mut traffic = Traffic::listen(&layout.mqtt[1], self.ledger.clone())?;
        clusters.link(&layout)?;
        clusters.wait_for_routes(&layout, usize::from(CLIENTS))?;
        traffic.publish(&layout.mqtt[0], self.rate)?;
        self.tell(News::Ready);
        while let Ok(order) = orders.recv() {
            match order {
                Order::Kill(place) => {
                    clusters.kill(place);
                    self.tell(News::Killed(place));
                }
                Order::Restart(place) => self.restart(clusters, place),
                Order::Cut(cut) => {
                    clusters.cut(cut);
                    self.tell(News::Cut(cut));
                }
                Order::Finish { thorough } => {
                    if thorough {
                        clusters.cut(false);
                        clusters.killed().into_iter().for_each(|p| self.restart(clusters, p));
                    }
                    let limit = if thorough { DRAIN } else { DRAIN_BRIEFLY };
                    traffic.finish(limit, &self.patience);
                    self.tell(News::Finished);
                }
            }
        }
        Ok(())
    }

    fn restart(&self, clusters: &mut Clusters, place: Place) {
        let news = match clusters.restart(place) {
            Ok(()) => News::Back(place),
            Err(error) => News::Away(place, format!("{error:#}")),
        };
        self.tell(news);
    }
}
