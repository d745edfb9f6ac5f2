//! `spanmq demo`: two linked clusters of three nodes each on this machine. Simulated trucks publish
//! in one cluster, and services subscribe in the other.
//!
//! `model` holds the displayed state and handles keys, `controller` starts and kills nodes and cuts
//! the link, and `ui` draws. This file contains the event loop that connects them.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod chaos;
mod checks;
mod clusters;
mod controller;
mod fleet;
mod keys;
mod layout;
mod ledger;
mod model;
mod node;
mod observer;
mod proxies;
mod rest;
mod screen;
mod trace;
mod traffic;
mod ui;
mod wait;

use std::io::Write as _;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use spanmq_cli::DemoArgs;

use chaos::Chaos;
use controller::Controller;
use ledger::Ledger;
use model::{Command, Event, Model, News, Phase};
use ui::Ui;

/// Interval between two redraws.
const FRAME_PERIOD: Duration = Duration::from_millis(100);
/// The number of termination signals, such as Ctrl-C, after which the process exits without
/// cleanup.
const SIGNALS_MAX: u32 = 3;
/// The default duration of `--chaos`.
const CHAOS_SECONDS: u64 = 60;
/// The nodes give this warning too, but the demo does not show their logs.
const BUILD_WARNING: &str = match cfg!(debug_assertions) {
    true => "\nThis is a debug build. To measure or deploy SpanMQ, use `cargo build --release`.\n",
    false => "",
};
const NEXT_STEPS: &str = "
Try next:
  spanmq demo --chaos        a minute of killed nodes and cut links, with a verdict
  spanmq start --dev --init  a broker of your own on port 1883
  spanmq link add --help     link it to another one";

/// Runs the demo. Returns true if no acknowledged message was lost.
///
/// # Errors
/// A one-line reason why the demo could not run. All its nodes and files are removed by then.
pub fn run(args: &DemoArgs, available_memory: Option<u64>) -> anyhow::Result<bool> {
    #[cfg(feature = "testing")]
    let _points = fail::FailScenario::setup();
    let start = Instant::now();
    checks::machine(available_memory)?;
    let (sender, events) = channel();
    let mut ui = Ui::open(args.plain, &sender)?;
    end_on_signal(sender.clone())?;
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    // Drop the controller before the UI, so that the nodes stop before the terminal is restored.
    let controller = Controller::start(args.rate, ledger.clone(), sender.clone())?;
    let seconds = args.seconds.or(args.chaos.then_some(CHAOS_SECONDS));
    let mut show = EventLoop {
        model: Model::new(start),
        controller,
        ledger,
        sender,
        chaos: args.chaos.then(|| Chaos::new(start)),
        seconds: seconds.map(Duration::from_secs),
        ready: start,
    };
    let shown = show.run(&mut ui, &events);
    let EventLoop { model, controller, .. } = show;
    drop(controller);
    drop(ui);
    // Pick up a failure that the controller reported during cleanup.
    let left = events.try_iter().find_map(|event| match event {
        Event::News(News::Failed(why)) => Some(why),
        _ => None,
    });
    if let Some(why) = model.failure.clone().or(left) {
        anyhow::bail!(why);
    }
    shown.context("cannot write the demo's output")?;
    let (good, verdict) = model.verdict();
    if model.layout.is_some() {
        // Ignore write errors, because standard output may be closed.
        let _ = writeln!(std::io::stdout(), "\n{verdict}\n{BUILD_WARNING}{NEXT_STEPS}");
    }
    Ok(good)
}

struct EventLoop {
    model: Model,
    controller: Controller,
    ledger: Arc<Mutex<Ledger>>,
    sender: Sender<Event>,
    chaos: Option<Chaos>,
    seconds: Option<Duration>,
    /// When messages began to flow.
    ready: Instant,
}

impl EventLoop {
    fn run(&mut self, ui: &mut Ui, events: &Receiver<Event>) -> std::io::Result<()> {
        let mut next_frame = Instant::now();
        loop {
            let wait = next_frame.saturating_duration_since(Instant::now());
            let command = events.recv_timeout(wait).ok().and_then(|event| self.handle(event));
            if command.is_some_and(|command| self.perform(command)) {
                self.count();
                return ui.show(&self.model, Instant::now());
            }
            if Instant::now() >= next_frame {
                self.count();
                let due = self.due();
                if due.is_some_and(|command| self.perform(command)) {
                    return Ok(());
                }
                ui.show(&self.model, Instant::now())?;
                next_frame = Instant::now() + FRAME_PERIOD;
            }
        }
    }

    fn handle(&mut self, event: Event) -> Option<Command> {
        let now = Instant::now();
        match &event {
            Event::News(News::Formed(layout)) => {
                if let Err(error) = observer::start(layout, &self.sender) {
                    self.model.handle(now, Event::Notice(format!("{error:#}")));
                }
            }
            Event::News(News::Ready) => {
                self.ready = now;
                self.chaos = self.chaos.take().map(|_| Chaos::new(now));
            }
            _ => {}
        }
        self.model.handle(now, event)
    }

    fn count(&mut self) {
        let now = Instant::now();
        let (numbers, latencies) = {
            let mut ledger = self.ledger.lock();
            (ledger.numbers(now), ledger.take_latencies())
        };
        self.model.handle(now, Event::Counted(numbers, latencies));
    }

    /// Returns the command that is due now, if any: ending the demo, or the next fault of
    /// `--chaos`.
    fn due(&mut self) -> Option<Command> {
        if self.model.phase != Phase::Running {
            return None;
        }
        let now = Instant::now();
        if self.seconds.is_some_and(|seconds| now > self.ready + seconds) {
            return Some(self.model.leave(true));
        }
        let order = self.chaos.as_mut()?.step(now, rand::random_range(0..1_000))?;
        self.model.order(now, order).map(Command::Order)
    }

    /// Executes a command. Returns true if the demo is over.
    fn perform(&self, command: Command) -> bool {
        match command {
            Command::Order(order) => self.controller.order(order),
            Command::Browse(url) => browse(url, self.sender.clone()),
            Command::End => return true,
        }
        false
    }
}

/// Opens the URL in a browser. Without a desktop, asks the user to open it instead.
fn browse(url: String, sender: Sender<Event>) {
    std::thread::spawn(move || {
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| is_set(name));
        let program = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let mut command = std::process::Command::new(program);
        command.arg(&url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let opened = (desktop || cfg!(target_os = "macos"))
            && command.status().is_ok_and(|status| status.success());
        let text = match opened {
            true => format!("{url} is open in your browser; the login is shown below"),
            false => format!("no browser available: open {url} with the login below"),
        };
        let _ = sender.send(Event::Notice(text));
    });
}

/// Handles Ctrl-C, SIGTERM and SIGHUP. The first signal ends the demo cleanly, and the second skips
/// the wait for in-flight messages. The third exits the process immediately, which also stops the
/// nodes.
fn end_on_signal(sender: Sender<Event>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let thread = std::thread::Builder::new().name("demo-signals".into());
    let watch = move || {
        runtime.block_on(async {
            use tokio::signal::unix::{SignalKind, signal};
            let signals = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
            let [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] = signals.map(signal) else {
                return;
            };
            for count in 1.. {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                    _ = hangup.recv() => {}
                }
                if count == SIGNALS_MAX || sender.send(Event::Signal).is_err() {
                    let _ = ratatui::try_restore();
                    std::process::exit(1);
                }
            }
        });
    };
    thread.spawn(watch).context("cannot start a thread")?;
    Ok(())
}
