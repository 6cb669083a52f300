//! Tests which backups stay, for given directories and for random histories of clusters.

use std::collections::BTreeMap;

use proptest::prelude::{any, proptest};
use quorumd_base::{ClusterId, Epoch, Revision, WallMillis, limits};
use quorumd_client::messages::{Jump, Rise};
use quorumd_engine::wire::{BackupHeader, BackupRevisions, BackupWriter};

use super::lineage::Current;
use super::prune::read_listing;
use super::retention::{Files, HEAD_BYTES, Head, Loss, loss, plan};

fn header(id: Option<u64>, epoch: u64, revision: u64) -> BackupHeader {
    BackupHeader {
        cluster_name: "main".to_owned(),
        cluster_id: id.map(ClusterId),
        revision: Revision(revision),
        epoch: Epoch(epoch),
        wall: WallMillis(0),
        keys: 0,
        history: Vec::from_iter(id.map(|_| revisions((0, revision)))),
    }
}

fn revisions((first, last): (u64, u64)) -> BackupRevisions {
    BackupRevisions { first: Revision(first), last: Revision(last) }
}

/// Returns the header of a backup at the end of this history.
fn after(epoch: u64, history: &[(u64, u64)]) -> BackupHeader {
    let header = header(Some(1), epoch, history.last().unwrap().1);
    BackupHeader { history: history.iter().copied().map(revisions).collect(), ..header }
}

/// Returns a cluster that has jumped from each of these epochs to the next, and has lost nothing.
fn jumped_through(epochs: &[Epoch]) -> Current {
    let mut current = Current { revision: u64::MAX, ..Current::default() };
    let Some((last, earlier)) = epochs.split_last() else { return Current::default() };
    current.gaps.epoch = last.get();
    for epoch in earlier {
        let mut jump = Jump::default();
        (jump.epoch, jump.from) = (epoch.get(), u64::MAX);
        current.gaps.jumps.push(jump);
    }
    current
}

/// Returns a cluster in epoch 10 that has had these rises.
fn risen(rises: impl IntoIterator<Item = (u64, u64)>) -> Current {
    let mut current = jumped_through(&[Epoch(10)]);
    for (from, to) in rises {
        let mut rise = Rise::default();
        (rise.from, rise.to) = (from, to);
        current.gaps.rises.push(rise);
    }
    current
}

fn backup(id: u64, epoch: u64, revision: u64) -> Head {
    Head::Backup(header(Some(id), epoch, revision))
}

fn without_id(epoch: u64, revision: u64) -> Head {
    Head::Backup(header(None, epoch, revision))
}

/// Names the files `a`, `b` and so on.
fn files(heads: &[Head]) -> Files {
    ('a'..).map(String::from).zip(heads.iter().cloned()).collect()
}

fn prune(files: &mut Files, saved: &str, keep: usize, jumped: &[Epoch]) {
    let before = files.clone();
    for name in plan(&before, saved, keep, &jumped_through(jumped)).surplus.into_values().flatten()
    {
        files.remove(name).unwrap();
    }
}

/// Returns the names that are left after the last file was saved.
fn left(heads: &[Head], keep: usize, jumped: &[Epoch]) -> String {
    let mut files = files(heads);
    let saved = files.keys().last().unwrap().clone();
    prune(&mut files, &saved, keep, jumped);
    files.into_keys().collect()
}

#[test]
fn earlier_backups_of_a_replaced_cluster_depend_on_its_newest() {
    let files = files(&[backup(1, 10, 5), backup(1, 10, 6), backup(2, 20, 1), backup(2, 20, 1)]);
    let plan = plan(&files, "d", 1, &Current::default());
    assert_eq!(plan.surplus, [("b", vec!["a"]), ("d", vec!["c"])].into());
    assert_eq!(plan.pinned, [("b", Loss::OtherCluster)]);
}

#[test]
fn a_later_date_does_not_displace_a_later_revision() {
    let heads = [backup(1, 10, 4), backup(1, 10, 9), backup(1, 10, 5), backup(2, 20, 1)];
    assert_eq!(left(&heads, 1, &[]), "bcd");
    assert_eq!(left(&heads[..3], 1, &[]), "bc");
}

#[test]
fn the_newest_backup_of_each_lost_history_stays_even_after_a_restore() {
    let heads = [
        after(10, &[(1, 5)]),
        after(10, &[(1, 8)]),
        after(10, &[(1, 9)]),
        // A rollback to revision 6, a restart, and a restore.
        after(10, &[(1, 6), (100, 101)]),
        after(10, &[(1, 6), (100, 102), (200, 200)]),
        after(11, &[(300, 300)]),
        after(11, &[(300, 301), (400, 400)]),
    ];
    assert_eq!(left(&heads.map(Head::Backup), 1, &[]), "ceg");
}

#[test]
fn a_history_reaches_back_through_the_backups_in_between() {
    let heads = [&[(1, 5)][..], &[(1, 6), (100, 101)], &[(100, 101), (200, 200)]];
    assert_eq!(left(&heads.map(|history| Head::Backup(after(10, history))), 1, &[]), "c");
}

#[test]
fn the_cluster_knows_more_restarts_than_a_header_until_it_forgets_them() {
    let (old, new) = (after(10, &[(1, 5)]), after(10, &[(900_000, 900_000)]));
    let restarts = |first: u64, count| risen((first..first + count).map(|it| (it * 9, it * 9 + 9)));
    assert_eq!(loss(&old, &new, &restarts(1, 999)), None);
    assert_eq!(loss(&old, &new, &restarts(0, 999)), Some(Loss::Undone));
    assert_eq!(loss(&old, &new, &restarts(1, 1_000)), Some(Loss::Undone));
    assert_eq!(loss(&old, &new, &Current::default()), Some(Loss::Undone));
}

#[test]
fn a_later_backup_is_replaced_only_if_the_cluster_has_its_writes() {
    let (old, new) = (after(10, &[(1, 9)]), after(10, &[(1, 5)]));
    assert_eq!(loss(&old, &new, &Current { revision: 9, ..risen([]) }), None);
    assert_eq!(loss(&old, &new, &Current { revision: 8, ..risen([]) }), Some(Loss::Undone));
}

#[test]
fn a_jump_with_lost_writes_vouches_for_no_earlier_backup() {
    let (old, new) = (after(10, &[(1, 5)]), after(11, &[(100, 100)]));
    let mut current = jumped_through(&[Epoch(10), Epoch(11)]);
    (current.gaps.jumps[0].from, current.gaps.jumps[0].to) = (7, 100);
    assert_eq!(loss(&old, &new, &current), None);
    current.gaps.jumps[0].lost_writes = true;
    assert_eq!(loss(&old, &new, &current), Some(Loss::Undone));
}

#[test]
fn in_format_9_only_the_cluster_can_tell_a_restart_from_a_rollback() {
    // One second after the revisions began, which a rise would take beyond 1,000,000.
    let wall = WallMillis(1_767_225_601_000);
    let [old, later, restarted] = [5, 9, 2_000_000].map(|revision| BackupHeader {
        wall,
        history: Vec::new(),
        ..header(Some(1), 10, revision)
    });

    assert_eq!(loss(&old, &later, &Current::default()), None);
    assert_eq!(loss(&old, &restarted, &Current::default()), Some(Loss::Undone));
    assert_eq!(loss(&old, &restarted, &risen([(5, 2_000_000)])), None);
    assert_eq!(loss(&old, &restarted, &risen([(4, 2_000_000)])), Some(Loss::Undone));
}

#[test]
fn backups_without_an_id_follow_their_epoch() {
    let upgraded = [without_id(10, 5), without_id(10, 6), backup(1, 10, 7), backup(1, 11, 99)];
    assert_eq!(left(&upgraded, 1, &[]), "d");

    let unrelated = [without_id(10, 5), without_id(10, 6), without_id(20, 1), backup(1, 30, 1)];
    assert_eq!(left(&unrelated, 1, &[]), "bcd");
    assert_eq!(left(&unrelated[..3], 1, &[]), "bc");
    assert_eq!(left(&unrelated, 1, &[Epoch(20), Epoch(30)]), "bd");

    let jumped = [without_id(10, 5), without_id(10, 6), without_id(20, 99)];
    assert_eq!(left(&jumped, 1, &[Epoch(10), Epoch(20)]), "c");
}

#[test]
fn clusters_of_format_1_differ_in_their_name_or_their_revision() {
    assert_eq!(left(&[without_id(1, 900), without_id(1, 2), without_id(1, 3)], 1, &[]), "ac");
    let other = BackupHeader { cluster_name: "other".to_owned(), ..header(None, 1, 2) };
    assert_eq!(left(&[Head::Backup(other), without_id(1, 3)], 1, &[]), "ab");
}

#[test]
fn unknown_files_stay_and_displace_nothing() {
    let ours = backup(1, 10, 5);
    let heads = [Head::Unknown, Head::Empty, ours.clone(), ours.clone(), Head::Unknown, ours];
    assert_eq!(left(&heads, 2, &[]), "adef");
}

#[test]
fn files_with_later_dates_stay_and_displace_nothing() {
    let mut files = files(&vec![backup(1, 10, 5); 5]);
    prune(&mut files, "c", 2, &[]);
    assert_eq!(String::from_iter(files.into_keys()), "bcde");
}

#[test]
fn a_large_directory_is_pruned_in_one_run() {
    let file = |number| (format!("{number:06}"), backup(number / 10, 1, number));
    let mut files: Files = (0..50_000).map(file).collect();
    prune(&mut files, "049999", 10, &[]);
    assert_eq!(files.len(), 4_999 + 10);
}

#[test]
fn the_longest_header_fits_into_a_head() {
    let longest = BackupHeader {
        cluster_name: "x".repeat(limits::NODE_NAME_BYTES_MAX),
        wall: WallMillis(u64::MAX),
        keys: u64::MAX,
        history: vec![revisions((u64::MAX, u64::MAX)); BackupHeader::HISTORY_MAX],
        ..header(Some(u64::MAX), u64::MAX, u64::MAX)
    };
    let bytes = BackupWriter::default().header(longest.clone());
    assert!(bytes.len() <= HEAD_BYTES);
    assert_eq!(Head::of(&bytes), Head::Backup(longest));
    assert_eq!(Head::of(&bytes[..bytes.len() - 1]), Head::Unknown);
}

#[test]
fn a_listing_that_was_cut_short_makes_no_file_look_empty() {
    let bytes = BackupWriter::default().header(header(Some(1), 10, 5));
    let hex = Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(" ");
    let listing = format!(
        "quorumd-1.backup\n {hex}\n;\nquorumd-2.backup\n;\nquorumd-3.backup\nunreadable\n;\nx\n;\n"
    );
    let whole = read_listing(listing.as_bytes()).unwrap();
    assert_eq!(Vec::from_iter(whole.values()), [&backup(1, 10, 5), &Head::Empty, &Head::Unknown]);

    for length in 0..listing.len() {
        let part = read_listing(&listing.as_bytes()[..length]).unwrap_or_default();
        assert!(part.iter().all(|(name, head)| whole[name] == *head), "{length} bytes");
    }
    assert!(read_listing(format!("quorumd-1.backup{};", " 00".repeat(2_000)).as_bytes()).is_err());
}

proptest! {
    /// Each night, one of four clusters serves, and may have jumped.
    #[test]
    fn exactly_the_last_backups_and_the_newest_of_each_cluster_stay(
        nights in proptest::collection::vec((1..5_u64, any::<bool>()), 1..40),
        keep in 1..5_usize,
    ) {
        let (mut files, mut all) = (Files::new(), Vec::new());
        let (mut newest, mut epochs) = (BTreeMap::new(), BTreeMap::new());
        for (night, (cluster, is_new_epoch)) in (0..).zip(nights) {
            let epoch = epochs.entry(cluster).or_insert(1);
            *epoch += u64::from(is_new_epoch);
            let name = format!("{night:02}");
            files.insert(name.clone(), backup(cluster, *epoch, night / 3));
            prune(&mut files, &name, keep, &[]);

            newest.insert(cluster, name.clone());
            all.push(name);
            let mut expected = Vec::from_iter(all.iter().rev().take(keep).chain(newest.values()));
            expected.sort();
            expected.dedup();
            assert_eq!(Vec::from_iter(files.keys()), expected);
        }
    }
}
