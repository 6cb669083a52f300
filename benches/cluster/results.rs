//! Collects the values of all runs, and summarizes them as medians, ranges and ratios.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::machine::Sample;
use crate::report::{number, table};
use crate::rows::{Better, Row};
use crate::system::{Outcome, System};

const HEADERS: [&str; 11] = [
    "",
    "unit",
    "limit",
    "etcd",
    "ZooKeeper",
    "Redis, 1 server",
    "baseline",
    "quorumd",
    "× limit",
    "× better peer",
    "× baseline",
];

/// The results of all runs so far.
#[derive(Default)]
pub struct Results {
    /// The physical limit of a write in each run, in milliseconds.
    pub limits: Vec<Sample<f64>>,
    /// The outcome of each run, by system.
    pub outcomes: BTreeMap<System, Vec<Outcome>>,
}

/// The values of one figure, in the order of the runs. NaN stands for a missing value.
#[derive(Default)]
pub struct Series(Vec<f64>);

impl Results {
    /// Returns the values of one system in a row.
    pub fn of(&self, system: System, row: &Row) -> Series {
        let value = |outcome: &Outcome| outcome.value(row.figure);
        let outcomes = self.outcomes.get(&system).into_iter().flatten();
        Series(outcomes.map(|outcome| value(outcome).unwrap_or(f64::NAN)).collect())
    }

    /// Returns the values of the physical limit, if it applies to the row.
    pub fn limit(&self, row: &Row) -> Series {
        let limits = self.limits.iter().filter(|_| row.figure.has_limit());
        Series(limits.map(|limit| limit.value).collect())
    }

    /// Returns a Markdown table, without the columns that are empty.
    pub fn table(&self, rows: &[Row]) -> String {
        let lines: Vec<_> = rows.iter().map(|row| self.line(row)).collect();
        let is_used = |column: &usize| lines.iter().any(|line| !line[*column].is_empty());
        let used: Vec<usize> = (0..HEADERS.len()).filter(is_used).collect();
        let select = |line: &[String; 11]| used.iter().map(|at| line[*at].clone()).collect();
        let headers: Vec<String> = select(&HEADERS.map(str::to_owned));
        table(&headers, &lines.iter().map(select).collect::<Vec<_>>())
    }

    /// Returns a line for each value that the hypervisor has disturbed in all attempts.
    pub fn disturbances<'a>(&self, rows: impl IntoIterator<Item = &'a Row>) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |name: &str, run: u32, steal: Option<f64>| {
            lines.extend(steal.map(|steal| format!("{name}, run {run}: {steal:.1} % steal time")));
        };
        for (run, limit) in (1..).zip(&self.limits) {
            add("limit", run, limit.disturbance());
        }
        for row in rows {
            for (system, outcomes) in &self.outcomes {
                let name = format!("{}, {}", row.name, system.name());
                for (run, outcome) in (1..).zip(outcomes) {
                    add(&name, run, outcome.disturbance(row.figure));
                }
            }
        }
        lines
    }

    /// Returns the cells of a row, in the order of [`HEADERS`].
    fn line(&self, row: &Row) -> [String; 11] {
        let limit = self.limit(row);
        let (baseline, quorumd) = (self.of(System::Baseline, row), self.of(System::Quorumd, row));
        [
            row.name.clone(),
            row.figure.unit().to_owned(),
            limit.cell(),
            self.of(System::Etcd, row).cell(),
            self.of(System::ZooKeeper, row).cell(),
            self.of(System::Redis, row).cell(),
            baseline.cell(),
            quorumd.cell(),
            quorumd.divided_by(&limit).cell(),
            quorumd.divided_by(&self.better_peer(row)).cell(),
            quorumd.divided_by(&baseline).cell(),
        ]
    }

    /// Returns the values of the peer with the better median.
    fn better_peer(&self, row: &Row) -> Series {
        let peers = [System::Etcd, System::ZooKeeper].map(|system| self.of(system, row));
        let measured = peers.into_iter().filter(|peer| !peer.median().is_nan());
        let by_median = |a: &Series, b: &Series| a.median().total_cmp(&b.median());
        let better = match row.figure.better() {
            Better::Higher => measured.max_by(by_median),
            Better::Lower => measured.min_by(by_median),
        };
        better.unwrap_or_default()
    }
}

impl Series {
    /// Returns the values of these times in seconds.
    pub fn seconds(times: impl Iterator<Item = Duration>) -> Self {
        Self(times.map(|time| time.as_secs_f64()).collect())
    }

    /// Returns the median and the highest value.
    pub fn median_and_worst(&self) -> String {
        let worst = self.sorted().pop().unwrap_or(f64::NAN);
        format!("{} / {}", number(self.median()), number(worst))
    }

    /// Returns the median, or NaN if there are no values.
    pub fn median(&self) -> f64 {
        match &self.sorted()[..] {
            [] => f64::NAN,
            values => values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]),
        }
    }

    /// Returns the ratio within each run, because the speed of a machine drifts from run to run.
    fn divided_by(&self, divisors: &Self) -> Self {
        Self(self.0.iter().zip(&divisors.0).map(|(value, divisor)| value / divisor).collect())
    }

    /// Returns the median, followed by the lowest and the highest value if there are several.
    fn cell(&self) -> String {
        let median = number(self.median());
        match self.sorted()[..] {
            [lowest, .., highest] => format!("{median} ({}–{})", number(lowest), number(highest)),
            _ => median,
        }
    }

    fn sorted(&self) -> Vec<f64> {
        let mut values: Vec<f64> = self.0.iter().copied().filter(|v| v.is_finite()).collect();
        values.sort_by(f64::total_cmp);
        values
    }
}
