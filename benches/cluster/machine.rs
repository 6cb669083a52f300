//! Keeps other work out of the results: that of this machine, and that of its hypervisor.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// Time for which the processors are observed. The load average would be no replacement: it still
/// shows the build that has just ended.
const OBSERVATION: Duration = Duration::from_secs(2);
/// Largest share of all processor time that other work may use, in percent.
const BUSY_MAX: f64 = 10.0;
/// Largest steal time of an undisturbed measurement, in percent of all processor time. The wake-ups
/// of a single writer cause about 3 %. A busy hypervisor causes up to 20 %, and triples latencies.
const STEAL_MAX: f64 = 5.0;

/// A measurement, with the steal time while it was taken.
pub struct Sample<T> {
    pub value: T,
    /// The time that the hypervisor gave to other machines, in percent of all processor time.
    pub steal: f64,
}

/// The time of all processors since the boot, in clock ticks.
struct Ticks {
    idle: f64,
    steal: f64,
    total: f64,
}

/// Fails if the machine is busy.
pub fn require_idle() -> Result<()> {
    let before = Ticks::now()?;
    sleep(OBSERVATION);
    // Waiting for a disk and steal time both count as busy.
    let busy = 100.0 - Ticks::now()?.percent_since(&before, |ticks| ticks.idle);
    ensure!(
        busy <= BUSY_MAX,
        "the processors are {busy:.0} % busy, and more than {BUSY_MAX} % would distort the \
         results: stop the other work, or pass --allow-busy for a trial"
    );
    Ok(())
}

/// Takes one measurement, and notes the steal time meanwhile.
pub async fn sample<T>(measure: impl Future<Output = Result<T>>) -> Result<Sample<T>> {
    let before = Ticks::now()?;
    let value = measure.await?;
    Ok(Sample { value, steal: Ticks::now()?.percent_since(&before, |ticks| ticks.steal) })
}

/// Returns the first undisturbed sample, or else the least disturbed of `attempts` samples. Only
/// the steal time decides, never the result.
///
/// [`require_idle`] cannot replace this: a machine has steal time only while it has work, and the
/// load of a hypervisor changes within seconds.
pub async fn least_disturbed<T>(
    attempts: u32,
    mut next: impl AsyncFnMut() -> Result<Sample<T>>,
) -> Result<Sample<T>> {
    let mut best = next().await?;
    for _ in 1..attempts {
        let Some(steal) = best.disturbance() else { break };
        eprintln!("    {steal:.1} % steal time at best: measuring again");
        let sample = next().await?;
        if sample.steal < best.steal {
            best = sample;
        }
    }
    Ok(best)
}

impl<T> Sample<T> {
    /// Returns the steal time if it has distorted the measurement.
    pub fn disturbance(&self) -> Option<f64> {
        (self.steal > STEAL_MAX).then_some(self.steal)
    }
}

impl Ticks {
    fn now() -> Result<Self> {
        let stat = fs::read_to_string("/proc/stat")?;
        let line = stat.lines().next().context("/proc/stat is empty")?;
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal (proc_stat(5)).
        let fields = line.split_whitespace().skip(1).take(8).map(str::parse);
        let fields: Vec<f64> = fields.collect::<Result<_, _>>()?;
        ensure!(fields.len() == 8, "/proc/stat has too few fields: {line:?}");
        Ok(Self { idle: fields[3], steal: fields[7], total: fields.iter().sum() })
    }

    fn percent_since(&self, before: &Self, part: fn(&Self) -> f64) -> f64 {
        100.0 * (part(self) - part(before)) / (self.total - before.total).max(1.0)
    }
}
