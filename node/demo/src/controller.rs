//! The thread that starts both clusters and executes orders such as killing a node. It removes all
//! processes and files when it ends, even after a panic.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;

use crate::clusters::{Clusters, wait_for_truck_user};
use crate::layout::{Layout, NodeIndex};
use crate::ledger::Ledger;
use crate::model::{Event, News, Order};
use crate::trace::trace;
use crate::traffic::{FILTERS, Traffic};
use crate::wait::Waiter;

/// How long the demo waits for in-flight messages after publishing has stopped, when it must
/// account for every message. The wait is repeated for as long as messages arrive.
const DRAIN: Duration = Duration::from_secs(20);
/// How long to wait for in-flight messages when the user quits.
const DRAIN_BRIEFLY: Duration = Duration::from_secs(1);

pub(crate) struct Controller {
    orders: Option<Sender<Order>>,
    waiter: Waiter,
    thread: Option<JoinHandle<()>>,
}

impl Controller {
    /// Starts the controller thread, which reports its progress to `sender`.
    pub(crate) fn start(
        rate: u32,
        ledger: Arc<Mutex<Ledger>>,
        sender: Sender<Event>,
    ) -> anyhow::Result<Self> {
        let (orders, inbox) = channel();
        let waiter = Waiter::default();
        let running = Running { rate, ledger, sender, waiter: waiter.clone() };
        let thread = std::thread::Builder::new().name("demo-stage".into());
        let thread = thread.spawn(move || running.run(&inbox)).context("cannot start a thread")?;
        Ok(Self { orders: Some(orders), waiter, thread: Some(thread) })
    }

    pub(crate) fn order(&self, order: Order) {
        if let Some(orders) = &self.orders {
            // Ignore a send error: the controller thread has ended and has already reported why.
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
    sender: Sender<Event>,
    waiter: Waiter,
}

impl Running {
    fn run(&self, orders: &Receiver<Order>) {
        if let Err(error) = self.perform(orders) {
            self.report(News::Failed(format!("{error:#}")));
        }
    }

    fn report(&self, news: News) {
        let _ = self.sender.send(Event::News(news));
    }

    fn perform(&self, orders: &Receiver<Order>) -> anyhow::Result<()> {
        let mut clusters = Clusters::new(self.waiter.clone())?;
        let result = self.run_demo(&mut clusters, orders);
        let removed = clusters.remove();
        result.and(removed)
    }

    fn run_demo(&self, clusters: &mut Clusters, orders: &Receiver<Order>) -> anyhow::Result<()> {
        self.report(News::Step("starting two clusters of three nodes"));
        let layout = clusters.start()?;
        self.report(News::Formed(layout.clone()));
        self.report(News::Step("linking them"));
        #[cfg(feature = "testing")]
        fail::fail_point!("demo::link");
        let mut traffic =
            Traffic::listen(layout.clone(), self.ledger.clone(), self.sender.clone())?;
        clusters.link(&layout)?;
        self.waiter.until("the services have not subscribed", || {
            Ok(traffic.is_subscribed().then_some(()))
        })?;
        clusters.wait_for_routes(&layout, FILTERS)?;
        traffic.publish(self.rate)?;
        // `--seconds` counts from `Ready`, and a verdict needs at least one message.
        self.waiter
            .until("no truck has connected", || Ok(traffic.has_published().then_some(())))?;
        self.report(News::Ready);
        while let Ok(order) = orders.recv() {
            match order {
                Order::Kill(place) => {
                    clusters.kill(place);
                    self.report(News::Killed(place));
                }
                Order::Restart(place) => self.restart(clusters, place),
                Order::Cut(cut) => {
                    clusters.cut(cut);
                    self.report(News::Cut(cut));
                }
                Order::Thin(is_thin) => {
                    clusters.thin(is_thin);
                    self.report(News::Thin(is_thin));
                }
                Order::Trace => self.trace(layout.clone(), traffic.cluster()),
                Order::PrepareMove(cluster) => self.prepare_move(layout.clone(), cluster),
                Order::Move(cluster) => traffic.move_trucks(cluster),
                Order::Finish { thorough } => {
                    clusters.thin(false);
                    if thorough {
                        clusters.cut(false);
                        clusters.killed().into_iter().for_each(|p| self.restart(clusters, p));
                    }
                    let limit = if thorough { DRAIN } else { DRAIN_BRIEFLY };
                    while traffic.finish(limit, &self.waiter) && thorough {}
                    self.report(News::Finished);
                }
            }
        }
        Ok(())
    }

    /// Traces on a thread of its own, so that other orders do not wait.
    fn trace(&self, layout: Layout, cluster: usize) {
        let sender = self.sender.clone();
        std::thread::spawn(move || {
            let lines = trace(&layout, cluster)
                .unwrap_or_else(|error| vec![format!("no trace: {error:#}")]);
            let _ = sender.send(Event::News(News::Traced(lines)));
        });
    }

    /// Waits for the trucks' login on a thread of its own: a cut link delays the copy until another
    /// order heals it.
    fn prepare_move(&self, layout: Layout, cluster: usize) {
        let (sender, waiter) = (self.sender.clone(), self.waiter.clone());
        std::thread::spawn(move || {
            let news = match wait_for_truck_user(&layout, cluster, &waiter) {
                Ok(()) => News::MayMove(cluster),
                Err(error) => News::MoveFailed(format!("{error:#}")),
            };
            let _ = sender.send(Event::News(news));
        });
    }

    fn restart(&self, clusters: &mut Clusters, place: NodeIndex) {
        let news = match clusters.restart(place) {
            Ok(()) => News::Restarted(place),
            Err(error) => News::RestartFailed(place, format!("{error:#}")),
        };
        self.report(news);
    }
}
