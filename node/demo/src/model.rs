//! The demo's displayed state, and how key presses and controller reports change it. It does no I/O
//! and reads no clock: the UI renders it, and the caller executes its commands.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::fleet::{Fleet, Report};
use crate::layout::{Layout, NAMES, NODES, NodeIndex};
use crate::ledger::Numbers;
use crate::proxies::THIN_KB_PER_S;
use crate::trace::TRUCK;

/// The number of per-second rate samples kept for the charts.
const SECONDS_KEPT: usize = 240;
/// The time window over which latency percentiles are computed.
const LATENCY_WINDOW: Duration = Duration::from_secs(5);
const LINES_KEPT: usize = 100;
/// Acknowledged messages that are overdue at the subscriber count as lost only after all nodes and
/// the link have been healthy for this long. Until then, they may just be delayed by a killed node
/// or a cut link.
const SETTLED: Duration = Duration::from_secs(10);

/// An input to the model.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    News(News),
    /// The status that the cluster with this index reports through its API.
    Seen(usize, ClusterView),
    /// The current message counters and the newly measured latencies. Sent several times per
    /// second.
    Counted(Numbers, Vec<Duration>),
    Fleet(Report),
    Key(Key),
    /// A request to quit: Ctrl-C, SIGTERM or a closed terminal.
    Signal,
    /// A line of text to add to the event log.
    Notice(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Key {
    OtherCluster,
    Up,
    Down,
    Kill,
    Restart,
    Cut,
    Thin,
    Heal,
    Move,
    Trace,
    Dashboard,
    Quit,
}

/// An action that the model asks its caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Order(Order),
    /// Opens this URL in a browser.
    Browse(String),
    /// Exits the demo.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting(&'static str),
    Running,
    Ending,
}

/// A cluster's status, as reported by its API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    pub(crate) leader: Option<usize>,
    /// Resident bytes of each node.
    pub(crate) memory: [Option<u64>; NODES],
    /// The status of the cluster's link to the other cluster.
    pub(crate) link: String,
    /// The number of routes learnt from the other cluster.
    pub(crate) routes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    Running,
    Killed,
    Returning,
}

/// A batch of message latencies, with the time at which it was collected.
type Latencies = (Instant, Vec<Duration>);

#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) started: Instant,
    pub(crate) phase: Phase,
    pub(crate) layout: Option<Layout>,
    pub(crate) nodes: [[NodeState; NODES]; 2],
    pub(crate) views: [ClusterView; 2],
    pub(crate) is_cut: bool,
    pub(crate) is_thin: bool,
    pub(crate) selected: NodeIndex,
    pub(crate) fleet: Fleet,
    pub(crate) numbers: Numbers,
    /// The rates of published and delivered messages, one sample per second.
    pub(crate) rates: VecDeque<(u64, u64)>,
    /// The event log, with each entry's time since the start.
    pub(crate) lines: VecDeque<(Duration, String)>,
    /// The total number of log lines so far. The plain output uses it to print only new lines.
    pub(crate) lines_written: usize,
    pub(crate) failure: Option<String>,
    /// Whether the demo waits for all acknowledged messages to arrive before it ends.
    pub(crate) thorough: bool,
    is_tracing: bool,
    latencies: VecDeque<Latencies>,
    second: (Instant, Numbers),
    healthy_since: Option<Instant>,
}

impl Model {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            phase: Phase::Starting("starting"),
            layout: None,
            nodes: [[NodeState::Running; NODES]; 2],
            views: Default::default(),
            is_cut: false,
            is_thin: false,
            selected: NodeIndex { cluster: 1, node: 0 },
            fleet: Fleet::default(),
            numbers: Numbers::default(),
            rates: VecDeque::new(),
            lines: VecDeque::new(),
            lines_written: 0,
            failure: None,
            thorough: false,
            is_tracing: false,
            latencies: VecDeque::new(),
            second: (now, Numbers::default()),
            healthy_since: None,
        }
    }

    /// Applies an event, and returns the command to execute, if any.
    pub(crate) fn handle(&mut self, now: Instant, event: Event) -> Option<Command> {
        match event {
            Event::News(news) => return self.handle_news(now, news),
            Event::Seen(cluster, view) => self.views[cluster] = view,
            Event::Counted(numbers, latencies) => self.count(now, numbers, latencies),
            Event::Fleet(report) => {
                self.fleet.handle(report).into_iter().for_each(|line| self.log(now, line));
            }
            Event::Key(Key::Quit) | Event::Signal => return Some(self.leave(false)),
            Event::Key(key) if self.phase == Phase::Running => return self.press(now, key),
            Event::Key(_) => {}
            Event::Notice(text) => self.log(now, text),
        }
        None
    }

    /// Begins to shut the demo down. Exits immediately if it is still starting or already ending.
    pub(crate) fn leave(&mut self, thorough: bool) -> Command {
        if self.phase != Phase::Running {
            return Command::End;
        }
        self.phase = Phase::Ending;
        self.thorough = thorough;
        Command::Order(Order::Finish { thorough })
    }

    fn press(&mut self, now: Instant, key: Key) -> Option<Command> {
        let NodeIndex { cluster, node } = self.selected;
        let order = match key {
            Key::OtherCluster => {
                self.selected.cluster = 1 - cluster;
                return None;
            }
            Key::Up => {
                self.selected.node = node.saturating_sub(1);
                return None;
            }
            Key::Down => {
                self.selected.node = (node + 1).min(NODES - 1);
                return None;
            }
            Key::Dashboard => return self.browse(),
            Key::Kill => Order::Kill(self.selected),
            Key::Restart => Order::Restart(self.first_killed()?),
            Key::Cut => Order::Cut(true),
            Key::Thin => Order::Thin(!self.is_thin),
            Key::Heal if self.is_thin && !self.is_cut => Order::Thin(false),
            Key::Heal => Order::Cut(false),
            Key::Move => Order::PrepareMove(1 - self.fleet.cluster),
            Key::Trace => Order::Trace,
            Key::Quit => return None,
        };
        self.order(now, order).map(Command::Order)
    }

    /// Records and returns an instruction for the controller thread, or returns `None` if it would
    /// change nothing, such as killing a dead node.
    pub(crate) fn order(&mut self, now: Instant, order: Order) -> Option<Order> {
        match order {
            Order::Kill(place) if self.state(place) != NodeState::Running => return None,
            Order::Restart(place) if self.state(place) != NodeState::Killed => return None,
            Order::Cut(cut) if cut == self.is_cut => return None,
            Order::Restart(place) => {
                *self.state_mut(place) = NodeState::Returning;
                self.log(now, format!("restarting {place}"));
            }
            Order::PrepareMove(_) if self.fleet.is_move_pending => return None,
            Order::PrepareMove(cluster) => {
                self.fleet.is_move_pending = true;
                let name = NAMES[cluster];
                self.log(now, format!("moving the trucks to {name}; they send no DISCONNECT"));
            }
            Order::Trace if self.is_tracing => return None,
            Order::Trace => {
                self.is_tracing = true;
                self.log(now, format!("following a message: spanmq trace --client {TRUCK}"));
            }
            _ => {}
        }
        Some(order)
    }

    /// The selected node if it is killed, or else any other killed node.
    fn first_killed(&self) -> Option<NodeIndex> {
        let all = (0..NAMES.len()).flat_map(|c| (0..NODES).map(move |n| (c, n)));
        let all = all.map(|(cluster, node)| NodeIndex { cluster, node });
        std::iter::once(self.selected).chain(all).find(|p| self.state(*p) == NodeState::Killed)
    }

    fn browse(&self) -> Option<Command> {
        let cluster = self.selected.cluster;
        let ports = self.layout.as_ref()?.api[cluster];
        let alive = (0..NODES).find(|n| self.nodes[cluster][*n] == NodeState::Running)?;
        Some(Command::Browse(format!("http://127.0.0.1:{}", ports[alive])))
    }

    fn state(&self, place: NodeIndex) -> NodeState {
        self.nodes[place.cluster][place.node]
    }

    fn state_mut(&mut self, place: NodeIndex) -> &mut NodeState {
        &mut self.nodes[place.cluster][place.node]
    }

    fn handle_news(&mut self, now: Instant, news: News) -> Option<Command> {
        match news {
            News::Step(step) => {
                if matches!(self.phase, Phase::Starting(_)) {
                    self.phase = Phase::Starting(step);
                }
                self.log(now, step.to_owned());
            }
            News::Formed(layout) => self.layout = Some(layout),
            News::Ready => {
                self.phase = Phase::Running;
                self.log(now, "linked both ways; trucks publish, services listen".to_owned());
            }
            News::Killed(place) => {
                *self.state_mut(place) = NodeState::Killed;
                self.log(now, format!("kill -9 {place}"));
            }
            News::Restarted(place) => {
                *self.state_mut(place) = NodeState::Running;
                self.log(now, format!("{place} is back"));
            }
            News::RestartFailed(place, why) => {
                *self.state_mut(place) = NodeState::Killed;
                self.log(now, format!("{place} failed to restart: {why}"));
            }
            News::Cut(cut) => {
                self.is_cut = cut;
                let what = if cut { "the link is cut" } else { "the link is restored" };
                self.log(now, what.to_owned());
            }
            News::Thin(is_thin) => {
                self.is_thin = is_thin;
                self.log(now, thin_line(is_thin));
            }
            News::Traced(lines) => {
                self.is_tracing = false;
                lines.into_iter().for_each(|line| self.log(now, line));
            }
            News::MayMove(cluster) => {
                (self.fleet.cluster, self.fleet.is_move_pending) = (cluster, false);
                return Some(Command::Order(Order::Move(cluster)));
            }
            News::MoveFailed(why) => {
                self.fleet.is_move_pending = false;
                self.log(now, format!("the trucks stay: {why}"));
            }
            News::Finished => return Some(Command::End),
            News::Failed(why) => {
                self.failure = Some(why);
                return Some(Command::End);
            }
        }
        let is_healthy = !self.is_cut && !self.is_thin && self.first_killed().is_none();
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(now));
        None
    }

    fn log(&mut self, now: Instant, text: String) {
        self.lines.push_back((now.saturating_duration_since(self.started), text));
        self.lines_written += 1;
        if self.lines.len() > LINES_KEPT {
            self.lines.pop_front();
        }
    }

    fn count(&mut self, now: Instant, numbers: Numbers, latencies: Vec<Duration>) {
        if self.numbers.crossed == 0 && numbers.crossed > 0 {
            let after = now.saturating_duration_since(self.started).as_secs_f64();
            self.log(now, format!("the first message has crossed, {after:.1} s after the start"));
        }
        self.numbers = numbers;
        self.latencies.push_back((now, latencies));
        let is_old = |(at, _): &Latencies| now.saturating_duration_since(*at) > LATENCY_WINDOW;
        while self.latencies.front().is_some_and(is_old) {
            self.latencies.pop_front();
        }
        if matches!(self.phase, Phase::Starting(_)) {
            self.second = (now, numbers);
        }
        let (since, before) = self.second;
        let seconds = now.saturating_duration_since(since).as_secs_f64();
        if seconds >= 1.0 {
            let rate = |now: u64, then: u64| ((now - then) as f64 / seconds).round() as u64;
            let published = rate(numbers.published, before.published);
            self.rates.push_back((published, rate(numbers.crossed, before.crossed)));
            self.second = (now, numbers);
        }
        if self.rates.len() > SECONDS_KEPT {
            self.rates.pop_front();
        }
    }

    /// The number of acknowledged messages that are presumed lost.
    pub(crate) fn lost(&self, now: Instant) -> u64 {
        let settled = |since| now.saturating_duration_since(since) > SETTLED;
        if self.healthy_since.is_some_and(settled) { self.numbers.overdue } else { 0 }
    }

    /// The p50 and p99 latencies within the latency window.
    pub(crate) fn percentiles(&self) -> Option<[Duration; 2]> {
        let mut all: Vec<Duration> =
            self.latencies.iter().flat_map(|(_, some)| some).copied().collect();
        all.sort_unstable();
        let last = all.len().checked_sub(1)?;
        Some([50, 99].map(|percent| all[(all.len() * percent / 100).min(last)]))
    }

    /// Whether the run succeeded (no acknowledged message was lost), and a summary line.
    pub(crate) fn verdict(&self) -> (bool, String) {
        let Numbers { published, acknowledged, crossed, duplicated, waiting, .. } = self.numbers;
        let words = match (waiting, self.thorough) {
            (0, _) => "nothing that was acknowledged got lost".to_owned(),
            (lost, true) => format!("{lost} acknowledged messages did NOT arrive"),
            (some, false) => {
                format!("{some} acknowledged messages were still queued because of a fault or load")
            }
        };
        let delivered = self.fleet.delivered();
        let text = format!(
            "{published} published, {acknowledged} acknowledged, {crossed} {delivered}, \
             {duplicated} duplicates: {words}"
        );
        (waiting == 0 || !self.thorough, text)
    }
}

fn thin_line(is_thin: bool) -> String {
    match is_thin {
        true => format!("the link is limited to {THIN_KB_PER_S} kB/s; the backlog goes to disk"),
        false => "the link is at full speed again".to_owned(),
    }
}

#[cfg(test)]
#[path = "model_tests.rs"]
pub(crate) mod tests;

/// An instruction for the controller thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Kill(NodeIndex),
    Restart(NodeIndex),
    /// Cuts (true) or heals the link.
    Cut(bool),
    /// Limits the bandwidth of the link (true), or removes the limit.
    Thin(bool),
    /// Waits until the trucks can log in at the cluster with this index.
    PrepareMove(usize),
    /// Moves the trucks to the cluster with this index.
    Move(usize),
    /// Traces one message.
    Trace,
    /// Stops the traffic. With `thorough`, repairs all faults first and waits for every message.
    Finish {
        thorough: bool,
    },
}

/// A report from the controller thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum News {
    /// The startup step that begins now.
    Step(&'static str),
    /// Both clusters have formed.
    Formed(Layout),
    /// The link is up, and the demo's simulated trucks are publishing.
    Ready,
    Killed(NodeIndex),
    Restarted(NodeIndex),
    /// A node failed to restart, with the reason.
    RestartFailed(NodeIndex, String),
    Cut(bool),
    Thin(bool),
    /// The trucks can log in at the cluster with this index.
    MayMove(usize),
    /// The trucks cannot move, with the reason.
    MoveFailed(String),
    /// The steps of a traced message, or why there are none.
    Traced(Vec<String>),
    /// The traffic has ended.
    Finished,
    /// A fatal error has ended the demo.
    Failed(String),
}
