//! Checks the instruments of the cluster benchmark: which measurement it keeps when the hypervisor
//! disturbs it, how it delays fsyncs, and what it concludes from measured delays.

#[path = "../benches/cluster/zones/delays.rs"]
mod delays;
#[path = "../benches/cluster/zones/disk.rs"]
mod disk;
#[allow(dead_code, reason = "only the benchmark observes the real machine")]
#[allow(clippy::disallowed_methods, reason = "the lint is for the pure folders")]
#[path = "../benches/cluster/machine.rs"]
mod machine;

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use delays::{Delays, Timing, count};
use disk::Disk;
use machine::{Sample, least_disturbed};

/// Returns the position of the sample that is kept, whether it counts as disturbed, and the number
/// of measurements.
async fn keep(attempts: u32, steal: &[f64]) -> (usize, bool, usize) {
    let mut taken = 0;
    let next = async || {
        taken += 1;
        Ok(Sample { value: taken - 1, steal: steal[taken - 1] })
    };
    let kept = least_disturbed(attempts, next).await.unwrap();
    (kept.value, kept.disturbance().is_some(), taken)
}

#[tokio::test]
async fn the_first_undisturbed_sample_is_kept() {
    assert_eq!(keep(10, &[3.0, 0.0]).await, (0, false, 1));
    assert_eq!(keep(10, &[19.0, 7.0, 4.0, 0.0]).await, (2, false, 3));
}

#[tokio::test]
async fn after_the_last_attempt_the_least_disturbed_sample_is_kept_and_marked() {
    assert_eq!(keep(3, &[19.0, 7.0, 12.0, 0.0]).await, (1, true, 3));
    assert_eq!(keep(1, &[19.0, 0.0]).await, (0, true, 1));
}

fn micros(round_trip: u64, fsync: u64) -> Delays {
    Delays { round_trip: Duration::from_micros(round_trip), fsync: Duration::from_micros(fsync) }
}

#[test]
fn a_delay_that_is_missing_or_much_too_long_is_noticed() {
    let requested = Delays::millis(2, 3);
    let judge = |measured: Delays| (measured.reach(requested), measured.overshoot(requested));
    assert_eq!(judge(micros(2_200, 3_100)), (true, false));
    assert_eq!(judge(micros(1_100, 3_100)), (false, false));
    assert_eq!(judge(micros(2_200, 40)), (false, false));
    assert_eq!(judge(micros(4_000, 3_100)), (true, true));
    assert_eq!(judge(micros(2_200, 6_000)), (true, true));
}

#[test]
fn counts_leave_out_the_time_that_is_needed_without_delays() {
    let timing = |took, delays| Timing { took: Duration::from_millis(took), delays };
    let fast = timing(7, Delays::millis(1, 2));
    let slow_links = timing(7 + 3 * 40, Delays::millis(41, 2));
    let slow_disks = timing(7 + 2 * 30, Delays::millis(1, 32));
    assert_eq!(count(fast, slow_links, slow_disks), (3.0, 2.0));
    assert_eq!(count(fast, slow_links, timing(6, slow_disks.delays)), (3.0, 0.0));
}

/// Runs `sync` with these options for a file on the disk.
fn sync_on(disk: &Disk, options: &[&str]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (mut command, disk) = (Command::new("sync"), disk.clone());
    // SAFETY: `attach` only makes system calls.
    unsafe { command.pre_exec(move || disk.attach()) };
    assert!(command.args(options).arg(file.path()).status().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn fsync_and_fdatasync_of_another_program_wait_for_the_disk() {
    let (disk, time) = (Disk::new().unwrap(), Duration::from_millis(200));
    disk.set_fsync_time(time);
    for options in [&[][..], &["--data"]] {
        let began = Instant::now();
        sync_on(&disk, options);
        assert!(began.elapsed() >= time, "sync {options:?} has returned early");
    }
    assert_eq!(disk.fsyncs(), 2);

    let end = Instant::now() + 3 * time;
    disk.stall_until(end);
    sync_on(&disk, &[]);
    assert!(Instant::now() >= end, "an fsync has returned during a stall");
}
