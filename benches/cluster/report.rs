//! Prints results as a Markdown table.

/// Returns a table. The first two columns are aligned to the left, and the numbers to the right.
pub fn table(headers: &[String], lines: &[Vec<String>]) -> String {
    let all = || lines.iter().map(Vec::as_slice).chain([headers]);
    let width = |column: usize| all().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..headers.len()).map(width).collect();
    let line = |cells: &[String]| {
        let padded = cells.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if column < 2 { format!("| {cell:<width$} ") } else { format!("| {cell:>width$} ") }
        });
        padded.collect::<String>() + "|\n"
    };
    let rule = widths.iter().enumerate().map(|(column, width)| {
        let end = if column < 2 { '-' } else { ':' };
        format!("|{:-<1$}{end}", "", width + 1)
    });
    let rule = rule.collect::<String>() + "|\n";
    line(headers) + &rule + &lines.iter().map(|cells| line(cells)).collect::<String>()
}

/// Returns a number with about three digits, or nothing for NaN.
pub fn number(value: f64) -> String {
    if value.is_nan() {
        return String::new();
    }
    let whole = value.round() as i64;
    match value.abs() {
        1_000_000.0.. => format!("{},{:03}", number((whole / 1_000) as f64), whole % 1_000),
        1_000.0.. => format!("{},{:03}", whole / 1_000, whole % 1_000),
        100.0.. => whole.to_string(),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
