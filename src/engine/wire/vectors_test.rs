//! Compares each format and version with golden bytes: a change of these bytes is a change of a
//! format.
//!
//! Each vector is encoded and decoded. The vectors of an old version stay when a new version is
//! added.

use bytes::BytesMut;
use quorumd_base::{
    Epoch, Index, LeaseId, NodeId, Revision, Rng, Span, Term, Token, WallMillis, limits,
};

use super::backup_test::{blocks as backup_blocks, identified as identified_backup, with_history};
use super::samples_test as samples;
use super::{
    BackupBlock, BackupReader, BackupWriter, FrameDecoder, Genesis, KeepaliveAnswer,
    KeepaliveRequest, LeaseAge, PeerMessage, SnapshotMessage, SnapshotOffer, Unfitness,
    decode_command, decode_entry_batch, decode_genesis, decode_hard_state, decode_hello,
    decode_hello_answer, decode_membership, decode_row, decode_stamped, encode_command,
    encode_entry_batch, encode_frame, encode_genesis, encode_hard_state, encode_hello,
    encode_hello_answer, encode_membership, encode_row, encode_row_key, stamp_command,
};
use crate::raft::{Body, Campaign, LogStart, Message};
use crate::state::{
    Author, Bind, Candidacy, Cause, Command, Condition, EndReason, EpochStart, Fence, Hold,
    HoldEnd, Meta, NewLease, Operation, PendingRestore, QueueKind, QueueName, Remembered, Row,
    RowKey, Selection, Stamp,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.chars().map(|digit| digit.to_digit(16).unwrap() as u8).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// Returns all vectors with their names, generated from fixed seeds.
fn generated() -> String {
    let mut lines = String::new();
    let mut line = |name: &str, bytes: &[u8]| {
        lines.push_str(&format!("{name} {}\n", hex(bytes)));
    };
    for kind in 0..11 {
        let mut command = samples::command(&mut Rng::new(40 + kind));
        command.operation = samples::operation(&mut Rng::new(kind), kind);
        line("command-v1", &encode_command(&command));
    }
    let command = encode_command(&samples::command(&mut Rng::new(2)));
    line("stamped-v1", &stamp_command(WallMillis(1_700_000_000_000), &command));
    line("batch-v1", &encode_entry_batch(&samples::entries(&mut Rng::new(8), 300, 6, 4)));
    line("hard-state-v1", &encode_hard_state(&samples::hard_state(&mut Rng::new(1))));
    line("membership-v1", &encode_membership(&samples::membership(&mut Rng::new(5))));
    line("membership-v1", &encode_membership(&samples::membership_with_goal(&mut Rng::new(7))));
    line("genesis-v1", &encode_genesis(&samples::genesis(&mut Rng::new(6))));
    for kind in 0..7 {
        let (key, row) = samples::row(&mut Rng::new(kind), kind);
        let key = encode_row_key(&key);
        line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    }
    for seed in 0..2 {
        line("hello", &encode_hello(&samples::hello(&mut Rng::new(seed))));
    }
    for seed in 0..6 {
        line("hello-answer", &encode_hello_answer(&samples::hello_answer(&mut Rng::new(seed))));
    }
    for kind in 0..11 {
        let message = samples::message(&mut Rng::new(kind), kind);
        line("frame", &encode_frame(&PeerMessage::Raft(message)));
    }
    for kind in 0..8 {
        let message = samples::members_message(&mut Rng::new(kind), kind);
        line("frame", &encode_frame(&message));
    }
    for seed in 0..12 {
        line("frame", &encode_frame(&samples::peer_message(&mut Rng::new(seed))));
    }
    let mut command = samples::command(&mut Rng::new(51));
    command.operation = samples::operation(&mut Rng::new(11), 11);
    line("command-v1", &encode_command(&command));
    for kind in 0..2 {
        line("frame", &encode_frame(&samples::report(&mut Rng::new(kind), kind)));
    }
    for kind in 0..8 {
        let message = samples::snapshot_message(&mut Rng::new(kind), kind);
        line("frame", &encode_frame(&message));
    }
    for kind in 0..2 {
        let rng = &mut Rng::new(60 + kind);
        let mut command = samples::command(rng);
        command.operation = Operation::Acquire(samples::acquire_shared(rng, kind));
        line("command-v1", &encode_command(&command));
    }
    let row = Row::Queue { slots: 3 };
    let name = QueueName { kind: QueueKind::Barrier, name: "b".into() };
    let key = encode_row_key(&RowKey::Queue(name));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    for kind in 12..15 {
        let mut command = samples::command(&mut Rng::new(40 + kind));
        command.operation = samples::operation(&mut Rng::new(kind), kind);
        line("command-v1", &encode_command(&command));
    }
    for kind in 7..9 {
        let (key, row) = samples::row(&mut Rng::new(kind), kind);
        let key = encode_row_key(&key);
        line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    }
    for kind in 15..22 {
        let mut command = samples::command(&mut Rng::new(40 + kind));
        command.operation = samples::operation(&mut Rng::new(kind), kind);
        line("command-v1", &encode_command(&command));
    }
    let restore = PendingRestore { id: 7, revision: Revision(300), wall: WallMillis(9) };
    let meta = Row::Meta(Meta { restore: Some(restore), ..samples::meta(&mut Rng::new(3)) });
    let key = encode_row_key(&RowKey::Meta);
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &meta));
    line("backup-v1", &backup_blocks().concat());
    format_2(&mut line);
    of_leases(&mut line);
    format_4(&mut line);
    format_5(&mut line);
    format_6(&mut line);
    wait_for_restore(&mut line);
    requested_bootstrap(&mut line);
    returning_members(&mut line);
    jumps(&mut line);
    owners(&mut line);
    line("command-v1", &fenced_delete(QueueKind::Lock, Selection::Key("k".into())));
    rivals(&mut line);
    line("backup-v2", &identified_backup());
    step_bounds(&mut line);
    recoveries(&mut line);
    rises(&mut line);
    takeovers(&mut line);
    restarts(&mut line);
    early_claims(&mut line);
    line("backup-v3", &with_history().concat());
    lines
}

/// Adds a vector for each field and operation that is new in format 2.
fn format_2(line: &mut impl FnMut(&str, &[u8])) {
    let (wall, rng) = (WallMillis(1_800_000_000_000), &mut Rng::new(2));
    let start = EpochStart::draw(wall, 77);
    for operation in [
        Operation::StartEpoch { start: Some(start) },
        Operation::BeginRestoreAt { id: 7, revision: start.revision },
        Operation::FinishRestore { id: 7, keys: 3, epoch: Some(start.epoch) },
    ] {
        let command = encode_command(&Command { operation, ..samples::command(rng) });
        line(
            "stamped-v1",
            &stamp_command(Stamp { log: WallMillis(9), wall: Some(wall) }, &command),
        );
    }
    line(
        "genesis-v1",
        &encode_genesis(&Genesis { epoch: Some(Epoch(5)), ..samples::genesis(rng) }),
    );
    let meta =
        Meta { epoch_revision: start.revision, members_index: Index(8), ..samples::meta(rng) };
    let end = Some(HoldEnd { at: wall, reason: EndReason::Exited, log_time: Some(WallMillis(9)) });
    let hold = Hold { token: Token(4), end, ..samples::hold(rng) };
    let (key, Row::Idempotency(first)) = samples::row(rng, 0) else {
        panic!("kind 0 is an outcome")
    };
    for (key, row) in [
        (RowKey::Meta, Row::Meta(meta)),
        (RowKey::Hold(hold.token), Row::Hold(hold)),
        (key, Row::Idempotency(Remembered { fingerprint: 300, ..first })),
    ] {
        let key = encode_row_key(&key);
        line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    }
    authors(line);
    for_etcd(line);
}

/// Adds the vectors of format 2 that say who changed a key.
fn authors(line: &mut impl FnMut(&str, &[u8])) {
    let operation = Operation::Forget { selection: Selection::Key("k".into()) };
    let command = Command { uid: Some(0), operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));
    let by = |uid, cause| Some(Author { node: NodeId(1), uid, at: WallMillis(9), cause, order: 0 });
    let put = |author| Row::Version {
        value: "v".into(),
        create_revision: Revision(2),
        version: 1,
        lease: None,
        author,
    };
    let key = encode_row_key(&RowKey::Version("k".into(), Revision(2)));
    for row in [
        put(by(Some(1_000), Cause::Request)),
        put(by(Some(0), Cause::Restore)),
        Row::Tombstone { author: by(Some(0), Cause::LeaseEnded) },
        Row::Tombstone { author: by(None, Cause::LeaseExpired) },
    ] {
        line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    }
    let (campaign, leaderless) = (Campaign::Vote, Span::from_millis(700));
    let body = Body::VoteResponse { campaign, granted: true, leaderless };
    let vote = Message { body, ..samples::message(&mut Rng::new(8), 8) };
    line("frame", &encode_frame(&PeerMessage::Raft(vote)));
}

/// Adds the vectors of format 2 that only the port for etcd needs.
fn for_etcd(line: &mut impl FnMut(&str, &[u8])) {
    let (id, ttl, info) = (LeaseId(7), limits::STORED_TTL_MAX, String::new());
    let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 0, info, process: None };
    let operation = Operation::GrantChosenLease { id, lease };
    line(
        "command-v1",
        &encode_command(&Command { operation, ..samples::command(&mut Rng::new(3)) }),
    );
    line("frame", &encode_frame(&PeerMessage::LeaseTime { context: 1, lease: id }));
    line("frame", &encode_frame(&PeerMessage::LeaseTimeAnswer { context: 1, left: Some(ttl) }));
    let author =
        Author { node: NodeId(1), uid: None, at: WallMillis(9), cause: Cause::Request, order: 3 };
    let key = encode_row_key(&RowKey::Version("k".into(), Revision(2)));
    line(
        &format!("row-v1 {}", hex(&key)),
        &encode_row(&key, &Row::Tombstone { author: Some(author) }),
    );
}

/// Adds the vectors of the lease protocol in format 3.
fn of_leases(line: &mut impl FnMut(&str, &[u8])) {
    let (lease, message) = (LeaseId(7), samples::message(&mut Rng::new(8), 8));
    let (leases, except, applied) = (vec![lease], vec![LeaseId(8)], Some(Index(5)));
    let request = KeepaliveRequest { context: 1, leases, applied, except, wants_ages: true };
    let ages = vec![LeaseAge {
        lease,
        generation: 2,
        age: Span::from_millis(700),
        parent: Some(LeaseId(9)),
    }];
    let unapplied = vec![(lease, Index(6))];
    let response = KeepaliveAnswer { context: 1, gone: Vec::new(), unapplied, ages: ages.clone() };
    for frame in [
        PeerMessage::Keepalive(request.clone()),
        PeerMessage::KeepaliveAnswer(response),
        PeerMessage::Heartbeat { message: message.clone(), keepalives: vec![request] },
        PeerMessage::WithAges { message, members: Some(Index(4)), ages },
        PeerMessage::Unfit { reason: Unfitness::DiskLow },
    ] {
        line("frame", &encode_frame(&frame));
    }
    let queue = QueueName { kind: QueueKind::Lock, name: "l".into() };
    let operation = Operation::Withdraw { queue, token: Token(4) };
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));
    let key = encode_row_key(&RowKey::RepeatedAcquire(Token(4)));
    line(
        &format!("row-v1 {}", hex(&key)),
        &encode_row(&key, &Row::RepeatedAcquire(command.request)),
    );
    let genesis =
        Genesis { epoch: Some(Epoch(5)), format: Some(3), ..samples::genesis(&mut Rng::new(1)) };
    line("genesis-v1", &encode_genesis(&genesis));
    let (term, membership) = (Term(2), samples::membership(&mut Rng::new(1)));
    let (start, epoch) = (LogStart { index: Index(9), term, membership }, Epoch(1));
    let offer = SnapshotOffer { term, id: 3, start, digest: 4, epoch, rows: 5, is_needed: true };
    line("frame", &encode_frame(&PeerMessage::Snapshot(SnapshotMessage::Offer(offer))));
    let (lease, cause) = (LeaseId(5), "crash".to_owned());
    let end = Some(HoldEnd { at: WallMillis(9), reason: EndReason::Failed, log_time: None });
    let hold = Hold { end, cause: cause.clone(), ..samples::hold(&mut Rng::new(1)) };
    let key = encode_row_key(&RowKey::Hold(hold.token));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Hold(hold)));
    let operation = Operation::RevokeWithCause { lease, by: 6, cause, has_failed: true };
    line("command-v1", &encode_command(&Command { operation, ..command }));
}

fn format_4(line: &mut impl FnMut(&str, &[u8])) {
    let latency = super::QuorumLatency { mean: Span::from_micros(9), jitter: Span::from_micros(2) };
    line("frame", &encode_frame(&PeerMessage::Ping { context: 1 }));
    line("frame", &encode_frame(&PeerMessage::Pong { context: 1, latency: Some(latency) }));
    let voters = vec![crate::raft::Member { name: "b".into(), address: "b:1".into() }];
    let addresses = PeerMessage::Addresses { own: "a:1".into(), voters, ips: Vec::new() };
    line("frame", &encode_frame(&addresses));

    let candidacy = Candidacy {
        name: "e".into(),
        identity: "a".to_owned(),
        ttl: Span::from_secs(9),
        pid: Some(4),
        uid: 5,
        info: "id=a".to_owned(),
        value: "v".into(),
        owner: None,
        bounds: None,
    };
    let operation = Operation::Lead(candidacy);
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));

    let operation = Operation::Manage(crate::state::ManageRequest {
        name: "e".into(),
        step: quorumd_base::StageChange::Block,
        if_revision: Some(quorumd_base::Revision(7)),
        by: 5,
        note: "n".to_owned(),
    });
    line("command-v1", &encode_command(&Command { operation, ..command }));
}

fn format_5(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::{lease_record, timed_lock};
    use crate::state::{Bind, Claim, Row, RowKey};

    let acquire = timed_lock("l");
    let (queue, token, ttl) = (acquire.queue.clone(), quorumd_base::Token(7), Span::from_secs(9));
    let mut lease = lease_record(3, ttl, Bind::None, None);
    lease.is_timed = true;
    for operation in [
        Operation::AcquireTimed { acquire, owner: None },
        Operation::Claim(Claim {
            queue: queue.clone(),
            token,
            generation: 2,
            ttl,
            owner: None,
            bounds: None,
        }),
        Operation::Forgo { queue, token, generation: 1 },
        Operation::RevokeIdle { leases: vec![lease.id], by: 5 },
    ] {
        let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
        line("command-v1", &encode_command(&command));
    }

    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));

    let genesis = Genesis {
        epoch: Some(Epoch(5)),
        format: Some(5),
        revision: Some(quorumd_base::Revision(9)),
        ..samples::genesis(&mut Rng::new(1))
    };
    line("genesis-v1", &encode_genesis(&genesis));

    let with_learner = |node| {
        crate::fixtures::members([NodeId(1)].into(), [].into(), [NodeId(node)].into()).unwrap()
    };
    let (term, index) = (Term(2), Index(8));
    let change = super::LearnerChange::between(&with_learner(2), index, &with_learner(3)).unwrap();
    let entries = vec![crate::raft::Entry { term, index, payload: crate::raft::Payload::Empty }];
    let body =
        Body::AppendRequest { prev_index: Index(7), prev_term: term, entries, commit: index };
    let message = Message { from: NodeId(1), to: NodeId(3), term, body };
    line("frame", &encode_frame(&PeerMessage::WithChanges { message, changes: vec![change] }));
}

fn format_6(line: &mut impl FnMut(&str, &[u8])) {
    let (index, term, epoch, revision) = (Index(8), Term(2), Epoch(5), Revision(9));
    let mut hello = samples::hello(&mut Rng::new(1));
    hello.profile.position =
        Some(super::Position { index, term, checksum: Some(0), epoch, revision });
    hello.profile.absence = Some(super::Absence { since: WallMillis(3), until: WallMillis(4) });
    hello.profile.has_voter_list = true;
    hello.overlap = Some(super::Overlap { first_epoch: epoch, names: vec!["a".to_owned()] });
    line("hello", &encode_hello(&hello));
    line("frame", &encode_frame(&PeerMessage::HistoryLost { index }));
    let ips = vec![crate::raft::Member { name: "b".into(), address: "10.0.0.2:1".into() }];
    let addresses = PeerMessage::Addresses { own: "a:1".into(), voters: Vec::new(), ips };
    line("frame", &encode_frame(&addresses));
    let request = super::AgesRequest { term, context: 3, after: Some(LeaseId(6)) };
    line("frame", &encode_frame(&PeerMessage::AgesRequest(request)));
    let age = LeaseAge { lease: LeaseId(7), generation: 2, age: Span::from_secs(1), parent: None };
    let page = super::AgesPage { request, members: Some(index), ages: vec![age] };
    line("frame", &encode_frame(&PeerMessage::AgesPage(page)));
    let concerns = vec![super::Concern { kind: super::ConcernKind::Silent, member: "b".into() }];
    line("frame", &encode_frame(&PeerMessage::Concerns { term, concerns }));
    lapses(line);

    let operation = Operation::Audit { action: "a".to_owned() };
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));
}

/// Format 9.
fn recoveries(line: &mut impl FnMut(&str, &[u8])) {
    let mut profile = samples::hello(&mut Rng::new(1)).profile;
    profile.recovery = Some(super::RecoveryReport {
        member: NodeId(2),
        boot: quorumd_base::Boot(3),
        last_term: Term(4),
        at: quorumd_base::WallMillis(5),
        age: Span::from_secs(6),
        is_first_hand: true,
        started_at: quorumd_base::WallMillis(7),
        start_age: Span::from_secs(2),
    });
    line("hello-answer", &encode_hello_answer(&super::HelloAnswer::Rival { profile }));
}

/// Format 8.
fn rivals(line: &mut impl FnMut(&str, &[u8])) {
    let mut profile = samples::hello(&mut Rng::new(1)).profile;
    profile.serves = true;
    line("hello-answer", &encode_hello_answer(&super::HelloAnswer::Rival { profile }));
}

/// Format 7.
fn wait_for_restore(line: &mut impl FnMut(&str, &[u8])) {
    use crate::state::{Row, RowKey};

    let rng = &mut Rng::new(1);
    let mut hello = samples::hello(rng);
    hello.profile.awaits_restore = true;
    line("hello", &encode_hello(&hello));

    let genesis = Genesis {
        epoch: Some(Epoch(5)),
        format: Some(7),
        awaits_restore: true,
        ..samples::genesis(rng)
    };
    line("genesis-v1", &encode_genesis(&genesis));

    let key = encode_row_key(&RowKey::Meta);
    let meta = Row::Meta(Meta { awaits_restore: true, ..samples::meta(rng) });
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &meta));
}

/// Format 9.
fn requested_bootstrap(line: &mut impl FnMut(&str, &[u8])) {
    let mut hello = samples::hello(&mut Rng::new(1));
    hello.profile.has_request = true;
    line("hello", &encode_hello(&hello));
}

fn returning_members(line: &mut impl FnMut(&str, &[u8])) {
    line("frame", &encode_frame(&PeerMessage::HistoryQuery { index: Index(8), fingerprint: 7 }));
    line("frame", &encode_frame(&PeerMessage::HistoryKept { index: Index(8) }));
}

fn jumps(line: &mut impl FnMut(&str, &[u8])) {
    use crate::state::{Gap, Row, RowKey};

    let start = EpochStart::draw(WallMillis(1_800_000_000_000), 77);
    let operation = Operation::Jump { start, has_lost_writes: true };
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));

    let gap = Gap {
        epoch: Epoch(5),
        epoch_revision: Revision(2),
        from: Revision(9),
        to: start.revision,
        has_lost_writes: true,
        is_rise: false,
    };
    let key = encode_row_key(&RowKey::Gap(gap.to));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Gap(gap)));
}

fn rises(line: &mut impl FnMut(&str, &[u8])) {
    use crate::state::{Gap, Mode};

    let (revision, lease) = (Revision(9_000), quorumd_base::LeaseId(3));
    let queue = QueueName { kind: QueueKind::Lock, name: "l".into() };
    let requeue = Operation::Requeue { queue, lease, mode: Mode::Shared };
    for operation in [Operation::Rise { revision }, requeue] {
        let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
        line("command-v1", &encode_command(&command));
    }

    let gap = Gap { from: Revision(9), to: revision, is_rise: true, ..Gap::default() };
    let late_holder = (RowKey::LateHolder(quorumd_base::Token(7)), Row::LateHolder);
    for (key, row) in [(RowKey::Gap(revision), Row::Gap(gap)), late_holder] {
        let key = encode_row_key(&key);
        line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &row));
    }
}

fn takeovers(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::lease_record;
    use crate::state::TakenOverBy;

    let mut lease = lease_record(3, Span::from_secs(9), Bind::None, None);
    let queue = QueueName { kind: QueueKind::Lock, name: "l".into() };
    for operation in [
        Operation::TakeOverEntry { queue, token: quorumd_base::Token(7), by: 5 },
        Operation::TakeOverLeases { leases: vec![lease.id], by: 5, spares_queues: true },
    ] {
        let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
        line("command-v1", &encode_command(&command));
    }

    lease.taken_over_by = Some(TakenOverBy { node: quorumd_base::NodeId(2), uid: 5 });
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

fn restarts(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{ClockReading, Owner, Sidecar};

    let mut lease = lease_record(3, limits::RESTART_TTL, Bind::Restart, None);
    lease.covered = [LeaseId(4), LeaseId(5)].into();
    let owner = Box::new(Owner {
        sidecar: Sidecar { kernel: 1, start: 2 },
        number: None,
        process: None,
        deadline: Some(ClockReading { raw_us: 6, slewed_us: 7 }),
    });
    lease.owner = Some(owner.clone());

    let operation = Operation::AnnounceRestart { leases: lease.covered.clone(), owner };
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

fn early_claims(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{EarlyClaim, Owner, Sidecar};

    let sidecar = Sidecar { kernel: 1, start: 2 };
    let owner = Some(Box::new(Owner { sidecar, number: Some(3), process: None, deadline: None }));
    let (request, ttl) = (samples::command(&mut Rng::new(3)).request, Span::from_secs(7));
    let claim = EarlyClaim { request, term: Term(4), at: WallMillis(5), ttl, owner };
    let mut lease = lease_record(3, ttl, Bind::None, None);
    (lease.is_timed, lease.early_claim) = (true, Some(Box::new(claim)));
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

fn owners(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::{lease_record, timed_lock};
    use crate::state::{
        Bind, Claim, ClockReading, IdempotencyKey, Owner, OwnerEnd, Row, RowKey, Sidecar,
    };

    let acquire = timed_lock("l");
    let (queue, token, ttl) = (acquire.queue.clone(), quorumd_base::Token(7), Span::from_secs(9));
    let owner = Some(Box::new(Owner {
        sidecar: Sidecar { kernel: 1, start: 2 },
        number: Some(3),
        process: Some("p".to_owned()),
        deadline: Some(ClockReading { raw_us: 4, slewed_us: 5 }),
    }));
    let (name, identity, info, value) = ("e".into(), "a".into(), String::new(), "v".into());
    let candidacy = Candidacy {
        name,
        identity,
        ttl,
        pid: None,
        uid: 5,
        info,
        value,
        owner: owner.clone(),
        bounds: None,
    };
    for operation in [
        Operation::AcquireTimed { acquire, owner: owner.clone() },
        Operation::Claim(Claim {
            queue: queue.clone(),
            token,
            generation: 2,
            ttl,
            owner: owner.clone(),
            bounds: None,
        }),
        Operation::Lead(candidacy),
        Operation::End { queue, token, generation: 2, reason: OwnerEnd::Unused },
    ] {
        let idempotency = Some(IdempotencyKey::tombstone(5, NodeId(77), 3));
        let command = Command { operation, idempotency, ..samples::command(&mut Rng::new(3)) };
        line("command-v1", &encode_command(&command));
    }

    let mut lease = lease_record(3, ttl, Bind::None, None);
    lease.owner = owner;
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

fn step_bounds(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{Claim, StepBounds};

    let (ttl, length) = (Span::from_secs(9), Span::from_secs(5));
    let bounds = Some(Box::new(StepBounds { length, processes: vec!["p".into(), "c".into()] }));
    let (name, identity, info, value) = ("e".into(), "a".into(), String::new(), "v".into());
    let (pid, owner) = (None, None);
    let lead = Candidacy { name, identity, ttl, pid, uid: 5, info, value, owner, bounds };
    let (queue, bounds) = (lead.queue(), lead.bounds.clone());
    let claim = Claim { queue, token: Token(7), generation: 2, ttl, owner: None, bounds };

    let mut lease = lease_record(3, ttl, Bind::None, None);
    lease.bounds.clone_from(&lead.bounds);
    for operation in [Operation::Lead(lead), Operation::Claim(claim)] {
        let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
        line("command-v1", &encode_command(&command));
    }
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

fn fenced_delete(kind: QueueKind, selection: Selection) -> bytes::Bytes {
    let queue = QueueName { kind, name: "l".into() };
    let fence = Some(Box::new(Fence { queue, token: Token(7) }));
    let operation = Operation::Delete { selection, condition: Condition::None };
    encode_command(&Command { fence, operation, ..samples::command(&mut Rng::new(3)) })
}

#[test]
fn a_fence_names_no_barrier_and_guards_no_prefix() {
    let is_valid = |kind, selection| decode_command(&fenced_delete(kind, selection)).is_ok();
    assert!(is_valid(QueueKind::Election, Selection::Key("k".into())));
    assert!(!is_valid(QueueKind::Barrier, Selection::Key("k".into())));
    assert!(!is_valid(QueueKind::Lock, Selection::Prefix("k".into())));
}

fn lapses(line: &mut impl FnMut(&str, &[u8])) {
    use crate::replica::tests::cluster::{lease_record, timed_lock};
    use crate::state::{Bind, IdempotencyKey, LastClaim, Row, RowKey};

    let (queue, token) = (timed_lock("l").queue, quorumd_base::Token(7));
    let operation = Operation::Lapse { queue, token, generation: 2, has_exited: true };
    let command = Command { operation, ..samples::command(&mut Rng::new(3)) };
    line("command-v1", &encode_command(&command));
    line("command-v1", &encode_command(&Command { agent: Some(NodeId(77)), ..command }));

    let mut lease = lease_record(3, Span::from_secs(9), Bind::None, None);
    lease.is_timed = true;
    lease.idempotency = Some(IdempotencyKey::new(5, "k"));
    lease.last_claim = Some(LastClaim {
        node: NodeId(2),
        boot: lease.boot,
        at: WallMillis(4),
        follows_others: true,
    });
    let key = encode_row_key(&RowKey::Lease(lease.id));
    line(&format!("row-v1 {}", hex(&key)), &encode_row(&key, &Row::Lease(lease)));
}

/// Compares the encodings with `vectors.txt`. `QUORUMD_REGENERATE=1` writes the file again: then
/// review its diff line by line.
#[test]
fn encodings_match_the_committed_vectors() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/wire/vectors.txt");
    if std::env::var_os("QUORUMD_REGENERATE").is_some() {
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).open(path).unwrap();
        std::io::Write::write_all(&mut file, generated().as_bytes()).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap();
    for (number, (committed, generated)) in committed.lines().zip(generated().lines()).enumerate() {
        assert_eq!(committed, generated, "line {} of vectors.txt", number + 1);
    }
    assert_eq!(committed.lines().count(), generated().lines().count(), "lines of vectors.txt");
}

/// Decodes all committed vectors, including old versions that this program no longer writes, and
/// encodes them to the same bytes.
#[test]
fn committed_vectors_are_decoded() {
    for line in include_str!("vectors.txt").lines() {
        let mut words = line.split(' ');
        let (name, first) = (words.next().unwrap(), unhex(words.next().unwrap()));
        let again = match name {
            "command-v1" => encode_command(&decode_command(&first.clone().into()).unwrap()).into(),
            "stamped-v1" => {
                let (wall, command) = decode_stamped(&first.clone().into()).unwrap();
                stamp_command(wall, &encode_command(&command)).into()
            }
            "batch-v1" => encode_entry_batch(&decode_entry_batch(&first).unwrap()),
            "hard-state-v1" => encode_hard_state(&decode_hard_state(&first).unwrap()),
            "membership-v1" => encode_membership(&decode_membership(&first).unwrap()),
            "genesis-v1" => encode_genesis(&decode_genesis(&first).unwrap()),
            "row-v1" => {
                let value = unhex(words.next().unwrap());
                let (key, row) = decode_row(&first, &value).unwrap();
                assert_eq!(encode_row_key(&key), first, "{line}");
                assert_eq!(hex(&encode_row(&first, &row)), hex(&value), "{line}");
                continue;
            }
            "hello" => encode_hello(&decode_hello(&first).unwrap()).into(),
            "hello-answer" => encode_hello_answer(&decode_hello_answer(&first).unwrap()).into(),
            "frame" => {
                let mut buffer = BytesMut::from(&first[..]);
                encode_frame(&FrameDecoder::new().next(&mut buffer).unwrap().unwrap()).into()
            }
            "backup-v1" | "backup-v2" | "backup-v3" => {
                let (mut reader, mut writer) = (BackupReader::default(), BackupWriter::default());
                let mut again = Vec::new();
                reader.add(&first);
                while let Some(block) = reader.next_block().unwrap() {
                    again.extend_from_slice(&match block {
                        BackupBlock::Header(header) => writer.header(header),
                        BackupBlock::Exclusion(exclusion) => writer.exclusion(exclusion),
                        BackupBlock::Records { records } => writer.records(records),
                        BackupBlock::End { .. } => std::mem::take(&mut writer).end(),
                    });
                }
                again
            }
            _ => panic!("no decoder for {name}"),
        };
        assert_eq!(hex(&again), hex(&first), "{line}");
    }
}

/// Compares a frame and two sealed values with bytes that were written by hand after
/// docs/internals/formats.md. This finds bugs that encoder and decoder share.
#[test]
fn encodings_match_the_documentation() {
    use quorumd_base::Term;

    use crate::raft::{Body, Entry, HardState, Message, Payload};

    let body = Body::AppendAccepted { matched: Index(300) };
    let message = Message { from: NodeId(1), to: NodeId(2), term: Term(7), body };
    let content = "090100000000000000110200000000000000180728ac02";
    let sum = super::seal::checksum(&[&[0x10], &unhex(content)]).to_le_bytes();
    let generated = format!("1700000010{}{content}", hex(&sum));
    assert_eq!(hex(&encode_frame(&PeerMessage::Raft(message))), generated);

    let entry = |index, payload| Entry { term: Term(3), index: Index(index), payload };
    let batch = [entry(9, Payload::Empty), entry(10, Payload::Command(vec![0xab].into()))];
    let content = "080912040803220012050803".to_owned() + "1201ab";
    let sum = super::seal::checksum(&[&[1], &unhex(&content)]).to_le_bytes();
    assert_eq!(hex(&encode_entry_batch(&batch)), format!("01{}{content}", hex(&sum)));

    let state = HardState { term: Term(3), vote: Some(NodeId(5)), commit: Index(10) };
    let content = "0803110500000000000000180a";
    let sum = super::seal::checksum(&[&[1], &unhex(content)]).to_le_bytes();
    assert_eq!(hex(&encode_hard_state(&state)), format!("01{}{content}", hex(&sum)));
}

/// The response to a host that lags can name all its leases, including those from the reserve.
#[test]
fn a_keepalive_response_can_name_every_lease() {
    let leases = (limits::LEASES_MAX + limits::LEASES_RESERVE) as u64;
    let gone = (1..=leases).map(LeaseId).collect();
    let response = KeepaliveAnswer { context: 1, gone, unapplied: Vec::new(), ages: Vec::new() };
    let message = PeerMessage::KeepaliveAnswer(response);

    let mut frame = BytesMut::from(&encode_frame(&message)[..]);
    assert_eq!(FrameDecoder::new().next(&mut frame), Some(Ok(message)));
}
