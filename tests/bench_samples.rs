//! Checks which measurement the cluster benchmark keeps when the hypervisor disturbs it.

#[allow(dead_code, reason = "only the benchmark observes the real machine")]
#[allow(clippy::disallowed_methods, reason = "the lint is for the pure folders")]
#[path = "../benches/cluster/machine.rs"]
mod machine;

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
