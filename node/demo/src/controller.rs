//! The thread that starts both clusters and does to them what it is told. Whatever it made is gone
//! when it ends, also when somebody panics.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;

use crate::clusters::Clusters;
use crate::layout::NodeIndex;
use crate::ledger::Ledger;
use crate::model::{Event, News, Order};
use crate::traffic::{CLIENTS, Traffic};
use crate::wait::Waiter;

/// After the trucks have stopped, what is under way may take so long when everything is to arrive …
const DRAIN: Duration = Duration::from_secs(20);
/// … and so long when somebody just wants to leave.
const DRAIN_BRIEFLY: Duration = Duration::from_secs(1);

pub(crate) struct Controller {
    orders: Option<Sender<Order>>,
    waiter: Waiter,
    thread: Option<JoinHandle<()>>,
}

impl Controller {
    /// Starts everything; `tell` hears how far it is.
    pub(crate) fn start(
        rate: u32,
        ledger: Arc<Mutex<Ledger>>,
        tell: Sender<Event>,
    ) -> anyhow::Result<Self> {
        let (orders, inbox) = channel();
        let waiter = Waiter::default();
        let play = Running { rate, ledger, tell, waiter: waiter.clone() };
        let thread = std::thread::Builder::new().name("demo-stage".into());
        let thread =
            thread.spawn(move || play.run(&inbox)).context("the system refuses a thread")?;
        Ok(Self { orders: Some(orders), waiter, thread: Some(thread) })
    }

    pub(crate) fn order(&self, order: Order) {
        if let Some(orders) = &self.orders {
            // Whoever has ended has said so.
            let _ = orders.send(order);
        }
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.waiter.end();
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Running {
    rate: u32,
    ledger: Arc<Mutex<Ledger>>,
    tell: Sender<Event>,
    waiter: Waiter,
}

impl Running {
    fn run(&self, orders: &Receiver<Order>) {
        if let Err(error) = self.perform(orders) {
            self.tell(News::Failed(format!("{error:#}")));
        }
    }

    fn tell(&self, news: News) {
        let _ = self.tell.send(Event::News(news));
    }

    fn perform(&self, orders: &Receiver<Order>) -> anyhow::Result<()> {
        let mut clusters = Clusters::new(self.waiter.clone())?;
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
                Order::Thin(is_thin) => {
                    clusters.thin(is_thin);
                    self.tell(News::Thin(is_thin));
                }
                Order::Finish { thorough } => {
                    clusters.thin(false);
                    if thorough {
                        clusters.cut(false);
                        clusters.killed().into_iter().for_each(|p| self.restart(clusters, p));
                    }
                    let limit = if thorough { DRAIN } else { DRAIN_BRIEFLY };
                    traffic.finish(limit, &self.waiter);
                    self.tell(News::Finished);
                }
            }
        }
        Ok(())
    }

    fn restart(&self, clusters: &mut Clusters, place: NodeIndex) {
        let news = match clusters.restart(place) {
            Ok(()) => News::Back(place),
            Err(error) => News::Away(place, format!("{error:#}")),
        };
        self.tell(news);
    }
}
