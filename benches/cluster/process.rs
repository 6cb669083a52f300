//! Reads the kernel's counters of processes and disks, sets limits, and kills processes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::ClockId;
use rustix::fs::{major, minor};
use rustix::process::{
    Pid, Resource, Signal, WaitId, WaitIdOptions, getrlimit, kill_process, setrlimit, waitid,
};

/// Returns the processor time that a process has used, in seconds.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    // `/proc/PID/stat` counts in ticks of 10 ms, and a short phase takes only a few of them.
    let clock = ClockId::pid_cpu_clock_id(nix::unistd::Pid::from_raw(pid.cast_signed()))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// Returns the resident memory of a process, in megabytes.
pub fn resident_mb(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib: u64 =
        line.context("no VmRSS in /proc/PID/status")?.trim_end_matches("kB").trim().parse()?;
    Ok((kib * 1024) as f64 / 1e6)
}

/// Returns the bytes that all processes have written to the disk that holds `directory`. Returns
/// NaN if the directory is not on a disk.
///
/// The counters of a process in `/proc/PID/io` are no replacement: they count whole folios of the
/// page cache, of which a small write changes only a part.
pub fn disk_bytes(directory: &Path) -> Result<f64> {
    let device = fs::metadata(directory)?.dev();
    let (major, minor) = (major(device).to_string(), minor(device).to_string());
    for line in fs::read_to_string("/proc/diskstats")?.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if fields[..2] == [&major, &minor] {
            // Sectors of 512 bytes (Documentation/admin-guide/iostats.rst in Linux).
            return Ok(fields[9].parse::<u64>()? as f64 * 512.0);
        }
    }
    Ok(f64::NAN)
}

/// Returns true if a child process has ended. Its exit status stays available.
pub fn has_ended(child: &Child) -> Result<bool> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Ok(waitid(WaitId::Pid(Pid::from_child(child)), options)?.is_some())
}

/// Kills a process with SIGKILL.
pub fn kill(pid: u32) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("not a process id")?;
    Ok(kill_process(pid, Signal::KILL)?)
}

/// Raises this process's soft limit on open files to the hard limit.
pub fn raise_open_files_limit() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files)?)
}
