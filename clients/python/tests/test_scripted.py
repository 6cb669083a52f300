"""What a real daemon does not do on demand, and what the client refuses by itself."""

import contextlib
import io
import json
import os
import pickle
import queue
import random
import re
import socket
import sys
import time
import tracemalloc
import unittest
from typing import Any
from unittest import mock

import quorumd
from harness import PATIENCE, document, refusal, renewing, serve, some, until
from quorumd._timer import _timers
from quorumd._wait import in_thread


def stream(*messages: object) -> bytes:
    """Returns a stream that breaks after these messages, with a chunk for each byte."""
    body = "".join(json.dumps(message) + "\n" for message in messages).encode()
    head = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"
    return head + b"".join(b"1\r\n%c\r\n" % byte for byte in body)


GRANT = document(name="a", token=7, until_ms=5000, revision=7)


class Scripted(unittest.TestCase):
    def client(self, *answers: bytes, retry_for: float = 0) -> quorumd.Client:
        """Returns a client whose connections get these responses in turn, and later ones none."""
        script = iter(answers)
        self.requests: list[bytes] = []

        def answer(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                self.requests.append(connection.recv(65536))
                connection.sendall(next(script, b""))

        return quorumd.Client(serve(self, answer), retry_for=retry_for)

    def test_a_waiter_whose_entry_has_ended_queues_again_with_a_new_key(self) -> None:
        gone = refusal(404, "lock_not_held")
        for wait in 0, PATIENCE:
            client = self.client(gone, gone, b"", gone, GRANT, retry_for=PATIENCE)
            self.assertEqual(client.lock_for("a", 5, wait=wait).token, 7)
            keys = re.findall(rb"idempotency-key: (\w+)", b"".join(self.requests))
            self.assertEqual([keys.index(key) for key in keys], [0, 1, 2, 2, 4])

    def test_a_refused_retry_does_not_hide_that_a_write_may_have_been_applied(self) -> None:
        for refused in refusal(403, "forbidden"), refusal(413, "too_large"):
            with self.assertRaises(quorumd.Error) as raised:
                self.client(b"", refused, retry_for=PATIENCE).put("a", "")
            self.assertEqual((raised.exception.applied, len(self.requests)), ("maybe", 2))

    def test_an_invalid_request_is_not_repeated_without_the_pid(self) -> None:
        client = self.client(refusal(400, "invalid_request"), GRANT).with_pid()
        self.assertRaises(quorumd.Problem, client.lock_for, "a", 5)
        self.assertEqual([b"pid=" in request for request in self.requests], [True])

    def test_a_member_that_refuses_to_create_the_lease_gets_two_requests_instead(self) -> None:
        lease = document(lease="1f", ttl_ms=600_000, valid_for_ms=500_000, bind="none", revision=1)
        held = stream({"state": "held", "token": 2, "valid_for_ms": 500_000})
        client = self.client(refusal(400, "invalid_request"), lease, held, lease)
        with renewing(client).lock("a", ttl=600) as hold:
            self.assertEqual((hold.lease, hold.token), ("1f", 2))
        paths = [request.split()[1].split(b"?")[0] for request in self.requests[:3]]
        self.assertEqual(paths, [b"/v1/locks/a", b"/v1/leases", b"/v1/locks/a"])

    def test_an_entry_that_may_exist_is_revoked_although_older_members_refuse(self) -> None:
        invalid = refusal(400, "invalid_request")
        held = stream({"state": "held", "token": 2, "lease": "1f"})
        client = renewing(self.client(b"", invalid, invalid, held, document()))
        self.assertRaises(quorumd.Broken, client.lock, "a", ttl=600)
        until(lambda: self.requests[-1].startswith(b"DELETE /v1/leases/1f"))

    def test_a_waiter_does_not_queue_behind_an_entry_that_it_may_have(self) -> None:
        waiting = stream({"state": "waiting", "token": 2, "lease": "1f", "position": 1})
        answers = b"", refusal(400, "invalid_request"), waiting, document()
        renewing(self.client(*answers, retry_for=PATIENCE)).acquire("a", ttl=600).close()
        keys = re.findall(rb"idempotency-key: (\w+)", b"".join(self.requests[:3]))
        self.assertEqual(keys, keys[:1] * 3)

    def test_a_standby_that_is_woken_requests_its_step_without_a_pause(self) -> None:
        held = refusal(409, "lock_held")
        candidate = self.client(held, held, GRANT).candidate("a")
        clock = mock.patch("quorumd._candidate.now", return_value=1)
        with clock, mock.patch("quorumd._candidate.sleep_until") as sleep_until:
            self.assertTrue(candidate.step(5, wait=None))
        self.assertEqual([call.args[0] > 1 for call in sleep_until.mock_calls], [False, True])

    def test_a_step_counts_from_before_the_granted_request_and_retries_pause(self) -> None:
        arrivals = []

        def answer(connection: socket.socket) -> None:
            with connection:
                connection.recv(65536)
                arrivals.append(quorumd.now())
                if len(arrivals) == 3:
                    connection.sendall(document(name="e", token=7, revision=7))

        began = quorumd.now()
        step = some(quorumd.Client(serve(self, answer)).candidate("e").step(5, wait=PATIENCE))
        with mock.patch("quorumd._candidate.now", return_value=5):
            counted_from = step.remaining()
        self.assertTrue(arrivals[1] < counted_from < arrivals[2])
        self.assertGreater(arrivals[2] - began, 0.4)

    def test_iterating_an_election_warns_of_a_host_that_is_behind(self) -> None:
        behind = {"type": "error", "code": "unavailable", "status": 503, "detail": "is behind"}
        vacant = {"type": "leader", "leader": None, "revision": 5}
        client = self.client(stream({**behind, "title": ""}), stream(vacant))
        with self.assertLogs("quorumd", "INFO") as logs, client.watch_election("e") as watch:
            self.assertIsNone(next(watch).leader)
        self.assertRegex(" ".join(logs.output), "WARNING.*is behind.*has resumed")

    def test_half_a_snapshot_is_forgotten_and_novelties_are_ignored(self) -> None:
        snapshot = {"type": "snapshot", "revision": 5, "epoch": 1, "novel": 1}
        synced = {"type": "synced", "revision": 5, "epoch": 1}
        client = self.client(
            stream({**snapshot, "keys": [{"key": "gone", "value": ""}], "more": True}),
            stream({**snapshot, "keys": [{"key": "a", "value": "1"}]}, {"type": "novel"}, synced),
        )
        with mock.patch("quorumd._http._RECEIVE_BYTES", 1):
            self.assertEqual(next(client.mirror("")).values, {"a": b"1"})

    def test_a_change_that_has_waited_through_a_pause_is_not_current(self) -> None:
        synced = {"type": "synced", "revision": 4, "epoch": 1}
        client = self.client(stream(synced, {"type": "changes", "revision": 5, "events": []}))
        with client.mirror("") as mirror:
            self.assertFalse(next(mirror).stale)
            with mock.patch("quorumd._watch.now", return_value=quorumd.now() + 600):
                state = next(mirror)
        self.assertEqual((state.revision, state.stale), (4, True))

    def test_a_release_by_others_is_a_loss_although_its_message_was_unread(self) -> None:
        lease = document(
            lease="1f", ttl_ms=600_000, valid_for_ms=500_000, bind="process", revision=1, uid=0
        )
        held = {"state": "held", "token": 2, "valid_for_ms": 500_000}
        client = self.client(lease, stream(held), lease, refusal(412, "lock_not_held"), document())
        # The follower's thread never gets a processor.
        with mock.patch("quorumd._follower.in_thread"):
            hold = client.lock("a", ttl=600)
        with self.assertRaisesRegex(quorumd.HoldLost, "released"), hold:
            pass
        self.assertRegex(self.requests[3], rb"^POST /v1/txn\?\S*lock=a&token=2")
        self.assertRegex(self.requests[4], rb"^DELETE /v1/leases/1f")

    def test_two_late_steps_make_way_unless_an_earlier_step_still_counts(self) -> None:
        for earlier, methods in [(0, b"POST POST POST DELETE"), (60, b"POST POST POST")]:
            candidate = self.client(GRANT, GRANT, GRANT, document()).candidate("a")
            self.assertIsNotNone(candidate.step(earlier))
            with mock.patch("quorumd._timing.Timing.first_step_age_max", 0):
                for _ in range(2):
                    with self.assertRaises(quorumd.TimedOut), candidate.lead(grace=1, wait=0):
                        pass
            self.assertEqual([it.split()[0] for it in self.requests], methods.split())

    def waiter(self, first_response_after: float, **options: Any) -> list[bytes]:
        """Returns the requests of a waiter whose streams have one message, and then stay open."""
        requests = queue.Queue[bytes]()
        waiting = stream({"state": "waiting", "token": 2, "lease": "1f", "position": 1})

        def answer(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                if b"/v1/locks/" not in (request := connection.recv(65536)):
                    connection.sendall(document(lease="1f", ttl_ms=1, valid_for_ms=1))
                    return
                requests.put(request)
                time.sleep(first_response_after if b'"bind"' in request else 0)
                connection.sendall(waiting)
                connection.recv(1)

        with renewing(quorumd.Client(serve(self, answer))).acquire("a", **options) as waiter:

            def has_asked_again() -> bool:
                with contextlib.suppress(TimeoutError):
                    waiter.next(0.01)
                return requests.qsize() > 1

            until(has_asked_again)
        return [requests.get(), requests.get()]

    def test_a_waiter_whose_stream_is_silent_asks_again_under_its_lease(self) -> None:
        self.assertRegex(self.waiter(0, ttl=0.3)[1], rb'"lease": ?"1f"')

    def test_a_waiter_corrects_its_wait_after_a_slow_start(self) -> None:
        with mock.patch("quorumd._acquire._silence_max", return_value=3600):
            first, second = self.waiter(1.1, ttl=600, wait=600)
        waits = [json.loads(it.partition(b"\r\n\r\n")[2])["wait"] for it in (first, second)]
        self.assertGreater(int(waits[0][:-2]), int(waits[1][:-2]) + 1000)

    def test_a_change_costs_a_mirror_only_the_copy_that_its_caller_owns(self) -> None:
        keys = [{"key": str(number), "value": ""} for number in range(5000)]
        changes = [
            {"type": "changes", "revision": 6 + at, "events": [{"type": "delete", "key": str(at)}]}
            for at in range(2)
        ]
        snapshot = {"type": "snapshot", "revision": 5, "epoch": 1, "keys": keys}
        client = self.client(
            stream(snapshot, {"type": "synced", "revision": 5, "epoch": 1}, *changes)
        )
        with client.mirror("") as mirror:
            next(mirror).values.clear()
            kept = next(mirror).values
            tracemalloc.start()
            self.addCleanup(tracemalloc.stop)
            last = next(mirror).values
            _, peak = tracemalloc.get_traced_memory()
        self.assertEqual((len(kept), len(last)), (4999, 4998))
        self.assertLess(peak, 1.9 * sys.getsizeof(last))

    def test_a_state_is_copied_only_when_it_is_read_and_stays_as_it_was(self) -> None:
        chance, values, states = random.Random(1), {str(key): "" for key in range(40)}, []
        keys = [{"key": key, "value": ""} for key in values]
        messages: list[object] = [{"type": "snapshot", "revision": 5, "epoch": 1, "keys": keys}]
        messages.append({"type": "synced", "revision": 5, "epoch": 1})
        for revision in range(5, 200):
            copy = {key: value.encode() for key, value in values.items()}
            states.append(quorumd.messages.Mirror(revision=revision, values=copy))
            key, kind = str(chance.randrange(50)), chance.choice(["put", "delete"])
            values[key] = str(revision)
            events = [{"type": kind, "key": key, "value": values[key]}]
            messages.append({"type": "changes", "revision": revision + 1, "events": events})
            if kind == "delete":
                del values[key]

        with self.client(stream(*messages)).mirror("") as mirror:
            delivered = [next(mirror) for _ in states]
        self.assertFalse(any("values" in vars(state) for state in delivered))
        self.assertEqual(pickle.loads(pickle.dumps(delivered[3])), states[3])
        self.assertEqual(delivered, states)

    def test_waiters_share_one_thread_between_their_renewals(self) -> None:
        waiting = stream({"state": "waiting", "token": 2, "lease": "1f", "position": 1})
        client = renewing(self.client(*[waiting] * 30))
        with mock.patch("quorumd._timer.in_thread", wraps=in_thread) as started:
            waiters = [client.acquire("a", ttl=600)]
            until(lambda: _timers[os.getpid()]._threads or None)
            waiters += [client.acquire("a", ttl=600) for _ in range(29)]
        self.assertLessEqual(started.call_count, 1)
        for waiter in waiters:
            waiter.close()

    def test_a_hold_lasts_as_long_as_was_confirmed_less_its_grace(self) -> None:
        lease = {"lease": "1f", "ttl_ms": 9000, "bind": "process", "revision": 1, "uid": 0}
        client = self.client(
            document(**lease, valid_for_ms=8000),
            stream({"state": "held", "token": 2, "valid_for_ms": 9_000_000}),
            document(**lease, valid_for_ms=600_000),
        )
        hold = client.lock("a", ttl=9, grace=3)
        self.assertTrue(500 < hold.remaining() < 600)
        end = hold.valid_until()
        with mock.patch("quorumd._follower.now", return_value=end - 3.1):
            until(lambda: hold.state().condition == "at_risk")
        with mock.patch("quorumd._follower.now", return_value=end - 2.9):
            self.assertEqual(some(hold.state().loss).kind, "expired")
        self.assertEqual((hold.remaining(), hold.valid_until()), (0, end))

    def test_a_reported_loss_does_not_end_the_lease_before_its_deadline(self) -> None:
        """A restarted daemon gives up before the deadline that its predecessor has reported."""
        lease = document(
            lease="1f", ttl_ms=3000, valid_for_ms=3000, bind="process", revision=1, uid=0
        )
        streams, revoked_at = queue.Queue[bytes](), queue.Queue[float]()

        def answer(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError, queue.Empty):
                request = connection.recv(65536)
                if request.startswith(b"DELETE"):
                    revoked_at.put(quorumd.now())
                connection.sendall(streams.get_nowait() if b"/v1/locks/" in request else lease)

        streams.put(stream({"state": "held", "token": 2, "valid_for_ms": 3000}))
        hold = quorumd.Client(serve(self, answer)).lock("a", ttl=3)
        deadline = hold.valid_until()
        streams.put(stream({"state": "lost", "reason": "the lease could not be renewed in time"}))
        self.assertGreaterEqual(revoked_at.get(timeout=PATIENCE), deadline)

    def test_a_clock_that_is_a_tenth_slow_ends_the_validity_before_the_lease(self) -> None:
        client = self.client(document(lease="1f", ttl_ms=64_000, valid_for_ms=60_000))
        trusted = client.keep_alive("1f").valid_until - quorumd.now()
        self.assertLess(trusted / 0.9, 64)

    def test_a_late_keepalive_counts_and_does_not_delay_the_next(self) -> None:
        requests = []

        def answer(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                requests.append(connection.recv(65536))
                time.sleep(0.8)
                connection.sendall(document(lease="1f", ttl_ms=2800, valid_for_ms=600_000))

        end = quorumd.now() + 10
        note = quorumd.HoldNote(
            name="a", token=2, place="p", lease="1f", ttl=2.8, grace=0, valid_until=end
        )
        hold = quorumd.Client(serve(self, answer)).adopt_hold(note)
        self.assertEqual(hold.changed().condition, "held")
        self.assertGreater(hold.valid_until(), end)
        self.assertGreater(sum(request.startswith(b"POST") for request in requests), 1)
        hold.release()

    def test_a_local_read_finds_an_extension_while_keepalives_get_no_response(self) -> None:
        lease = document(
            lease="1f", ttl_ms=2800, valid_for_ms=600_000, bind="none", node="a", uid=0
        )

        def answer(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                if connection.recv(65536).startswith(b"POST"):
                    connection.recv(1)
                else:
                    connection.sendall(lease)

        note = quorumd.HoldNote(
            name="a",
            token=2,
            place="p",
            lease="1f",
            ttl=2.8,
            grace=0,
            valid_until=quorumd.now() + 10,
        )
        hold = quorumd.Client(serve(self, answer)).adopt_hold(note)
        self.assertEqual(hold.changed().condition, "held")
        self.assertGreater(hold.remaining(), 500)
        hold.release()

    def test_answers_of_another_program(self) -> None:
        for answer in b"SSH-2.0\r\n\r\n", b"x" * 200_000, b"HTTP/1.1 502 No\r\n\r\n", document():
            self.assertRaises(quorumd.Unexpected, self.client(answer).get, "a")

    def test_mistakes_are_refused_before_anything_is_sent(self) -> None:
        client = self.client()
        self.assertRaises(ValueError, client.delete_prefix, "")
        self.assertRaises(ValueError, client.watch, "a", prefix="a")
        self.assertRaises(ValueError, client.get, "a" * 100_000)
        self.assertRaises(ValueError, client.put, "a", "", idempotency_key="a\r\nb: c")
        self.assertRaises(ValueError, client.lock, "a", ttl=10, grace=5)
        for wait in -1, float("nan"), True, "10s":
            self.assertRaises(ValueError, client.lock, "a", wait=wait)
        # `mypy --strict` fails if it does not find these errors too.
        with self.assertRaisesRegex(TypeError, "not int"):
            client.put("a", 5)  # type: ignore[arg-type]
        with self.assertRaisesRegex(TypeError, "if_absnet"):
            client.put("a", "", if_absnet=True)  # type: ignore[call-arg]
        with self.assertRaisesRegex(TypeError, "timeout"):
            client.lock("a", timeout=1)  # type: ignore[call-arg]
        for text in io.StringIO("backup"), "today.backup":
            with self.assertRaisesRegex(TypeError, "binary mode"):
                client.restore(text)  # type: ignore[arg-type]

    def test_blocking_classes_offer_all_that_their_twins_do(self) -> None:
        def public(name: str) -> list[str]:
            return [member for member in dir(getattr(quorumd, name)) if member[0] != "_"]

        for name in "Client", "Hold", "Acquiring", "Candidate", "Registration", "Stream", "Watch":
            self.assertEqual(public(name), public(f"Async{name}"))
