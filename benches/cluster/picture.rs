//! Draws the results of quorumd and its peers side by side, as an SVG.

use std::fmt::Write;

use crate::report::number;
use crate::results::Results;
use crate::rows::{Better, Row};
use crate::system::System;

/// The systems that have a bar, from the top, with their classes in [`STYLE`].
const SYSTEMS: [(System, &str); 3] =
    [(System::Quorumd, "quorumd"), (System::Etcd, "etcd"), (System::ZooKeeper, "zookeeper")];

const WIDTH: f64 = 820.0;
const MARGIN: f64 = 24.0;
/// Distance of the bars from the left side.
const BARS: f64 = 380.0;
/// Length of the longest bar of a row.
const BAR: f64 = 330.0;

/// The picture has its own background, so that it can be read on any page. It is dark if the
/// reader's system is.
const STYLE: &str = "\
svg { font: 14px system-ui, sans-serif }
.page { fill: #ffffff } .text { fill: #1f2328 } .faint { fill: #59636e; font-size: 12px }
.quorumd { fill: #1f77d0 } .etcd { fill: #b9c0c8 } .zookeeper { fill: #6b7580 }
.limit { fill: #d1570b }
@media (prefers-color-scheme: dark) {
  .page { fill: #151b23 } .text { fill: #f0f6fc } .faint { fill: #9198a1 }
  .quorumd { fill: #4c9cf0 } .etcd { fill: #565e68 } .zookeeper { fill: #a3abb5 }
  .limit { fill: #f0883e }
}
";

/// Returns the picture, with a warning below the bars if there is one.
pub fn draw(rows: &[Row], results: &Results, warning: Option<&str>) -> String {
    let (mut text, mut y) = (String::new(), 36.0);
    legend(&mut text, results, y);
    let titles = [(Better::Higher, "Longer is better"), (Better::Lower, "Shorter is better")];
    for (better, title) in titles {
        y += 40.0;
        write(&mut text, "faint", BARS, y, title);
        for row in rows.iter().filter(|row| row.drawn && row.figure.better() == better) {
            y = bars(&mut text, row, results, y + 14.0);
        }
    }
    if let Some(warning) = warning {
        y += 32.0;
        write(&mut text, "limit", MARGIN, y, warning);
    }
    let height = y + MARGIN;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\">\n\
         <style>\n{STYLE}</style>\n\
         <rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\" rx=\"8\"/>\n{text}</svg>\n"
    )
}

fn legend(text: &mut String, results: &Results, y: f64) {
    let measured = SYSTEMS.into_iter().filter(|(system, _)| results.outcomes.contains_key(system));
    let systems = measured.map(|(system, class)| (system.name(), class, 12.0));
    let mut x = MARGIN;
    for (name, class, width) in systems.chain([("physical limit", "limit", 3.0)]) {
        rectangle(text, class, [x, y - 11.0, width, 12.0]);
        write(text, "text", x + width + 6.0, y, name);
        x += 120.0;
    }
}

/// Draws the medians of one row from `top` down, and returns the lower edge of the last bar.
fn bars(text: &mut String, row: &Row, results: &Results, top: f64) -> f64 {
    let medians = SYSTEMS.map(|(system, class)| (class, results.of(system, row).median()));
    let scale = BAR / medians.iter().fold(0.0, |longest, (_, value)| value.max(longest));
    let mut y = top;
    for (class, value) in medians.into_iter().filter(|(_, value)| !value.is_nan()) {
        rectangle(text, class, [BARS, y, value * scale, 12.0]);
        let label = format!("{} {}", number(value), row.figure.unit());
        write(text, "faint", BARS + value * scale + 6.0, y + 11.0, &label);
        y += 13.0;
    }
    write(text, "text", MARGIN, (top + y) / 2.0 + 4.0, &row.name);
    let limit = results.limit(row).median();
    if !limit.is_nan() {
        rectangle(text, "limit", [BARS + limit * scale, top - 2.0, 3.0, y - top + 3.0]);
    }
    y
}

fn rectangle(text: &mut String, class: &str, [x, y, width, height]: [f64; 4]) {
    let _ = writeln!(
        text,
        "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{height}\"/>"
    );
}

fn write(text: &mut String, class: &str, x: f64, y: f64, content: &str) {
    let _ = writeln!(text, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y}\">{content}</text>");
}
