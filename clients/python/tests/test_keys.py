"""Keys, transactions and leases, and what a failed request reports."""

import os
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import quorumd
from harness import ODD_NAMES, PATIENCE, Case, cluster, differs, some, until
from quorumd import Compare, Delete, Get, Put


class Keys(Case):
    def test_a_registration_leaves_its_key_alone_after_old_news_of_its_absence(self) -> None:
        with self.client.register(self.name, "") as registration:
            before = self.other.get(self.name)
            quorumd._wait.block(registration._twin._restore())
            self.other.lease(some(some(before).lease))
            self.assertEqual(self.other.get(self.name), before)

    def test_a_registration_replaces_a_missing_key_and_not_another_value(self) -> None:
        with self.client.register(self.name, "old", info=self.name):
            self.other.delete(self.name)
            self.assertEqual(until(lambda: self.other.get(self.name)).text, "old")
            with self.other.register(self.name, "new", info=self.name):
                self.client.get(self.name)  # Afterwards the first one's daemon knows.
                self.assertEqual(self.value(self.name), b"new")
            self.assertEqual(until(lambda: self.other.get(self.name)).text, "old")
        self.assertIsNone(self.other.get(self.name))
        until(lambda: not self.leases())

    def test_odd_names_and_values_come_back_unchanged(self) -> None:
        for key in ODD_NAMES:
            with self.subTest(key=key):
                raw = key.encode(errors="surrogateescape")
                self.assertEqual(self.client.put(raw, key).key, key)
                [listed] = self.client.list_all(key)
                self.assertEqual((listed.key, listed.value), (key, raw))
                self.assertEqual(self.client.get(key), listed)
                self.assertTrue(self.client.txn([Compare(key, "value", "==", raw)], [Delete(key)]))
                self.assertIsNone(self.client.get(key))

    def test_values_from_empty_to_too_large(self) -> None:
        for value in b"", bytes(range(256)) * 4096:
            self.client.put(self.name, value)
            self.assertEqual(self.value(self.name), value)
        with self.assertRaises(quorumd.Problem) as raised:
            self.client.put(self.name, bytes(10 << 20))
        self.assertEqual((raised.exception.code, raised.exception.applied), ("too_large", "no"))
        self.assertEqual(self.client.delete(self.name).deleted, 1)

    def test_conditions_and_old_revisions(self) -> None:
        first = self.client.put(self.name, "1", if_absent=True).revision
        second = self.client.put(self.name, "2", if_revision=first).revision
        failed = quorumd.PreconditionFailed
        self.assertRaises(failed, self.client.put, self.name, "3", if_absent=True)
        self.assertRaises(failed, self.client.put, self.name, "3", if_revision=0)
        with self.assertRaises(failed) as raised:
            self.client.delete(self.name, if_revision=first)
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).problem.mod_revision, second)
        self.assertEqual(some(self.client.get(self.name, revision=first)).text, "1")
        member = cluster()[0].admin if differs("local reads") else self.other
        local = member.get(self.name, consistency="local", min_revision=second)
        self.assertEqual(some(local).text, "2")
        answer = self.client.txn([Compare(self.name, "version", "<", 2)], [], [Get(self.name)])
        self.assertEqual((bool(answer), answer.results[0].keys), (False, [local]))

    def test_list_all_reads_every_page(self) -> None:
        keys = [f"{self.name}/\udcff+{number:04}" for number in range(1100)]
        for at in range(0, 1100, 110):
            self.client.txn(then=[Put(key, "") for key in keys[at : at + 110]])
        self.assertEqual([record.key for record in self.client.list_all(self.name)], keys)
        self.assertEqual(self.client.list(self.name, count_only=True).count, 1100)
        self.assertEqual(self.client.delete_prefix(self.name).deleted, 1100)

    def test_changes_are_listed_undone_and_forgotten(self) -> None:
        self.assertIsNone(self.client.undo(self.name))
        first = self.other.put(self.name, "").revision
        self.assertIsNone(some(self.client.undo(self.name)).value_of)
        self.assertEqual(some(self.client.undo(self.name)).value_of, first)
        self.client.put(self.name, b"\xff")
        log = self.client.log(self.name).changes
        self.assertEqual([change.value for change in log], [b"\xff", b"", None, b""])
        author = ("n1@app", mock.ANY) if differs("callers") else ("n1", os.getuid())
        self.assertEqual((log[-1].kind, log[-1].node, log[-1].uid), ("create", *author))
        self.client.undo(self.name, to=first)
        self.assertEqual(self.value(self.name), b"")
        self.node.admin.forget(self.name)
        self.assertIsNone(self.client.undo(self.name))
        self.client.put(self.name, "new")
        self.node.admin.forget(prefix=self.name)
        self.assertEqual(len(self.client.log(self.name).changes), 1)

    def test_threads_share_a_client(self) -> None:
        keys = [f"{self.name}/{number}" for number in range(100)]
        with ThreadPoolExecutor(12) as pool:
            self.assertEqual([put.key for put in pool.map(self.client.put, keys, keys)], keys)

    def test_a_lost_answer_is_reported_or_asked_for_again(self) -> None:
        with self.assertRaises(quorumd.Broken) as raised:
            quorumd.Client(self.proxy(0), timeout=PATIENCE).put(self.name, "1")
        self.assertEqual(raised.exception.applied, "maybe")
        answer = quorumd.Client(self.proxy(0)).put(self.name, "2", retry_for=PATIENCE)
        self.assertEqual(answer.version, 2)

    def test_retries_end_before_the_cluster_forgets_their_key(self) -> None:
        with mock.patch("quorumd._call._REPEAT_WITHIN", 1), self.assertRaises(quorumd.Broken):
            quorumd.Client(self.proxy(0)).put(self.name, "", retry_for=PATIENCE)

    def test_a_restart_between_two_writes_needs_no_retry(self) -> None:
        client = quorumd.Client(self.node.socket, timeout=PATIENCE)
        client.put(self.name, "1")
        with self.node.down(), self.assertRaisesRegex(quorumd.Connect, "is quorumd running"):
            self.client.put(self.name, "never", retry_for=0)
        self.assertEqual(client.put(self.name, "2").version, 2)

    def test_keys_end_with_their_lease(self) -> None:
        granted = self.client.grant_lease(timedelta(minutes=1), info=self.name)
        self.client.put(self.name, "", lease=granted.lease)
        self.assertEqual(self.client.lease(granted.lease).keys[0].key, self.name)
        self.assertEqual(self.leases(), [granted.lease])
        self.assertTrue(0 < self.client.keep_alive(granted.lease).valid_until - quorumd.now() < 60)
        with self.client.lease_events(granted.lease) as events:
            self.client.revoke_lease(granted.lease)
            self.assertEqual([event.state for event in events][-1], "lost")
        self.assertIsNone(self.client.get(self.name))
        self.assertRaises(quorumd.LeaseNotFound, self.client.keep_alive, granted.lease)
        if differs("bound leases"):
            return
        with self.client.grant_lease_of_connection(3600) as events:
            self.client.put(self.name, "", lease=next(events).lease)
        until(lambda: self.client.get(self.name) is None)
