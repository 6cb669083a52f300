//! Refuses to measure on a machine whose processors are busy with other work.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// Time for which the processors are observed. The load average would be no replacement: it still
/// shows the build that has just ended.
const OBSERVATION: Duration = Duration::from_secs(2);
/// Largest share of all processor time that other work may use, in percent.
const BUSY_MAX: f64 = 10.0;

/// Fails if the machine is busy.
pub fn require_idle() -> Result<()> {
    let (idle_before, total_before) = ticks()?;
    sleep(OBSERVATION);
    let (idle, total) = ticks()?;
    let busy = 100.0 - 100.0 * (idle - idle_before) / (total - total_before);
    ensure!(
        busy <= BUSY_MAX,
        "the processors are {busy:.0} % busy, and more than {BUSY_MAX} % would distort the \
         results: stop the other work, or pass --allow-busy for a trial"
    );
    Ok(())
}

/// Returns the idle time and the total time of all processors, in clock ticks.
fn ticks() -> Result<(f64, f64)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let line = stat.lines().next().context("/proc/stat is empty")?;
    // The fields are user, nice, system, idle, iowait, irq, softirq and steal (proc_stat(5)).
    // Waiting for a disk and time that the hypervisor took both count as busy.
    let fields = line.split_whitespace().skip(1).take(8).map(str::parse);
    let fields: Vec<f64> = fields.collect::<Result<_, _>>()?;
    Ok((*fields.get(3).context("no idle time in /proc/stat")?, fields.iter().sum()))
}
