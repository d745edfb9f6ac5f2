//! The table of `bench compare`: a row per figure, a column per broker, SpanMQ first.

use crate::report::{cell, median};

/// Whether a low or a high value of a figure is better.
#[derive(Clone, Copy)]
pub(crate) enum Best {
    Low,
    High,
}

pub(crate) fn header(brokers: &[String]) -> String {
    let rule = "---|".repeat(brokers.len() + 2);
    format!("| | {} | SpanMQ ÷ best other |\n|{rule}\n", brokers.join(" | "))
}

/// Formats one table row. `rounds` holds each broker's values, with NaN for a round without a
/// result; such a broker is not ranked. The first `builds` brokers are builds of SpanMQ. The last
/// column is the ratio of the first to the best other broker. It is inverted if high values are
/// better, so that above 1 always means that SpanMQ is worse.
pub(crate) fn row(label: &str, best: Best, builds: usize, rounds: Vec<Vec<f64>>) -> String {
    let whole = |all: Vec<f64>| if all.iter().any(|v| v.is_nan()) { f64::NAN } else { median(all) };
    let values: Vec<f64> = rounds.into_iter().map(whole).collect();
    let cost = |value: &f64| match best {
        Best::Low => *value,
        Best::High => value.recip(),
    };
    let least = |values: &[f64]| values.iter().map(cost).fold(f64::NAN, f64::min);
    let winner = least(&values[builds..]).min(cost(&values[0]));
    let show = |(column, value)| match cost(value) <= winner && !(1..builds).contains(&column) {
        true => format!("**{}**", grouped(*value)),
        false => grouped(*value),
    };
    let cells: Vec<String> = values.iter().enumerate().map(show).collect();
    let ratio = cost(&values[0]) / least(&values[builds..]);
    let ratio = if ratio.is_finite() { format!("{ratio:.2}") } else { "–".to_owned() };
    format!("| {label} | {} | {ratio} |\n", cells.join(" | "))
}

/// [`cell`] with commas between thousands.
pub(crate) fn grouped(value: f64) -> String {
    match value.round() as u64 {
        whole @ 1_000.. => format!("{},{:03}", grouped((whole / 1_000) as f64), whole % 1_000),
        _ => cell(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_median_is_shown_in_bold_when_lower_is_better() {
        let rounds = vec![vec![1.5, 90.0, 1.0], vec![6.0], vec![3.0]];
        assert_eq!(row("q0", Best::Low, 1, rounds), "| q0 | **1.50** | 6 | 3 | 0.50 |\n");
    }

    #[test]
    fn packaged_build_is_shown_but_not_ranked() {
        let rounds = vec![vec![4.0], vec![1.0], vec![2.0]];
        assert_eq!(row("r", Best::Low, 2, rounds), "| r | 4 | 1 | **2** | 2.00 |\n");
    }

    #[test]
    fn spanmq_rate_below_another_brokers_gives_a_ratio_above_one() {
        let rounds = vec![vec![501_000.0], vec![1_002_000.0], vec![7.0]];
        assert_eq!(row("r", Best::High, 1, rounds), "| r | 501,000 | **1,002,000** | 7 | 2.00 |\n");
    }

    #[test]
    fn broker_without_a_result_in_one_benchmark_round_is_not_ranked() {
        let rounds = vec![vec![4.0], vec![1.0, 1.0, f64::NAN], vec![2.0]];
        assert_eq!(row("r", Best::Low, 1, rounds), "| r | 4 | – | **2** | 2.00 |\n");
    }

    #[test]
    fn row_shows_no_ratio_unless_spanmq_and_another_broker_both_have_results() {
        assert_eq!(row("r", Best::Low, 1, vec![vec![], vec![2.0]]), "| r | – | **2** | – |\n");
        assert_eq!(row("r", Best::Low, 1, vec![vec![2.0]]), "| r | **2** | – |\n");
    }
}
