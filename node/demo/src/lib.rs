//! `spanmq demo`: two linked clusters of three nodes each on this machine, with trucks that publish
//! in one and services that listen in the other.
//!
//! `model` holds what is shown and decides what a key does; `controller` starts, kills and cuts;
//! `ui` draws. This file is the loop between them.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod chaos;
mod checks;
mod clusters;
mod controller;
mod keys;
mod layout;
mod ledger;
mod model;
mod node;
mod observer;
mod proxies;
mod rest;
mod screen;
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

/// How often the picture is drawn anew.
const PICTURE: Duration = Duration::from_millis(100);
/// So many signals are enough.
const SIGNALS_MAX: u32 = 3;
/// How long `--chaos` goes on by default.
const CHAOS_SECONDS: u64 = 60;
const NEXT_STEPS: &str = "
Try next:
  spanmq demo --chaos        a minute of killed nodes and cut links, with a verdict
  spanmq start --dev --init  a broker of your own on port 1883
  spanmq link add --help     link it to another one";

/// Runs the demo. True: nothing that was acknowledged got lost.
///
/// # Errors
/// In one sentence, what kept it from running; what it started is gone by then.
pub fn run(args: &DemoArgs, available_memory: Option<u64>) -> anyhow::Result<bool> {
    #[cfg(feature = "testing")]
    let _points = fail::FailScenario::setup();
    let start = Instant::now();
    checks::machine(available_memory)?;
    let (tell, events) = channel();
    let mut ui = Ui::open(args.plain, &tell)?;
    end_on_signal(tell.clone())?;
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    // Dropped before the face: what it started is gone before the terminal is given back.
    let controller = Controller::start(args.rate, ledger.clone(), tell.clone())?;
    let seconds = args.seconds.or(args.chaos.then_some(CHAOS_SECONDS));
    let mut show = Show {
        model: Model::new(start),
        controller,
        ledger,
        tell,
        chaos: args.chaos.then(|| Chaos::new(start)),
        seconds: seconds.map(Duration::from_secs),
        ready: start,
    };
    let shown = show.run(&mut ui, &events);
    let Show { model, controller, .. } = show;
    drop(controller);
    drop(ui);
    // What the stage said while it cleaned up.
    let left = events.try_iter().find_map(|event| match event {
        Event::News(News::Failed(why)) => Some(why),
        _ => None,
    });
    if let Some(why) = model.failure.clone().or(left) {
        anyhow::bail!(why);
    }
    shown.context("nobody sees the demo any more")?;
    let (good, verdict) = model.verdict();
    if model.layout.is_some() {
        // Nobody need read it.
        let _ = writeln!(std::io::stdout(), "\n{verdict}\n{NEXT_STEPS}");
    }
    Ok(good)
}

struct Show {
    model: Model,
    controller: Controller,
    ledger: Arc<Mutex<Ledger>>,
    tell: Sender<Event>,
    chaos: Option<Chaos>,
    seconds: Option<Duration>,
    /// When messages began to flow.
    ready: Instant,
}

impl Show {
    fn run(&mut self, ui: &mut Ui, events: &Receiver<Event>) -> std::io::Result<()> {
        let mut next_picture = Instant::now();
        loop {
            let wait = next_picture.saturating_duration_since(Instant::now());
            let command = events.recv_timeout(wait).ok().and_then(|event| self.handle(event));
            if command.is_some_and(|command| self.perform(command)) {
                self.count();
                return ui.show(&self.model, Instant::now());
            }
            if Instant::now() >= next_picture {
                self.count();
                let due = self.due();
                if due.is_some_and(|command| self.perform(command)) {
                    return Ok(());
                }
                ui.show(&self.model, Instant::now())?;
                next_picture = Instant::now() + PICTURE;
            }
        }
    }

    fn handle(&mut self, event: Event) -> Option<Command> {
        let now = Instant::now();
        match &event {
            Event::News(News::Formed(layout)) => {
                if let Err(error) = observer::start(layout, &self.tell) {
                    self.model.handle(now, Event::Told(format!("{error:#}")));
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

    /// What the clock asks for: the end, or the next fault.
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

    /// True: the show is over.
    fn perform(&self, command: Command) -> bool {
        match command {
            Command::Order(order) => self.controller.order(order),
            Command::Browse(url) => browse(url, self.tell.clone()),
            Command::End => return true,
        }
        false
    }
}

/// Opens a browser where there is a desktop, and says so where there is none.
fn browse(url: String, tell: Sender<Event>) {
    std::thread::spawn(move || {
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| is_set(name));
        let program = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let mut command = std::process::Command::new(program);
        command.arg(&url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let opened = (desktop || cfg!(target_os = "macos"))
            && command.status().is_ok_and(|status| status.success());
        let text = match opened {
            true => format!("{url} is open in your browser; the login stands below"),
            false => format!("no browser here: open {url} with the login below"),
        };
        let _ = tell.send(Event::Told(text));
    });
}

/// Ctrl-C, SIGTERM and a closed terminal end the demo in order; a second one, without waiting for
/// messages under way; a third one ends this process whatever it does, and the nodes with it.
fn end_on_signal(tell: Sender<Event>) -> anyhow::Result<()> {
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
                if count == SIGNALS_MAX || tell.send(Event::Signal).is_err() {
                    let _ = ratatui::try_restore();
                    std::process::exit(1);
                }
            }
        });
    };
    thread.spawn(watch).context("the system refuses a thread")?;
    Ok(())
}
