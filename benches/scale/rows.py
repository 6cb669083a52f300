"""The table of features: each with its load, its usual size and the interfaces that offer it."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import files
import keys
import queues
from sidecars import KINDS
from trial import Trial


@dataclass
class Row:
    name: str
    load: Callable[[Trial], None]
    size: int
    interfaces: str
    sidecars: tuple[str, ...] = KINDS


NATIVE = "http python rust"
MEMBER = ("member",)

# A command is a process, so the rows that run n commands have smaller sizes.
# An agent can have 1,024 open requests, which limits the watchers and waiters.
ROWS = [
    Row("put, get and delete n keys", keys.single, 500, f"{NATIVE} go node etcd"),
    Row("put, get and delete n keys", keys.single, 20, "quorumctl etcdctl"),
    Row("20 transactions of n keys", keys.transactions, 12, f"{NATIVE} quorumctl etcd"),
    Row("list n keys", keys.listing, 5_000, f"{NATIVE} quorumctl etcd etcdctl"),
    Row("delete a prefix of n keys", keys.deletion, 5_000, f"{NATIVE} quorumctl etcd etcdctl"),
    Row("history of a key with n changes", keys.history, 100, f"{NATIVE} quorumctl"),
    Row("undo n keys, one by one", keys.undo, 200, "python rust"),
    Row("undo a prefix of n keys", keys.undo_prefix, 2_000, "quorumctl"),
    Row("forget n deleted keys", keys.forget, 5_000, f"{NATIVE} quorumctl", MEMBER),
    Row("watch n keys, n/10 changes", keys.watch, 2_000, f"{NATIVE} quorumctl etcd etcdctl"),
    Row("mirror n keys, n/10 changes", keys.mirror, 2_000, "python go node"),
    Row("long poll of n keys, 10 changes", keys.poll, 500, "http"),
    Row("n watchers, 20 changes", keys.watchers, 80, f"{NATIVE} etcd"),
    Row("n watchers, 20 changes", keys.watchers, 10, "quorumctl"),
    Row("grant, renew, list and revoke n leases", queues.leases, 400, f"{NATIVE} etcd"),
    Row("grant, renew, list and revoke n leases", queues.leases, 20, "quorumctl"),
    Row("revoke a lease with n keys", queues.leased_keys, 1_000, f"{NATIVE} quorumctl etcd"),
    Row("register n workers", queues.registrations, 40, "python rust"),
    Row("acquire and release n timed locks", queues.timed_locks, 400, NATIVE),
    Row("run a function under each of n locks", queues.locked_work, 400, "python go node"),
    Row("run a function as each of n leaders", queues.leading_work, 40, "python go node"),
    Row("list n locks", queues.lock_list, 400, f"{NATIVE} quorumctl"),
    Row("steps in n elections", queues.leaders, 40, NATIVE),
    Row("steps of n standbys", queues.standbys, 40, NATIVE),
    Row("n waiters for a lock", queues.lock, 80, f"{NATIVE} go node etcd"),
    Row("n waiters for a lock", queues.lock, 10, "quorumctl"),
    Row("n waiters for a semaphore with n holders", queues.semaphore, 80, f"{NATIVE} go node"),
    Row("n waiters for a semaphore with n holders", queues.semaphore, 10, "quorumctl"),
    Row("n candidates in an election", queues.election, 80, f"{NATIVE} etcd"),
    Row("n candidates in an election", queues.election, 10, "quorumctl"),
    Row("n participants at a barrier", queues.barrier, 80, NATIVE),
    Row("n participants at a barrier", queues.barrier, 10, "quorumctl"),
    Row("run n jobs with once", queues.jobs, 20, "quorumctl"),
    Row("list n services", queues.services, 40, "http rust quorumctl", MEMBER),
    Row("doctor with n services", queues.doctor, 40, "quorumctl", MEMBER),
    Row("top with n services", queues.top, 40, "quorumctl", MEMBER),
    Row("ui with n services", queues.ui, 40, "quorumctl", MEMBER),
    Row("backup of n keys", files.backup, 5_000, f"{NATIVE} quorumctl etcdctl", MEMBER),
    Row("restore n keys", files.restore, 5_000, f"{NATIVE} quorumctl", MEMBER),
    Row("export n keys as JSON", partial(files.export, "keys.json"), 5_000, "quorumctl"),
    Row("export n keys as YAML", partial(files.export, "keys.yaml"), 5_000, "quorumctl"),
    Row("export n keys as files", partial(files.export, "keys/"), 1_000, "quorumctl"),
    Row("import n keys from JSON", partial(files.import_, "keys.json"), 5_000, "quorumctl"),
    Row("import n keys from YAML", partial(files.import_, "keys.yaml"), 5_000, "quorumctl"),
    Row("import n keys from files", partial(files.import_, "keys/"), 1_000, "quorumctl"),
    Row("n templates over 25n keys, once", files.render_once, 20, "quorumctl"),
    Row("n templates over 25n keys, restart", files.restart, 20, "quorumctl"),
    Row("n templates over 25n keys, 10 changes", files.changes, 20, "quorumctl"),
    Row("the child that renders n templates, 11 times", files.template_process, 20, "quorumctl"),
    Row("publish n files", files.publish, 500, "quorumctl"),
    Row("publish n files again, without state", files.publish_again, 500, "quorumctl"),
]
