//! The table that closes `cargo xtask bench headline`.

use super::parts::Row;
use std::fmt::Write as _;
use test_artifacts::{Bound, Figure};

const HEADINGS: [&str; 5] = ["Measurement", "Result", "Peer", "Ratio", "Target"];

#[derive(Default)]
pub(super) struct Table {
    rows: Vec<(Row, Option<Figure>)>,
}

impl Table {
    /// Adds the rows of one benchmark. A figure that lacks its peer's value counts as not measured.
    pub(super) fn add(&mut self, rows: Vec<Row>, figures: &[Figure]) {
        for row in rows {
            let figure =
                figures.iter().find(|figure| figure.key == row.key && figure.peer.is_some() == row.peer.is_some());
            self.rows.push((row, figure.cloned()));
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.rows.iter().all(|(_, figure)| figure.is_some())
    }

    /// Returns the table in Markdown, with aligned columns.
    pub(super) fn render(&self) -> String {
        let mut lines = vec![HEADINGS.map(str::to_owned), HEADINGS.map(|_| "---".to_owned())];
        lines.extend(self.rows.iter().map(|(row, figure)| cells(row, figure.as_ref())));
        let mut text = String::new();
        for line in &lines {
            for (column, cell) in line.iter().enumerate() {
                let width = lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default();
                let _ = write!(text, "| {cell:width$} ");
            }
            text.push_str("|\n");
        }
        text
    }
}

fn cells(row: &Row, figure: Option<&Figure>) -> [String; 5] {
    let Some(figure) = figure else {
        return [row.label.as_str(), "NOT MEASURED", "", "", ""].map(str::to_owned);
    };
    let peer = row.peer.zip(figure.peer).map(|(name, value)| format!("{name}: {}", number(value)));
    let ratio = figure.ratio().map(|ratio| format!("{} ×", number(ratio)));
    let mut target = match figure.target {
        None => String::new(),
        Some(Bound::AtLeast(minimum)) => format!("at least {minimum}"),
        Some(Bound::AtMost(maximum)) => format!("at most {maximum}"),
        Some(Bound::RatioAtMost(maximum)) => format!("at most {maximum} ×"),
    };
    if !figure.meets_target() {
        target.push_str(": MISSED");
    }
    [row.label.clone(), number(figure.value), peer.unwrap_or_default(), ratio.unwrap_or_default(), target]
}

/// Formats a count exactly, and any other value with about three digits.
fn number(value: f64) -> String {
    let decimals = match value.abs() {
        _ if value.fract() == 0.0 => 0,
        ..1.0 => 3,
        ..10.0 => 2,
        ..100.0 => 1,
        _ => 0,
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_targets_are_marked_and_leave_the_table_complete() {
        let rows = vec![Row::new("a", "Rate"), Row::new("b", "Time"), Row::new("c", "CPU").beside("etcd")];
        let figures = [
            Figure::new("c", 12.54).with_peer(100.0).with_target(Bound::RatioAtMost(0.1)),
            Figure::new("a", 3664.4).with_target(Bound::AtLeast(500.0)),
            Figure::new("b", 1.7).with_target(Bound::AtMost(0.4)),
        ];
        let mut table = Table::default();
        table.add(rows, &figures);
        let expected = "\
| Measurement | Result | Peer      | Ratio   | Target                |
| ---         | ---    | ---       | ---     | ---                   |
| Rate        | 3664   |           |         | at least 500          |
| Time        | 1.70   |           |         | at most 0.4: MISSED   |
| CPU         | 12.5   | etcd: 100 | 0.125 × | at most 0.1 ×: MISSED |
";
        assert_eq!(table.render(), expected);
        assert!(table.is_complete());
    }

    #[test]
    fn a_row_without_its_figure_or_its_peer_is_not_measured() {
        for figure in [Figure::new("other", 1.0).with_peer(1.0), Figure::new("a", 1.0)] {
            let mut table = Table::default();
            table.add(vec![Row::new("a", "CPU").beside("etcd")], &[figure]);
            assert!(table.render().contains("| CPU         | NOT MEASURED |"));
            assert!(!table.is_complete());
        }
    }
}
