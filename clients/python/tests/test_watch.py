"""Watches deliver every change once and in order, whatever happens to their connection."""

import contextlib
import logging
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import quorumd
from harness import PATIENCE, Case, cluster, differs, some, stopped, until


def next_event(watch: quorumd.Watch[quorumd.WatchMessage]) -> quorumd.WatchEvent:
    def changes() -> list[quorumd.WatchEvent]:
        message = watch.next(PATIENCE)
        return message.events if isinstance(message, quorumd.Changes) else []

    [event] = until(changes)
    return event


def has_logged(
    watch: quorumd.Watch[quorumd.WatchMessage], records: list[logging.LogRecord], count: int
) -> bool:
    with contextlib.suppress(TimeoutError):
        watch.next(0.05)
    return len(records) >= count


class Watches(Case):
    def test_a_watch_continues_after_restarts(self) -> None:
        with self.client.watch(self.name, prev=True) as watch:
            self.client.put(self.name, "before")
            self.assertEqual(next_event(watch).text, "before")
            for by in signal.SIGTERM, signal.SIGKILL:
                with self.node.down(by):
                    self.other.put(self.name, by.name)
                    until(lambda: isinstance(watch.step(PATIENCE), quorumd.Interrupted))
                self.assertEqual(next_event(watch).text, by.name)
            self.other.delete(self.name)
            event = next_event(watch)
            self.assertEqual((event.kind, some(event.prev).text), ("delete", "SIGKILL"))

    def test_each_long_interruption_logs_one_warning(self) -> None:
        with self.client.watch(self.name) as watch, mock.patch("quorumd._watch._WARN_AFTER", 0):
            for value in "first", "second":
                with self.assertLogs("quorumd", "INFO") as logs:
                    with self.node.down():
                        self.other.put(self.name, value)
                        until(partial(has_logged, watch, logs.records, 3))
                    self.assertEqual(next_event(watch).text, value)
                levels = [record.levelname for record in logs.records]
                self.assertEqual(levels.count("WARNING"), 1, logs.output)

    def test_no_change_is_missed_wherever_the_connection_breaks(self) -> None:
        for length in range(150, 700, 70):
            client = quorumd.Client(self.proxy(length), retry_for=PATIENCE)
            with self.subTest(length=length), client.watch(self.name) as watch:
                written = [self.client.put(self.name, "").revision for _ in range(3)]
                self.assertEqual([next_event(watch).mod_revision for _ in written], written)

    def test_a_silent_daemon_interrupts_a_watch(self) -> None:
        with self.client.watch(self.name) as watch:
            with stopped(self.node.process), mock.patch("quorumd._watch._SILENCE_MAX", 0.05):
                until(lambda: isinstance(watch.step(PATIENCE), quorumd.Interrupted))
                self.other.put(self.name, "late")
            self.assertEqual(next_event(watch).text, "late")

    def test_silence_before_a_future_revision_is_no_interruption(self) -> None:
        start = self.client.put(self.name, "old").revision + 1_000_000
        with (
            self.client.watch(self.name, from_revision=start) as watch,
            mock.patch("quorumd._watch._SILENCE_MAX", 0.05),
        ):
            self.assertRaises(TimeoutError, watch.step, 0.5)

    def test_a_gap_in_the_history_is_an_error_or_a_new_snapshot(self) -> None:
        old, new = f"{self.name}/old", f"{self.name}/new"
        self.client.put(old, "1")
        with self.client.watch(prefix=self.name) as watch, self.client.mirror(self.name) as mirror:
            self.assertEqual(next(mirror).values, {old: b"1"})
            with self.node.down():
                self.other.delete(old)
                cluster()[0].admin.compact(self.other.put(new, "2").revision)
            self.client.get(new)  # Afterwards this node has compacted too.
            self.assertRaises(quorumd.Compacted, next_event, watch)
            self.assertEqual(next(mirror).values, {new: b"2"})
            self.other.delete(new)
            self.assertEqual(next(mirror).values, {})
        self.assertRaises(quorumd.Compacted, self.client.watch, old, from_revision=1)
        with self.client.watch(old, from_revision=1, initial=True) as watch:
            self.assertIsInstance(next(watch), quorumd.Resync)

    def test_a_timeout_loses_nothing_and_another_thread_can_close(self) -> None:
        with ThreadPoolExecutor() as pool, self.client.mirror(self.name) as mirror:
            self.assertEqual(next(mirror).values, {})
            self.assertRaises(TimeoutError, mirror.next, 0.01)
            self.client.put(self.name, "1")
            self.assertEqual(next(mirror).values, {self.name: b"1"})
            reader = pool.submit(mirror.next, PATIENCE)
            until(reader.running)
            mirror.close()
            self.assertIsNone(reader.result())

    def test_a_mirror_is_stale_without_a_leader_and_can_be_current_again(self) -> None:
        with (
            self.client.mirror(self.name, stale_after=0) as mirror,
            self.client.mirror(self.name, stale_after=3600) as patient,
        ):
            self.assertFalse(next(mirror).stale or next(patient).stale)
            with stopped(cluster()[0].daemon), stopped(cluster()[1].daemon):
                self.assertTrue(some(mirror.next(PATIENCE)).stale)
                self.assertRaises(TimeoutError, mirror.next, 0.2)
            self.assertFalse(some(mirror.next(PATIENCE)).stale)
            self.other.put(self.name, "new")
            state = some(patient.next(PATIENCE))
            self.assertEqual((state.values, state.stale), ({self.name: b"new"}, False))

    def test_by_default_a_mirror_is_stale_after_a_long_interruption(self) -> None:
        with self.client.mirror(self.name) as mirror:
            self.assertFalse(next(mirror).stale)
            with self.node.down():
                self.assertTrue(some(mirror.next(PATIENCE)).stale)
                self.other.put(self.name, "skipped")
                self.other.put(self.name, "new")
            state = some(mirror.next(PATIENCE))
            self.assertEqual((state.values, state.stale), ({self.name: b"new"}, False))

    def test_a_mirror_skips_nothing_after_a_short_interruption(self) -> None:
        with self.client.mirror(self.name, stale_after=3600) as mirror:
            self.assertEqual(next(mirror).values, {})
            with self.node.down():
                self.other.put(self.name, "1")
                self.other.put(self.name, "2")
            states = [some(mirror.next(PATIENCE)) for _ in range(2)]
            self.assertEqual([state.values[self.name] for state in states], [b"1", b"2"])

    def test_without_a_leader_only_a_local_snapshot_begins_and_is_marked(self) -> None:
        if differs("local reads"):
            self.assertRaises(quorumd.Problem, self.client.mirror, self.name, consistency="local")
            return
        self.client.put(self.name, "old")
        with contextlib.ExitStack() as streams:
            with stopped(cluster()[0].daemon), stopped(cluster()[1].daemon):
                impatient = quorumd.Client(self.node.socket, timeout=0.2)
                self.assertRaises(quorumd.Error, impatient.mirror, self.name)
                with self.client.watch(self.name, initial=True, consistency="local") as watch:
                    first = next(watch)
                    self.assertTrue(isinstance(first, quorumd.Snapshot) and first.stale)
                mirrors = [
                    streams.enter_context(
                        self.client.mirror(self.name, stale_after=after, consistency="local")
                    )
                    for after in (None, PATIENCE)
                ]
                for state in map(next, mirrors):
                    self.assertEqual((state.values, state.stale), ({self.name: b"old"}, True))
            self.other.put(self.name, "new")
            for state in (some(mirror.next(PATIENCE)) for mirror in mirrors):
                self.assertEqual((state.values, state.stale), ({self.name: b"new"}, False))

    def test_an_election_is_followed_across_a_restart(self) -> None:
        with self.client.watch_election(self.name) as watch:
            self.assertIsNone(next(watch).leader)
            with self.other.lead(self.name, b"\xff", ttl=PATIENCE) as hold:
                self.assertEqual(some(next(watch).leader).value, b"\xff")
                with self.node.down():
                    hold.proclaim("moved")
                self.assertEqual(some(next(watch).leader).value, b"moved")
            self.assertIsNone(next(watch).leader)
