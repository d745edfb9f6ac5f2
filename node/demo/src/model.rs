//! What the demo shows, and what a key or a piece of news makes of it. No I/O and no clock: the
//! screen and the plain lines are drawn from this, and its commands are performed by others.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::layout::{Layout, NAMES, NODES, NodeIndex};
use crate::ledger::Numbers;
use crate::proxies::THIN_KB_PER_S;

/// Rates are those of the last second; so many of them are kept for the curves.
const SECONDS_KEPT: usize = 240;
/// Latencies of this time make the percentiles.
const LATENCY_WINDOW: Duration = Duration::from_secs(5);
const LINES_KEPT: usize = 100;
/// What waits for longer than the ledger's limit is lost only when everything has been whole for so
/// long; until then it waits for something that is killed or cut.
const SETTLED: Duration = Duration::from_secs(10);

/// What reaches the model.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    News(News),
    /// How a cluster sees itself.
    Seen(usize, ClusterView),
    /// What the ledger says; comes several times a second.
    Counted(Numbers, Vec<Duration>),
    Key(Key),
    /// Ctrl-C, SIGTERM, a closed terminal.
    Signal,
    /// What somebody else wants to have said.
    Told(String),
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
    Dashboard,
    Quit,
}

/// What the model wants done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Order(Order),
    /// Shows this address in a browser.
    Browse(String),
    /// Leaves the show.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting(&'static str),
    Running,
    Ending,
}

/// A cluster in the words of its own API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    pub(crate) leader: Option<usize>,
    /// Resident bytes of each node.
    pub(crate) memory: [Option<u64>; NODES],
    /// State of its link to the other cluster.
    pub(crate) link: String,
    /// Filters that the other cluster wants.
    pub(crate) routes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    Running,
    Killed,
    Returning,
}

/// Latencies of one look at the ledger.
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
    pub(crate) numbers: Numbers,
    /// Published and crossed, second by second.
    pub(crate) rates: VecDeque<(u64, u64)>,
    /// What happened, and when.
    pub(crate) lines: VecDeque<(Duration, String)>,
    /// Lines that were ever written; the plain output prints the new ones.
    pub(crate) lines_written: usize,
    pub(crate) failure: Option<String>,
    /// Whether every message is waited for at the end.
    pub(crate) thorough: bool,
    latencies: VecDeque<Latencies>,
    second: (Instant, Numbers),
    whole_since: Option<Instant>,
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
            numbers: Numbers::default(),
            rates: VecDeque::new(),
            lines: VecDeque::new(),
            lines_written: 0,
            failure: None,
            thorough: false,
            latencies: VecDeque::new(),
            second: (now, Numbers::default()),
            whole_since: None,
        }
    }

    /// Takes an event in and says what is to be done.
    pub(crate) fn handle(&mut self, now: Instant, event: Event) -> Option<Command> {
        match event {
            Event::News(news) => return self.hear(now, news),
            Event::Seen(cluster, view) => self.views[cluster] = view,
            Event::Counted(numbers, latencies) => self.count(now, numbers, latencies),
            Event::Key(Key::Quit) | Event::Signal => return Some(self.leave(false)),
            Event::Key(key) if self.phase == Phase::Running => return self.press(now, key),
            Event::Key(_) => {}
            Event::Told(text) => self.say(now, text),
        }
        None
    }

    /// The end of the show: at once when it has not begun or is ending already.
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
            Key::Quit => return None,
        };
        self.order(now, order).map(Command::Order)
    }

    /// Notes an order that changes something; none for one that would not.
    pub(crate) fn order(&mut self, now: Instant, order: Order) -> Option<Order> {
        match order {
            Order::Kill(place) if self.state(place) != NodeState::Running => return None,
            Order::Restart(place) if self.state(place) != NodeState::Killed => return None,
            Order::Cut(cut) if cut == self.is_cut => return None,
            Order::Restart(place) => {
                *self.state_mut(place) = NodeState::Returning;
                self.say(now, format!("starting {place} again"));
            }
            _ => {}
        }
        Some(order)
    }

    /// The selected node, if it is dead, else any other that is.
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

    fn hear(&mut self, now: Instant, news: News) -> Option<Command> {
        match news {
            News::Step(step) => {
                if matches!(self.phase, Phase::Starting(_)) {
                    self.phase = Phase::Starting(step);
                }
                self.say(now, step.to_owned());
            }
            News::Formed(layout) => self.layout = Some(layout),
            News::Ready => {
                self.phase = Phase::Running;
                self.say(now, "linked both ways; trucks publish, services listen".to_owned());
            }
            News::Killed(place) => {
                *self.state_mut(place) = NodeState::Killed;
                self.say(now, format!("kill -9 {place}"));
            }
            News::Back(place) => {
                *self.state_mut(place) = NodeState::Running;
                self.say(now, format!("{place} is back"));
            }
            News::Away(place, why) => {
                *self.state_mut(place) = NodeState::Killed;
                self.say(now, format!("{place} does not come back: {why}"));
            }
            News::Cut(cut) => {
                self.is_cut = cut;
                let what = if cut { "the link is cut" } else { "the link is whole again" };
                self.say(now, what.to_owned());
            }
            News::Thin(is_thin) => {
                self.is_thin = is_thin;
                let thin = format!("the line carries {THIN_KB_PER_S} kB/s; the rest waits on disk");
                self.say(now, if is_thin { thin } else { "the line is fast again".to_owned() });
            }
            News::Finished => return Some(Command::End),
            News::Failed(why) => {
                self.failure = Some(why);
                return Some(Command::End);
            }
        }
        let whole = !self.is_cut && !self.is_thin && self.first_killed().is_none();
        self.whole_since = whole.then(|| self.whole_since.unwrap_or(now));
        None
    }

    fn say(&mut self, now: Instant, text: String) {
        self.lines.push_back((now.saturating_duration_since(self.started), text));
        self.lines_written += 1;
        if self.lines.len() > LINES_KEPT {
            self.lines.pop_front();
        }
    }

    fn count(&mut self, now: Instant, numbers: Numbers, latencies: Vec<Duration>) {
        if self.numbers.crossed == 0 && numbers.crossed > 0 {
            let after = now.saturating_duration_since(self.started).as_secs_f64();
            self.say(now, format!("the first message has crossed, {after:.1} s after the start"));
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

    /// Acknowledged messages that will not come any more, as far as can be told.
    pub(crate) fn lost(&self, now: Instant) -> u64 {
        let settled = |since| now.saturating_duration_since(since) > SETTLED;
        if self.whole_since.is_some_and(settled) { self.numbers.overdue } else { 0 }
    }

    /// Half and 99 % of the messages of the last seconds took no longer than this.
    pub(crate) fn percentiles(&self) -> Option<[Duration; 2]> {
        let mut all: Vec<Duration> =
            self.latencies.iter().flat_map(|(_, some)| some).copied().collect();
        all.sort_unstable();
        let last = all.len().checked_sub(1)?;
        Some([50, 99].map(|percent| all[(all.len() * percent / 100).min(last)]))
    }

    /// What the whole run has shown. False: an acknowledged message got lost.
    pub(crate) fn verdict(&self) -> (bool, String) {
        let Numbers { published, acknowledged, crossed, duplicated, waiting, .. } = self.numbers;
        let words = match (waiting, self.thorough) {
            (0, _) => "nothing that was acknowledged got lost".to_owned(),
            (lost, true) => format!("{lost} acknowledged messages did NOT arrive"),
            (some, false) => {
                format!("{some} acknowledged ones were still held for what was killed, cut or busy")
            }
        };
        let text = format!(
            "{published} published, {acknowledged} acknowledged, {crossed} crossed, {duplicated} \
             duplicates: {words}"
        );
        (waiting == 0 || !self.thorough, text)
    }
}

#[cfg(test)]
#[path = "model_tests.rs"]
pub(crate) mod tests;

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Kill(NodeIndex),
    Restart(NodeIndex),
    /// Cuts (true) or heals the link.
    Cut(bool),
    /// Limits the bandwidth of the link (true), or ends that.
    Thin(bool),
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
    Killed(NodeIndex),
    Back(NodeIndex),
    /// A node does not come back, and why.
    Away(NodeIndex, String),
    Cut(bool),
    Thin(bool),
    /// The traffic has ended.
    Finished,
    /// It cannot go on.
    Failed(String),
}
