//! Collects the figures of each size, and prints them side by side.

use std::time::Duration;

use crate::report;

/// One measured value.
pub struct Figure {
    name: String,
    unit: &'static str,
    value: f64,
}

/// The figures of one size. All sizes have the same figures in the same order, up to a failure.
pub struct Column {
    pub hosts: usize,
    figures: Vec<Figure>,
}

impl Figure {
    pub fn new(name: &str, unit: &'static str, value: f64) -> Self {
        Self { name: name.to_owned(), unit, value }
    }

    pub fn millis(name: &str, time: Duration) -> Self {
        Self::new(name, "ms", time.as_secs_f64() * 1e3)
    }
}

impl Column {
    pub fn new(hosts: usize) -> Self {
        Self { hosts, figures: Vec::new() }
    }

    pub fn add(&mut self, phase: &str, figures: Vec<Figure>) {
        let rename =
            |figure: Figure| Figure { name: format!("{phase}: {}", figure.name), ..figure };
        self.figures.extend(figures.into_iter().map(rename));
    }

    fn value(&self, row: usize) -> f64 {
        self.figures.get(row).map_or(f64::NAN, |figure| figure.value)
    }
}

/// Returns a table with a column for each size, and the ratio of the last size to the first. A cost
/// grows faster than the number of hosts if its ratio is above the one in the heading.
pub fn table(columns: &[Column]) -> String {
    let (Some(first), Some(last)) = (columns.first(), columns.last()) else { return String::new() };
    let is_comparison = columns.len() > 1;
    let mut headers = vec![String::new(), "unit".to_owned()];
    headers.extend(columns.iter().map(|column| format!("{} hosts", column.hosts)));
    if is_comparison {
        headers.push(format!("ratio (hosts: {:.1})", last.hosts as f64 / first.hosts as f64));
    }
    let line = |(row, figure): (usize, &Figure)| {
        let mut cells = vec![figure.name.clone(), figure.unit.to_owned()];
        cells.extend(columns.iter().map(|column| report::number(column.value(row))));
        if is_comparison {
            let ratio = last.value(row) / first.value(row);
            cells.push(if ratio.is_finite() { report::number(ratio) } else { String::new() });
        }
        cells
    };
    report::table(&headers, &first.figures.iter().enumerate().map(line).collect::<Vec<_>>())
}
