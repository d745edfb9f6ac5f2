//! Renders the model as a full-screen terminal UI.

use std::time::{Duration, Instant};

use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType, Paragraph, Sparkline, Wrap};

use crate::layout::{NAMES, NODES, NodeIndex};
use crate::model::{Model, NodeState, Phase};
use crate::proxies::THIN_KB_PER_S;

/// The smallest terminal that shows everything.
const WIDTH_MIN: u16 = 80;
const HEIGHT_MIN: u16 = 22;
/// Width of the column that shows the links between the clusters.
const LINKS_WIDTH: u16 = 20;
/// Width of the label and counters to the left of a rate chart.
const RATE_WIDTH: u16 = 34;

/// Returns an error message if the terminal is too small.
pub(crate) fn too_small(width: u16, height: u16) -> Option<String> {
    (width < WIDTH_MIN || height < HEIGHT_MIN).then(|| {
        format!(
            "the terminal has {width}x{height} characters and the demo needs \
             {WIDTH_MIN}x{HEIGHT_MIN}: enlarge it, or use --plain"
        )
    })
}

pub(crate) fn draw(frame: &mut Frame<'_>, model: &Model, now: Instant) {
    let area = frame.area();
    if let Some(text) = too_small(area.width, area.height) {
        frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: true }), area);
        return;
    }
    let rows = [1, 5, 6].map(Constraint::Length);
    let rows = rows.into_iter().chain([Constraint::Min(3), Constraint::Length(2)]);
    let [title, clusters, messages, lines, keys] = Layout::vertical(rows).areas(area);
    draw_title(frame, title, model, now);
    let columns = [Constraint::Fill(1), Constraint::Length(LINKS_WIDTH), Constraint::Fill(1)];
    let [east, links, west] = Layout::horizontal(columns).areas(clusters);
    draw_cluster(frame, east, model, 0);
    draw_links(frame, links, model);
    draw_cluster(frame, west, model, 1);
    draw_messages(frame, messages, model, now);
    draw_lines(frame, lines, model);
    draw_keys(frame, keys, model);
}

fn clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

fn framed(title: String) -> Block<'static> {
    Block::bordered().border_type(BorderType::Rounded).title(title.bold())
}

fn draw_title(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Instant) {
    let name =
        Line::from(vec![" SpanMQ ".bold().reversed(), "  two clusters, linked both ways".into()]);
    frame.render_widget(name, area);
    let time = clock(now.saturating_duration_since(model.started));
    let state = match model.phase {
        Phase::Starting(step) => format!("{step} … {time} "),
        Phase::Running => format!("{time} "),
        Phase::Ending => "waiting for messages under way; q: quit now ".to_owned(),
    };
    frame.render_widget(Paragraph::new(state).alignment(Alignment::Right), area);
}

fn draw_cluster(frame: &mut Frame<'_>, area: Rect, model: &Model, cluster: usize) {
    let nodes = (0..NODES).map(|node| node_line(model, NodeIndex { cluster, node }));
    let (are_online, status) = model.fleet.status(cluster);
    let color = if are_online { Color::Green } else { Color::Yellow };
    let block =
        framed(format!(" {} ", NAMES[cluster])).title_bottom(format!(" {status} ").fg(color));
    frame.render_widget(Paragraph::new(nodes.collect::<Vec<_>>()).block(block), area);
}

fn node_line(model: &Model, place: NodeIndex) -> Line<'static> {
    let NodeIndex { cluster, node } = place;
    let view = &model.views[cluster];
    let (sign, color, word) = match model.nodes[cluster][node] {
        _ if model.layout.is_none() => ("◌", Color::Yellow, "starting"),
        NodeState::Killed => ("✗", Color::Red, "killed"),
        NodeState::Returning => ("◌", Color::Yellow, "starting"),
        NodeState::Running if view.leader == Some(node) => ("●", Color::Green, "leader"),
        NodeState::Running => ("●", Color::Green, "follower"),
    };
    let is_running = model.layout.is_some() && model.nodes[cluster][node] == NodeState::Running;
    let port = model.layout.as_ref().map_or(0, |layout| layout.mqtt[cluster][node]);
    let memory =
        view.memory[node].map_or(String::new(), |bytes| format!("{} MB", bytes / 1_000_000));
    let rest = if is_running { format!(":{port:<6}{memory:>6}") } else { String::new() };
    let marker = if model.selected == place { "▸" } else { " " };
    let line = Line::from(vec![
        marker.bold(),
        Span::styled(sign, Style::new().fg(color)),
        format!(" n{} {word:<9}", node + 1).into(),
        rest.dim(),
    ]);
    if model.selected == place { line.bold() } else { line }
}

fn draw_links(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let arrow = |right: bool| -> Span<'static> {
        match (model.is_cut, right) {
            (true, _) => "━━━━━━ ╳ ━━━━━━".red(),
            (false, true) if model.is_thin => "─────────────▶".yellow(),
            (false, false) if model.is_thin => "◀─────────────".yellow(),
            (false, true) => "━━━━━━━━━━━━━▶".green(),
            (false, false) => "◀━━━━━━━━━━━━━".green(),
        }
    };
    let state = |cluster: usize| {
        let state = &model.views[cluster].link;
        if state == "running" { state.clone().green() } else { state.clone().yellow() }
    };
    let middle = match model.is_cut {
        true => "cut".red(),
        false if model.is_thin => format!("{THIN_KB_PER_S} kB/s").yellow(),
        false => format!("{} routes", model.views[0].routes).dim(),
    };
    let lines: Vec<Line<'static>> = match model.layout {
        Some(_) => vec![
            state(0).into(),
            arrow(true).into(),
            middle.into(),
            arrow(false).into(),
            state(1).into(),
        ],
        None => Vec::new(),
    };
    frame.render_widget(Paragraph::new(lines).alignment(Alignment::Center), area);
}

fn draw_messages(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Instant) {
    let trucks = NAMES[model.fleet.cluster];
    let block = framed(format!(" trucks in {trucks} → services in {} ", NAMES[1]));
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let [published, crossed, latency, counters] =
        Layout::vertical([Constraint::Length(1); 4]).areas(inner);
    let numbers = &model.numbers;
    let rates = model.rates.iter().map(|(published, _)| *published).collect();
    draw_rate(frame, published, "published", numbers.published, rates, Color::Blue);
    let rates = model.rates.iter().map(|(_, crossed)| *crossed).collect();
    draw_rate(frame, crossed, model.fleet.delivered(), numbers.crossed, rates, Color::Green);
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1e3);
    let times = model
        .percentiles()
        .map(|[half, most]| format!(" latency     p50 {}   p99 {}", ms(half), ms(most)));
    frame.render_widget(Line::from(times.unwrap_or_else(|| " latency     –".to_owned())), latency);
    let lost = model.lost(now);
    let waiting = format!(" under way {:>6}     ", numbers.waiting);
    let lost_text = format!("lost {lost}");
    frame.render_widget(
        Line::from(vec![
            if numbers.waiting > 100 { waiting.yellow() } else { waiting.into() },
            if lost > 0 { lost_text.red().bold() } else { lost_text.into() },
            format!("     duplicated {}", numbers.duplicated).into(),
        ]),
        counters,
    );
}

/// Draws a rate chart, which fills from the left and then scrolls.
fn draw_rate(
    frame: &mut Frame<'_>,
    area: Rect,
    word: &str,
    count: u64,
    rates: Vec<u64>,
    color: Color,
) {
    let [text, curve] =
        Layout::horizontal([Constraint::Length(RATE_WIDTH), Constraint::Fill(1)]).areas(area);
    let rate = rates.last().copied().unwrap_or(0);
    frame.render_widget(Line::from(format!(" {word:<9} {count:>8}   {rate:>6}/s")), text);
    let from = rates.len().saturating_sub(usize::from(curve.width));
    let max = rates.iter().copied().max().unwrap_or(0);
    let line = Sparkline::default().data(&rates[from..]).max(max.max(1)).style(color);
    frame.render_widget(line, curve);
}

fn draw_lines(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let visible = usize::from(area.height.saturating_sub(2));
    let from = model.lines.len().saturating_sub(visible);
    let line = |(at, text): &(Duration, String)| {
        Line::from(vec![format!(" {:>5}  ", clock(*at)).dim(), text.clone().into()])
    };
    let lines: Vec<_> = model.lines.iter().skip(from).map(line).collect();
    let block = framed(" what happened ".to_owned());
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

fn draw_keys(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let help = |(key, what)| [format!(" {key} ").reversed(), format!("{what} ").into()];
    let keys = [
        ("↑↓ tab", "node"),
        ("k", "kill"),
        ("r", "restart"),
        ("c", "cut"),
        ("t", "thin"),
        ("h", "heal"),
        ("m", "move"),
        ("f", "trace"),
        ("q", "quit"),
    ];
    let keys = Line::from_iter(keys.into_iter().flat_map(help));
    let login = model.layout.as_ref().map_or(String::new(), |layout| {
        let port = layout.api[model.selected.cluster][model.selected.node];
        format!(" http://127.0.0.1:{port}   user admin   password {}", layout.password)
    });
    let web = Line::from_iter(help(("d", "web")).into_iter().chain([login.dim()]));
    frame.render_widget(Paragraph::new(vec![keys, web]), area);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Numbers;
    use crate::model::News;
    use crate::model::{ClusterView, Event, tests::running};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    fn shown(model: &Model, now: Instant, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, model, now)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn all_information_fits_the_minimum_terminal_size() {
        let t0 = Instant::now();
        let now = t0 + Duration::from_secs(75);
        let mut model = running(t0);
        let memory = [Some(15_000_000); 3];
        let view = ClusterView { leader: Some(1), memory, link: "running".into(), routes: 3 };
        model.handle(t0, Event::Seen(0, view));
        model.handle(t0, Event::News(News::Killed(NodeIndex { cluster: 1, node: 2 })));
        let numbers = Numbers {
            published: 9_000,
            crossed: 8_990,
            duplicated: 3,
            waiting: 7,
            ..Numbers::default()
        };
        model.handle(now, Event::Counted(numbers, vec![Duration::from_micros(620)]));
        let picture = shown(&model, now, WIDTH_MIN, HEIGHT_MIN);
        for text in [
            "us-east",
            "eu-west",
            "n2 leader",
            "15 MB",
            "n3 killed",
            "running",
            "9000",
            "8990",
            "120/s",
            "p50 0.62 ms",
            "p99 0.62 ms",
            "under way      7",
            "lost 0",
            "duplicated 3",
            "kill -9 n3 of eu-west",
            "1:15",
            "trucks online 0, wills 0",
            "move",
            "quit",
            "http://127.0.0.1:10 ",
            "password p",
        ] {
            assert!(picture.contains(text), "{text:?} is not in\n{picture}");
        }
    }

    #[test]
    fn screen_warns_when_the_link_is_cut_or_the_terminal_is_too_small() {
        let t0 = Instant::now();
        let mut model = running(t0);
        model.handle(t0, Event::News(News::Cut(true)));
        assert!(shown(&model, t0, 100, 30).contains("━ ╳ ━"));
        let picture = shown(&model, t0, 60, 10);
        assert!(picture.contains("60x10") && !picture.contains("us-east"), "{picture}");
    }
}
