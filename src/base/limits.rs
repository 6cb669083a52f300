//! All limits of the system, with unit and reason, and the relations between them.
//!
//! A limit that an operator may change is the default of an option here. A limit that protects
//! memory before the sender is known is a constant. The code that enforces a limit returns an error
//! that names it.

use super::time::Span;

// Access rules (docs/reference/configuration.md).

/// Maximum number of access rules in a configuration: each request is checked against each rule.
pub const ACCESS_RULES_MAX: usize = 256;
/// Maximum number of patterns in one list of an access rule.
pub const ACCESS_PATTERNS_MAX: usize = 256;
/// Maximum size in bytes of a record that reserves names for certain nodes.
pub const RESERVATION_BYTES_MAX: usize = 16 * 1024;
/// Maximum length in bytes of the name of such a record.
pub const RESERVATION_NAME_BYTES_MAX: usize = 63;

// Keys and requests. A larger request is refused with 413 `too_large` (docs/reference/api.md).

/// Maximum length of a key in bytes.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum length in bytes of a value from the port for etcd, and so of any stored one in format 2.
/// Kubernetes puts a header around a ConfigMap of 1 MiB.
pub const STORED_VALUE_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// Maximum length of a request body in bytes: a value of the maximum length in base64, and the JSON
/// of a transaction around it.
pub const REQUEST_BYTES_MAX: usize = 1024 * 1024 + 512 * 1024;
/// Maximum length in bytes of an encoded command in the log: the largest request and a header. The
/// encoding is shorter than the JSON of the request.
pub const COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX + 16 * 1024;
/// Maximum number of comparisons in a transaction, and of operations in each of its two lists, on
/// the etcd-compatible API and before format 10.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// The same limit on the HTTP API and in the log, from format 10 on.
pub const LARGE_TXN_OPERATIONS_MAX: usize = ENTRY_CHANGES_MAX;
/// Maximum number of operations and comparisons in one list on the etcd-compatible API, together
/// with its nested transactions. Before format 10, it is [`TXN_OPERATIONS_MAX`].
pub const TXN_NESTED_OPERATIONS_MAX: usize = 512;
/// Maximum number of transactions inside of each other.
pub const TXN_DEPTH_MAX: usize = 8;
/// Maximum length in bytes of a lock's or election's name, before percent-encoding. Encoding may
/// triple it, and the whole key `_elections/<name>/<lease>` must not exceed the maximum length of a
/// key.
pub const NAME_BYTES_MAX: usize = 1024;
/// Maximum length in bytes of the free text `info` of a lease.
pub const INFO_BYTES_MAX: usize = 1024;
/// Maximum number of reports of one kind, such as jobs, that one user has on one host.
pub const SERVICES_OF_HOST_MAX: usize = 500;
/// Number of reports of one kind on one host from which only root can add more.
pub const REPORTS_OF_KIND_MAX: usize = 5_000;
/// Maximum size in bytes of one such report.
pub const SERVICE_REPORT_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of units, of addresses, or of other items in a list of a service file.
pub const SERVICE_PARTS_MAX: usize = 64;
/// Maximum number of leases that one entry revokes or adopts, when many processes exit together or
/// when a daemon starts. Further entries contain the rest.
pub const BOUND_LEASES_BATCH_MAX: usize = ENTRY_CHANGES_MAX / 2;
/// Maximum length in bytes of the text that identifies a process: a boot id and three numbers.
pub const PROCESS_IDENTITY_BYTES_MAX: usize = 128;
/// Maximum length in bytes of an idempotency key, which consists of visible ASCII characters
/// (docs/reference/api.md).
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Maximum number of slots of a semaphore.
pub const SLOTS_MAX: u32 = 10_000;
/// Maximum number of participants of a barrier: one revision writes the queue entries of all of
/// them when the barrier opens.
pub const BARRIER_COUNT_MAX: u32 = 1_000;
/// Number of keys in one page of a list when the request sets no limit.
pub const LIST_KEYS_DEFAULT: usize = 1_000;
/// Maximum number of keys in one page of a list.
pub const LIST_KEYS_MAX: usize = 10_000;
/// Number of keys that a list request reads before it releases the state for a moment to others:
/// about one millisecond of work.
pub const LIST_STEP_KEYS: usize = 4_096;
/// Number of keys that an agent's request can look at without waiting for the scans of its rule.
pub const SCAN_FREE_KEYS: usize = 256;
/// Size in bytes of keys and values at which a page of a list, or a part of a watch's first
/// snapshot, ends early: one response must not keep megabytes in memory for a slow reader.
pub const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

// The replicated state.

/// Maximum number of keys and leases that one entry changes. A larger request continues in further
/// entries, so that no entry delays the others by more than a few milliseconds. Must be equal on
/// all replicas.
pub const ENTRY_CHANGES_MAX: usize = 1_000;
/// Maximum number of key changes whose history one entry compacts. If many revisions wait, the
/// limit grows up to `ENTRY_CHANGES_MAX`. A single revision with more changes is compacted as a
/// whole. Each change takes some microseconds in a store of a million keys, because its key is no
/// longer in the processor's cache. Must be equal on all replicas.
pub const COMPACTED_CHANGES_MAX: usize = 250;
/// Maximum number of keys that one transaction reads or deletes. Deleted keys that are still in the
/// history count. Must be equal on all replicas.
pub const TXN_READ_KEYS_MAX: usize = 10_000;
/// Maximum size in bytes of the keys and values that one transaction reads. Must be equal on all
/// replicas.
pub const TXN_READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Size in bytes of keys and values above which new data is refused with 507.
pub const STORE_BYTES_MAX_DEFAULT: u64 = 1024 * 1024 * 1024;
/// Size in bytes by which applications can exceed that quota: enough for a lock under each lease.
pub const OVER_QUOTA_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Further bytes for the queue entries and records of supervisors, jobs and administration.
pub const STORE_BYTES_RESERVE: usize = 64 * 1024 * 1024;
/// Maximum length in bytes of an election value or a job record that a full store still accepts.
pub const SMALL_VALUE_BYTES_MAX: usize = 16 * 1024;
/// Number of leases at which applications get no more.
pub const LEASES_MAX: usize = 100_000;
/// Further leases for supervisors, jobs and administration.
pub const LEASES_RESERVE: usize = 20_000;
/// Maximum number of keys that are attached to one lease, because the entry that ends the lease
/// deletes them all. Must be equal on all replicas.
pub const LEASE_KEYS_MAX: usize = 10_000;
/// The same limit in format 1.
pub const LEASE_KEYS_FORMAT_1_MAX: usize = 500;
/// Maximum number of keys and leases that one entry ends, unless they belong to a single lease.
/// These keys can be anywhere in the store, so each of them takes longer than a key of a deleted
/// prefix. Must be equal on all replicas.
pub const ENDED_CHANGES_MAX: usize = 500;
/// Memory in bytes that a version of a key needs in addition to its key and value. 480 bytes were
/// measured with 300,000 small keys.
pub const VERSION_OVERHEAD_BYTES: usize = 512;
/// Maximum number of waiters and holders in the queue of a lock or election.
pub const QUEUE_LENGTH_MAX: usize = 10_000;
/// Maximum number of holders that a waiter is told of. Thousands may wait behind thousands.
pub const NAMED_HOLDERS_MAX: usize = 10;
/// Further entries in each queue for supervisors and jobs. Each half has one for every member.
pub const QUEUE_LENGTH_RESERVE: usize = 2 * MEMBERS_MAX;
/// Maximum number of past holders that are remembered for each lock and election. Must be equal on
/// all replicas.
pub const PAST_HOLDS_OF_QUEUE_MAX: usize = 10;
/// Maximum number of past holders of all locks and elections together, with up to about a kilobyte
/// each. Must be equal on all replicas.
pub const PAST_HOLDS_MAX: usize = 10_000;
/// Maximum number of versions that a key retains after compaction. Must be equal on all replicas.
pub const TRAIL_VERSIONS_MAX: usize = 5;
/// Size in bytes above which the retained versions of a key count as large. Must be equal on all
/// replicas.
pub const TRAIL_LARGE_BYTES: u64 = 64 * 1024;
/// Maximum memory in bytes for the retained versions of changed keys. Those of deleted keys and the
/// large ones each have as much again. Must be equal on all replicas, as must
/// `VERSION_OVERHEAD_BYTES`.
pub const TRAIL_POOL_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Minimum time in milliseconds for which an idempotency key is remembered, measured by the log's
/// clock. It is ten minutes plus a tenth, because that clock may run up to a tenth too fast.
pub const IDEMPOTENCY_MILLIS_MIN: u64 = 11 * 60 * 1_000;
/// Maximum number of remembered idempotency keys. One user may use eight ninths of them, which is
/// enough for 10,000 writes a second. When all keys of a user are younger than the minimum time, a
/// request of this user with a new key is refused with 429.
pub const IDEMPOTENCY_KEYS_MAX: usize = 7_500_000;
/// Further idempotency keys for supervisors, jobs and administration.
pub const IDEMPOTENCY_KEYS_RESERVE: usize = 500_000;
/// Maximum size in bytes of the records that a transaction returns, for its results to be stored
/// with its idempotency key.
pub const IDEMPOTENCY_OUTCOME_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size in bytes of all stored results of transactions together.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of expired idempotency keys that one entry removes. An entry adds at most one
/// key, so the expired ones cannot accumulate; and no entry takes long.
pub const IDEMPOTENCY_FORGOTTEN_MAX: usize = 16;
/// Distance between the revisions of two epochs if the clock cannot tell where the second begins.
/// Before format 9, this is also the least distance. Must be equal on all replicas.
pub const EPOCH_REVISIONS: u64 = 10_000_000;
/// The distance by which a restore jumps in format 1.
pub const RESTORE_REVISIONS: u64 = 1_000_000_000;
/// Maximum of epochs and of the revisions at which they begin, because JSON numbers are exact up to
/// here.
pub const EXACT_NUMBER_MAX: u64 = (1 << 53) - 1;
/// Time in milliseconds without progress, measured by the log's clock, after which the restore of a
/// backup is given up. Must be equal on all replicas.
pub const RESTORE_IDLE_MILLIS_MAX: u64 = 5 * 60 * 1_000;
/// Maximum number of keys that are attached to leases when the restore of a backup finishes. Its
/// last entry copies these keys, and must not take longer than an election timeout. Must be equal
/// on all replicas.
pub const RESTORE_LEASED_KEYS_MAX: usize = 100_000;
/// The history before older rises is compacted, and then their gaps are forgotten. Must be equal on
/// all replicas.
pub const RISES_KEPT: usize = 1_000;
/// Maximum number of keys in one block of a backup. One entry of the log restores them, which takes
/// some milliseconds.
pub const BACKUP_BLOCK_KEYS_MAX: usize = 4_096;
/// Maximum size in bytes of the keys and values in a block of a backup. The first key always fits.
pub const BACKUP_BLOCK_BYTES: usize = 256 * 1024;
/// Number of entries between two comparisons of the members' digests. At 10,000 writes a second,
/// each member sends ten small messages a second for it; in a quiet cluster hardly any.
pub const DIGEST_INTERVAL_ENTRIES: u64 = 1_024;
/// Maximum number of requests of one boot of a node, above its floor, that are remembered as
/// applied.
pub const DEDUPE_WINDOW_MAX: usize = 65_536;
/// Number of revisions of history that are kept for watches and for reads of earlier revisions.
pub const HISTORY_REVISIONS_DEFAULT: u64 = 10_000;
/// Size in bytes of the history that is kept for watches and for reads of earlier revisions.
pub const HISTORY_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;

// Leases.

/// Minimum time to live of a lease.
pub const TTL_MIN: Span = Span::from_secs(1);
/// The Rust client renews a lease below this time to live more often, to outlast an election.
pub const SHORT_TTL: Span = Span::from_secs(3);
/// The time between two renewals of such a lease.
pub const SHORT_TTL_RENEWAL_INTERVAL: Span = Span::from_millis(100);
/// Maximum time to live of a lease.
pub const TTL_MAX: Span = Span::from_secs(24 * 60 * 60);
/// Maximum time to live of a lease from the port for etcd, and so of any stored one in format 2.
pub const STORED_TTL_MAX: Span = Span::from_secs(9_000_000_000);
/// Time to live of a lease when the request sets none.
pub const TTL_DEFAULT: Span = Span::from_secs(10);
/// Maximum length of a step or a timed lock. Its lease must stay below [`TTL_MAX`].
pub const STEP_MAX: Span = Span::from_secs(12 * 60 * 60);
/// Maximum number of processes that are remembered to have steps under one `id`. Each of them is a
/// descendant of the one before.
pub const STEP_PROCESSES_MAX: usize = 8;
/// Minimum time to live that a candidate can choose.
pub const CANDIDATE_TTL_MIN: Span = Span::from_secs(2);
/// Minimum time to live of a candidate before its first step, so that it outlasts an election.
/// Must be equal on all replicas.
pub const WAITING_CANDIDATE_TTL_MIN: Span = Span::from_secs(3);
/// Maximum time to live of a candidate before its first step. Must be equal on all replicas.
pub const WAITING_CANDIDATE_TTL: Span = Span::from_secs(10);
/// Minimum time to live of a request that waits for a timed lock, so that it outlasts an election.
/// Must be equal on all replicas.
pub const TIMED_WAITER_TTL_MIN: Span = Span::from_secs(6);
/// Maximum time to live of such a request, whose host may be dead. Must be equal on all replicas.
pub const TIMED_WAITER_TTL_MAX: Span = Span::from_secs(10);
/// Maximum time to live of a claim that is kept for a waiter's turn. It covers `for=5s`, and lets a
/// dead host block no longer than it could as a waiter. Must be equal on all replicas.
pub const EARLY_CLAIM_TTL_MAX: Span = Span::from_secs(7);
/// Maximum age of such a claim at the turn, on the clock of the log. Must be equal on all replicas.
pub const EARLY_CLAIM_AGE_MAX: Span = Span::from_millis(400);
/// Maximum `wait` for a timed lock. Its idempotency key must outlast the wait.
pub const TIMED_WAIT_MAX: Span = Span::from_secs(5 * 60);
/// Maximum length in bytes of the `id` of a candidate.
pub const CANDIDATE_ID_BYTES_MAX: usize = 256;
/// Time to live of a host lease, the parent of the leases that are bound on that host. Each child
/// expires by its own time to live. This one only limits how long a host that disappeared is still
/// listed.
pub const HOST_LEASE_TTL: Span = Span::from_secs(60);
/// Time that a daemon has for an announced restart. Its leases with a shorter time to live do not
/// expire meanwhile. Must be equal on all replicas.
pub const RESTART_TTL: Span = TTL_DEFAULT;
/// Maximum number of leases whose age a vote carries, in about 250 kB: on a slow link, a longer
/// vote would miss the election timeout. The leases that end last are left out, and follow in
/// pages after the election.
pub const LEASE_AGES_MAX: usize = 8_192;
/// Maximum number of leases in such a page: about 60 kB, and a few milliseconds of work.
pub const LEASE_AGES_PAGE_MAX: usize = 2_048;
/// Maximum number of leases that a heartbeat names. A heartbeat that confirms more names none, and
/// its receiver assumes that all were renewed.
pub const HEARTBEAT_LEASES_MAX: usize = 8_192;
/// Number of entries that are remembered for each host as affecting one of its bound leases. A host
/// that lacks older ones extends none of these leases until it has applied them.
pub const HOST_LEASE_ENTRIES_MAX: usize = 256;

/// Returns the part of a lease's time to live that its holder must not use. It covers clock drift,
/// and the time between the node's decision that the lease is still valid and the arrival of that
/// response at the holder.
///
/// It is a sixteenth of the time to live, and at least 50 ms. That allows for hardware clocks that
/// are each wrong by 2 %, while a crystal drifts by less than 0.02 %.
pub const fn deadline_margin(ttl: Span) -> Span {
    let part = ttl.divided_by(16);
    let least = Span::from_millis(50);
    if part.as_micros() > least.as_micros() { part } else { least }
}

// Consensus.

/// Maximum number of voters. More of them slow down every write and tolerate more failures than
/// anybody needs.
pub const VOTERS_MAX: usize = 9;
/// Maximum number of members: voters and learners.
pub const MEMBERS_MAX: usize = 1_000;
/// Maximum length in bytes of the name of a node or a cluster: it must fit in a certificate's URI
/// and in a DNS name.
pub const NODE_NAME_BYTES_MAX: usize = 253;
/// Maximum length in bytes of a member's `host:port`.
pub const ADDRESS_BYTES_MAX: usize = 320;
/// Maximum size in bytes of the entries in one append message. An append always contains at least
/// one entry.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of entries in one append message.
pub const APPEND_ENTRIES_MAX: usize = 4_096;
/// Maximum size in bytes of the appends that are sent to one follower and not acknowledged yet.
pub const INFLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of append messages that are sent to one follower and not acknowledged yet.
pub const INFLIGHT_MESSAGES_MAX: usize = 256;
/// Size in bytes of the log in memory above which a leader refuses new entries. The log normally
/// keeps far less for members that lag behind. It only grows this large while the state cannot be
/// saved.
pub const LOG_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Size in bytes up to which a leader's log grows for a member that receives a snapshot, or the
/// entries after it. It stays below `LOG_BYTES_MAX`, so that one slow member stops no write.
pub const LOG_CATCH_UP_BYTES_MAX: u64 = LOG_BYTES_MAX / 2;
/// Number of entries that are kept for members that lag behind. A member that lacks older ones gets
/// a snapshot.
pub const LOG_RETAINED_ENTRIES_DEFAULT: u64 = 100_000;
/// Size in bytes of the entries that are kept for members that lag behind.
pub const LOG_RETAINED_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// Maximum size in bytes of the rows in one chunk of a snapshot. A longer row gets a chunk of its
/// own.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of rows in one chunk of a snapshot. Each row has at least one byte of key and six
/// of content.
pub const SNAPSHOT_CHUNK_ROWS_MAX: usize = 64 * 1024;
/// Maximum number of chunks that are sent to one member and not acknowledged yet: enough for a
/// distant member, and few enough for the sender's memory.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT: usize = 8;
/// Maximum number of members to which a leader sends snapshots at the same time. Others wait.
pub const SNAPSHOTS_AT_ONCE: usize = 2;
/// Maximum number of messages in the queue of one peer's bulk connection. No sender has more of
/// them in flight.
pub const PEER_BULK_QUEUE_FRAMES_MAX: usize = 2 * SNAPSHOT_CHUNKS_IN_FLIGHT;
/// Maximum size in bytes of the snapshot data that a leader sends per second, to all members
/// together.
pub const SNAPSHOT_BYTES_PER_SECOND_DEFAULT: u64 = 32 * 1024 * 1024;
/// Maximum size in bytes of the proposals in a leader's log that are not committed yet.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;

// `quorumctl files`.

/// Maximum number of files that are rendered from keys on one host.
pub const FILES_MAX: usize = 256;
/// Maximum number of directories on one host whose files are published as keys.
pub const PUBLISHED_MAX: usize = 64;
/// Maximum number of keys and prefixes that one file can read. Each takes a connection for its
/// watch.
pub const FILE_KEYS_MAX: usize = 64;
/// Maximum size of a rendered file in bytes.
pub const RENDERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of steps of a template, including the checks of its operands: enough for some
/// thousand keys with a hundred operations each, and done in well under a second.
pub const RENDER_FUEL: u64 = 6_000_000;
/// Maximum memory in bytes of the process that renders templates, without its stack.
pub const RENDER_MEMORY_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Maximum processor time to parse and render one template.
pub const RENDER_TIME_MAX: Span = Span::from_secs(10);
/// Maximum length of a template in bytes.
pub const TEMPLATE_BYTES_MAX: usize = 256 * 1024;
/// Maximum length in bytes of the name of a rendered file. The temporary file beside it has a name
/// that is 26 bytes longer, and file systems allow 255.
pub const RENDERED_NAME_BYTES_MAX: usize = 200;
/// Size in bytes of the part of a command's output that is kept for its report.
pub const COMMAND_OUTPUT_BYTES_MAX: usize = 2 * 1024;
/// Maximum number of files in one published directory.
pub const PUBLISHED_FILES_MAX: usize = 20_000;
/// Maximum length in bytes of the name of a published file.
pub const PUBLISHED_NAME_BYTES_MAX: usize = 64;

// Requests in flight on one node.

/// Maximum number of requests on one node that wait for their outcome. Further ones are refused
/// with 429.
pub const PENDING_REQUESTS_MAX: usize = 16_384;
/// Number of further requests, and of further events, that applications cannot use.
pub const PENDING_REQUESTS_RESERVE: usize = CONNECTIONS_RESERVE;
/// Maximum number of events that wait for the replica thread: two for each pending request, and as
/// many again for messages of peers.
pub const MAILBOX_EVENTS_MAX: usize = 65_536;
/// Maximum `timeout` that a request may set.
pub const TIMEOUT_MAX: Span = Span::from_secs(600);
/// `timeout` of a request that sets none (docs/reference/api.md).
pub const TIMEOUT_DEFAULT: Span = Span::from_secs(5);

// Peers.

/// Maximum length in bytes of a frame between peers: the largest append with its headers.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum length in bytes of the first frame of a connection, which is read before the peer is
/// known to be a member.
pub const HELLO_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of frames in the queue of a connected peer. When the queue is full, newer frames
/// are dropped, and Raft sends them again.
pub const PEER_QUEUE_FRAMES_MAX: usize = 4_096;
/// Maximum number of refused connections that are remembered, by reason and source. When all of
/// them are recent, further ones are neither listed nor logged: connections from many addresses
/// must fill neither the memory nor the log.
pub const PEER_REFUSALS_MAX: usize = 256;
/// Maximum number of connections on the peer port that have not finished their handshake.
pub const HANDSHAKES_MAX: usize = 64;
/// Maximum number of such connections from one IP address. All nodes of a cluster on one
/// host can restart together, while an attacking host cannot use up all handshakes.
pub const HANDSHAKES_PER_ADDRESS_MAX: usize = 16;
/// Maximum duration of a handshake and the hello after it.
pub const HANDSHAKE_TIMEOUT: Span = Span::from_secs(5);
/// Maximum size of the TCP segments of members and agents, except on loopback. A packet then has at
/// most 1,200 bytes, which passes VPNs and overlay networks even if path MTU discovery fails.
pub const SEGMENT_BYTES_MAX: usize = 1_140;
/// Maximum age of a connection between members before it is replaced, so that a certificate is not
/// accepted much longer than it is valid. One of the two nodes replaces the connection in the last
/// quarter of this time.
pub const PEER_CONNECTION_AGE_MAX: Span = Span::from_secs(60 * 60);
/// Maximum time that a connection stays open after its certificate stopped being trusted: its node
/// may be about to connect with a new one.
pub const PEER_DISTRUSTED_AGE_MAX: Span = Span::from_secs(10);
/// Maximum number of certificates in a peer's chain: its own, and two between that and a root.
pub const CERTIFICATE_CHAIN_MAX: usize = 3;
/// Maximum length in bytes of a certificate in a peer's chain.
pub const CERTIFICATE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of certificates that a member presents to a joining host: its chain and the roots
/// that it trusts.
pub const JOIN_CHAIN_MAX: usize = 8;
/// Maximum length in bytes of a joining host's request for a certificate, which is read before the
/// host is authenticated.
pub const JOIN_REQUEST_BYTES_MAX: usize = 4 * 1024;
/// Maximum length in bytes of the response to that request: a certificate, the roots, the voters.
pub const JOIN_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of requests for certificates that are processed at the same time. Further hosts
/// are asked to retry.
pub const JOINS_AT_ONCE_MAX: usize = 16;
/// Maximum number of members that a node queries for their status at the same time, for one request
/// of `GET /v1/cluster`. With 300 members that do not respond, the request takes 15 seconds.
pub const MEMBERS_ASKED_AT_ONCE_MAX: usize = 64;
/// Maximum time that a member has to respond to such a request.
pub const MEMBER_STATUS_TIMEOUT: Span = Span::from_secs(3);
/// Maximum number of broken connections in the status that a member sends to another one.
pub const MEMBER_STATUS_LINKS_MAX: usize = 64;
/// Maximum length in bytes of the description of a problem in such a status. Together with the
/// broken connections, the status must fit in a response.
pub const MEMBER_STATUS_DETAIL_BYTES_MAX: usize = 1024;
/// Maximum number of unused join tokens, and of hosts that have joined and are not members yet.
pub const JOIN_TOKENS_MAX: usize = 1_000;
/// Maximum number of hosts that one join token admits.
pub const JOIN_TOKEN_HOSTS_MAX: usize = 500;
/// Maximum validity of a join token.
pub const JOIN_TOKEN_LIFE_MAX: Span = Span::from_secs(24 * 60 * 60);

// The local API.

/// Maximum number of connections to the local socket.
pub const CONNECTIONS_MAX: usize = 8_192;
/// Number of further connections, and of further streams, that applications cannot use: eight for
/// each service of a host, which all reconnect after a restart of the daemon.
pub const CONNECTIONS_RESERVE: usize = 4_096;
/// Maximum length of a request's header section in bytes.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of header fields of a request.
pub const HEADERS_MAX: usize = 64;
/// Maximum time to receive a request's header section.
pub const HEAD_TIMEOUT: Span = Span::from_secs(10);
/// Maximum time to receive a request's body.
pub const BODY_TIMEOUT: Span = Span::from_secs(30);
/// Maximum idle time of a connection between two requests.
pub const IDLE_TIMEOUT: Span = Span::from_secs(300);
/// Time without a message after which a watch stream gets a progress message
/// (docs/reference/api.md).
pub const PROGRESS_INTERVAL: Span = Span::from_secs(5);
/// Number of the newest revisions that a node keeps for active watchers even when they are
/// compacted: a compaction at the newest revision must not end watches that are a moment behind.
pub const WATCH_GRACE_REVISIONS: usize = 1_000;
/// Time after a compaction from which those revisions are kept only up to `WATCH_GRACE_BYTES`.
pub const WATCH_GRACE: Span = Span::from_secs(15);
/// Size in bytes up to which the history for watchers keeps compacted revisions for any time.
pub const WATCH_GRACE_BYTES: u64 = 64 * 1024;
/// Size in bytes of the unread revisions above which no further one is set aside for a watcher.
pub const WATCH_UNREAD_BYTES: u64 = 64 * 1024;
/// Maximum size in bytes of one such revision: the largest request, and the values that it
/// replaces.
pub const WATCH_UNREAD_REVISION_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum size in bytes of the encoded watch messages that are kept to be sent to further
/// watchers.
pub const WATCH_RENDER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size in bytes of the responses to long polls that are kept for further polls.
pub const POLL_CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;

const _: () = assert!(VALUE_BYTES_MAX < REQUEST_BYTES_MAX, "a longest value must fit in a request");
const _: () = assert!(
    COMMAND_BYTES_MAX + 32 * 1024 < FRAME_BYTES_MAX,
    "a request of the maximum length must fit in a forwarded frame"
);
const _: () = assert!(
    APPEND_BYTES_MAX + COMMAND_BYTES_MAX + 48 * 1024 < FRAME_BYTES_MAX,
    "an append that contains an entry of the maximum length must fit in a frame"
);
const _: () = assert!(
    SNAPSHOT_CHUNK_BYTES / 7 < SNAPSHOT_CHUNK_ROWS_MAX,
    "a chunk must reach its maximum size before its maximum number of rows"
);
const _: () = assert!(
    SNAPSHOT_CHUNK_BYTES + KEY_BYTES_MAX * 2 + STORED_VALUE_BYTES_MAX < FRAME_BYTES_MAX / 2,
    "a chunk, or a row of the maximum length, must fit in a frame"
);
const _: () = assert!(APPEND_BYTES_MAX < INFLIGHT_BYTES_MAX, "the window holds several appends");
const _: () = assert!(
    NAME_BYTES_MAX * 3 + 64 <= KEY_BYTES_MAX,
    "a percent-encoded name with its prefix and lease must not exceed the length of a key"
);
const _: () = assert!(
    BACKUP_BLOCK_BYTES + 16 * BACKUP_BLOCK_KEYS_MAX < COMMAND_BYTES_MAX
        && KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX + 1_024 < COMMAND_BYTES_MAX,
    "a block of a backup must fit in a command"
);
const _: () = assert!(HELLO_BYTES_MAX < FRAME_BYTES_MAX, "a hello must fit in a frame");
const _: () = assert!(
    TTL_MIN.as_micros() > 4 * deadline_margin(TTL_MIN).as_micros(),
    "the margin must leave most of the shortest lease to its holder"
);
const _: () = assert!(
    PROGRESS_INTERVAL.as_micros() < Span::from_secs(10).as_micros(),
    "a silent watch stream must get a progress message at least every 10 s"
);
