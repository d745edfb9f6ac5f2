//! The results of `bench scale` as a table and as an SVG.

use std::fmt::Write as _;

use crate::ranking::grouped;
use crate::report::Numbers;

/// How many of the measured values of each run are plotted. Each gets its own chart, 300 SVG units
/// wide.
const PANELS: usize = 3;
const COLOURS: [&str; 2] = ["#0072b2", "#d55e00"];

/// The result of one run. Consecutive points with the same `sessions` value form a curve.
pub(crate) struct Point {
    pub(crate) sessions: &'static str,
    pub(crate) size: usize,
    pub(crate) numbers: Numbers,
}

fn names(points: &[Point]) -> Vec<&str> {
    points.iter().take(1).flat_map(|point| &point.numbers).map(|number| number.0).collect()
}

pub(crate) fn table(points: &[Point]) -> String {
    let names = names(points);
    let rule = "---|".repeat(names.len() + 2);
    let mut out = format!("| sessions | connections | {} |\n|{rule}\n", names.join(" | "));
    for Point { sessions, size, numbers } in points {
        let cells: Vec<String> = numbers.iter().map(|number| grouped(number.1)).collect();
        let _ = writeln!(out, "| {sessions} | {} | {} |", grouped(*size as f64), cells.join(" | "));
    }
    out
}

/// Plots the points. Both axes are linear and start at zero, so proportional growth is a straight
/// line.
pub(crate) fn svg(points: &[Point]) -> String {
    let mut out = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {} 230' font-family='sans-serif' \
         font-size='12' text-anchor='middle'>\n<rect width='100%' height='100%' fill='white'/>\n",
        PANELS * 300
    );
    for (column, name) in names(points).into_iter().take(PANELS).enumerate() {
        let _ = writeln!(out, "<g transform='translate({} 180)'>", column * 300 + 60);
        let _ = writeln!(out, "<text x='100' y='-160' font-weight='bold'>{name}</text>");
        let _ = writeln!(out, "{}</g>", panel(points, column));
    }
    out + "</svg>\n"
}

/// Plots one measured value of all runs in an area 200 wide and 140 high, with the origin at the
/// lower left.
fn panel(points: &[Point], column: usize) -> String {
    let right = points.iter().map(|point| point.size as f64).fold(1.0, f64::max);
    let top = points.iter().map(|point| point.numbers[column].1).fold(f64::EPSILON, f64::max);
    let mut out = "<text x='100' y='36'>connections</text>\n".to_owned();
    for part in [0.0, 0.5, 1.0] {
        let (x, y, value) = (part * 200.0, part * -140.0, grouped(part * top));
        let _ = writeln!(out, "<path d='M0 {y}h200' stroke='#ddd'/>");
        let _ = writeln!(out, "<text x='-8' y='{y}' dy='4' text-anchor='end'>{value}</text>");
        let _ = writeln!(out, "<text x='{x}' y='18'>{}</text>", grouped(part * right));
    }
    let curves = points.chunk_by(|a, b| a.sessions == b.sessions);
    for ((curve, colour), legend) in curves.zip(COLOURS).zip([65, 125]) {
        let mut line = String::new();
        for point in curve {
            let x = point.size as f64 / right * 200.0;
            let y = point.numbers[column].1 / top * -140.0;
            let _ = write!(line, "{x:.0},{y:.0} ");
            let _ = writeln!(out, "<circle cx='{x:.0}' cy='{y:.0}' r='3' fill='{colour}'/>");
        }
        let name = curve[0].sessions;
        let _ = writeln!(out, "<polyline points='{line}' fill='none' stroke='{colour}'/>");
        let _ = writeln!(out, "<text x='{legend}' y='-146' fill='{colour}'>{name}</text>");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_becomes_a_table_row_and_a_curve_point() {
        let points = [("clean", 1_000, 5.0), ("clean", 2_000, 10.0), ("persistent", 2_000, 20.0)]
            .map(|(sessions, size, value)| Point { sessions, size, numbers: vec![("MB", value)] });
        assert!(table(&points).contains("| MB |\n|---|---|---|\n| clean | 1,000 | 5 |\n"));
        let svg = svg(&points);
        assert!(svg.contains("'100,-35 200,-70 '") && svg.contains("'200,-140 '"), "{svg}");
    }
}
