"""Locks, elections and barriers, while the daemon is well, restarts or hangs."""

import queue
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from urllib.parse import urlencode

import quorumd
from harness import ODD_NAMES, PATIENCE, Case, members_only, renewing, some, stopped, until
from quorumd._call import Call


class Holds(Case):
    def test_a_lock_protects_a_counter(self) -> None:
        tokens = []

        def add(client: quorumd.Client) -> None:
            with client.lock(self.name, info=self.name) as hold:
                tokens.append(hold.token)
                client.put(self.name, str(int(self.value(self.name)) + 1))

        self.client.put(self.name, "0")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(add, [self.client, self.other] * 6))
        self.assertEqual((self.value(self.name), tokens), (b"12", sorted(set(tokens))))
        until(lambda: not self.leases())

    def test_a_fence_holds_as_long_as_its_hold_under_any_name(self) -> None:
        for name in ODD_NAMES:
            with self.subTest(name=name):
                with self.client.lock(name, mode="shared") as lock, self.client.lead(name) as lead:
                    self.assertTrue(self.other.txn([lock.fence(), lead.fence()]))
                    self.assertIn(name, [view.name for view in self.other.locks().locks])
                    self.assertEqual(some(self.other.election(name).leader).token, lead.token)
                self.assertFalse(self.other.txn([lock.fence()]) or self.other.txn([lead.fence()]))

    def test_a_limited_wait_names_the_holders_and_leaves_nothing(self) -> None:
        with self.other.lock(self.name, slots=2, info="a"), self.other.lock(self.name, slots=2):
            for wait in 0, 0.1:
                with self.assertRaises(quorumd.LockHeld) as raised:
                    self.client.lock(self.name, slots=2, wait=wait, info=self.name)
                self.assertEqual([at.info for at in raised.exception.problem.holders], ["a", ""])
            until(lambda: not self.leases())

    def test_a_check_that_the_ttl_cannot_satisfy_warns_once(self) -> None:
        program = self.program("""
            sys.stderr = sys.stdout
            for needed in 1, 590, 600:
                with client.lock(name, ttl=600) as hold:
                    if needed == 1:
                        hold.release()
                    try:
                        hold.check(needed)
                    except quorumd.HoldLost:
                        print("lost")
        """)
        said = [self.said(program).split(" on ")[0] for _ in range(4)]
        self.assertEqual(said, ["lost", "ttl=600 is too short for check(590)", "lost", "lost"])

    def test_a_lease_whose_answer_is_lost_is_revoked(self) -> None:
        client = quorumd.Client(self.proxy(0))
        self.assertRaises(quorumd.Broken, client.lock, self.name, info=self.name)
        until(lambda: not self.leases())

    def test_a_queue_entry_whose_answer_is_lost_is_revoked_or_found_again(self) -> None:
        options = quorumd.HoldOptions(ttl=3600, info=self.name)
        client = renewing(quorumd.Client(self.proxy(0)))
        self.assertRaises(quorumd.Broken, client.lock, self.name, **options)
        client = renewing(quorumd.Client(self.proxy(0), retry_for=PATIENCE))
        with client.lock(self.name, **options) as hold:
            until(lambda: self.leases() == [hold.lease])

    def test_a_lock_that_names_its_process_takes_two_writes(self) -> None:
        client = renewing(quorumd.Client(self.node.socket))
        with mock.patch.object(Call, "_head", autospec=True, side_effect=Call._head) as head:
            for take in client.lock, client.lead:
                take(self.name, ttl=PATIENCE).release()
        calls = [it.args[0] for it in head.mock_calls if it.args[0]._daemon is client._twin._daemon]
        writes = [call._method for call in calls if not call._path.endswith("/keepalive")]
        self.assertEqual([it for it in writes if it != "GET"], ["POST", "DELETE"] * 2)

    def test_a_waiter_that_names_its_process_keeps_its_place_over_a_restart(self) -> None:
        with self.other.lock(self.name):
            first = renewing(self.client).acquire(self.name, ttl=PATIENCE)
            second = self.other.acquire(self.name)
            with self.node.down(signal.SIGTERM):
                pass
            self.assertEqual(len(self.other.lock_view(self.name).waiters), 2)
        with second, first.held() as hold:
            self.client.put(self.name, "", lease=hold.lease, fence=hold.fence())
        self.assertIsNone(self.other.get(self.name))

    def test_a_waiter_that_names_its_process_can_be_sent_away(self) -> None:
        with self.other.lock(self.name):
            waiter = renewing(self.client).acquire(self.name, wait=PATIENCE)
            self.other.release_lock(self.name, self.other.lock_view(self.name).waiters[0].token)
            self.assertRaises(quorumd.Broken, waiter.held)

    def test_a_waiter_that_hears_nothing_stops_renewing(self) -> None:
        with self.other.lock(self.name):
            waiter = renewing(self.client).acquire(self.name, ttl=2, info=self.name)
        with waiter:
            until(lambda: not self.leases())

    def test_a_release_by_an_operator_is_reported_in_every_way(self) -> None:
        losses = queue.Queue[quorumd.Loss]()
        with self.assertRaises(quorumd.HoldLost), self.client.lock(self.name) as hold:
            hold.on_lost(losses.put)
            self.assertIsNone(hold.lost(0))
            self.assertRaises(quorumd.HoldLost, hold.check, 3600)
            self.other.release_lock(self.name, hold.token)
            self.assertEqual(some(hold.lost(PATIENCE)).kind, "reported")
            self.assertEqual(losses.get(timeout=PATIENCE), hold.changed().loss)
            self.assertEqual(hold.remaining(), 0)
            self.assertRaises(quorumd.HoldLost, hold.check)

    def test_the_loss_after_a_takeover_names_it(self) -> None:
        with self.assertRaises(quorumd.HoldLost), self.client.lock(self.name, ttl=5) as hold:
            with socket.socket(socket.AF_UNIX) as operator:
                operator.connect(str(self.node.home / "s"))
                query = urlencode({"lock": self.name, "token": hold.token})
                operator.sendall(f"POST /v1/takeover?{query} HTTP/1.1\r\nHost: q\r\n\r\n".encode())
                self.assertIn(b" 200 ", operator.recv(100))
            self.assertIn("an operator has taken", some(hold.lost(PATIENCE)).reason)

    def test_a_loss_does_not_hide_the_error_of_the_block(self) -> None:
        with self.assertRaises(KeyError), self.client.lead(self.name) as hold:
            self.other.resign(self.name, hold.token)
            raise KeyError(hold.lost(PATIENCE))

    def test_holders_and_waiters_survive_restarts(self) -> None:
        bound = quorumd.Client(self.node.socket).lock(self.name, ttl=PATIENCE)
        renewed = self.client.lead(self.name, ttl=PATIENCE, outlives_process=True)
        with self.client.acquire(self.name, ttl=PATIENCE) as waiter:
            self.assertEqual(next(waiter).position, 1)
            for by in signal.SIGKILL, signal.SIGTERM:
                with self.node.down(by):
                    bound.check()
                self.assertTrue(self.client.txn([bound.fence(), renewed.fence()]))
            renewed.check()
            self.other.revoke_lease(renewed.lease)
            self.assertEqual(some(renewed.lost(PATIENCE)).kind, "reported")
            with self.node.down():
                self.assertRaises(quorumd.Connect, bound.release)
            with waiter.held() as hold:
                self.assertGreater(hold.token, bound.token)

    @members_only("restarts")
    def test_a_planned_restart_prolongs_short_leases(self) -> None:
        with (
            self.client.lock(self.name, ttl=5) as bound,
            self.client.lead(self.name, ttl=5, outlives_process=True) as renewed,
        ):
            with self.node.down(signal.SIGTERM):
                bound.check(bound.ttl)
                renewed.check(renewed.ttl)
            self.assertTrue(self.client.txn([bound.fence(), renewed.fence()]))

    def test_a_waiter_whose_lease_ends_queues_again_unless_it_is_sent_away(self) -> None:
        with self.other.lock(self.name) as first, self.client.acquire(self.name) as sent_away:
            self.other.release_lock(self.name, self.other.lock_view(self.name).waiters[0].token)
            self.assertRaises(quorumd.Broken, sent_away.held)
            waiter = self.client.acquire(self.name, info=self.name)
            self.other.revoke_lease(self.leases()[0])
        with waiter.held() as hold:
            self.assertGreater(hold.token, first.token)

    def test_a_holder_with_a_hanging_daemon_knows_before_the_next_one_holds(self) -> None:
        hold = self.client.lock(self.name, ttl=3, outlives_process=True)
        self.addCleanup(hold.release)
        waiter = self.client.acquire(self.name, wait=0.5, ttl=3, outlives_process=True)
        with ThreadPoolExecutor() as pool, stopped(self.node.process):
            waiting = pool.submit(waiter.held)
            # This waiter renews its lease for longer than its time to live.
            with self.other.lock(self.name, ttl=2, outlives_process=True):
                self.assertLess(hold.valid_until(), quorumd.now())
                self.assertEqual(some(hold.lost(0)).kind, "expired")
            self.assertRaises((quorumd.TimedOut, quorumd.LockHeld), waiting.result, PATIENCE)

    def test_a_barrier_opens_for_all_at_once(self) -> None:
        wait = self.other.wait_at_barrier
        self.assertRaises(quorumd.BarrierIncomplete, wait, self.name, 2, wait=0.01)
        with self.client.enter_barrier(self.name, 2) as states:
            self.assertIn(self.name, [view.name for view in self.other.barriers().barriers])
            self.other.leave_barrier(self.name, self.other.barrier(self.name).waiting[0].token)
            self.assertRaises(quorumd.Broken, list, states)
        with self.client.enter_barrier(self.name, 2) as states:
            token = wait(self.name, 2)
            self.assertEqual(list(states)[-1], quorumd.messages.BarrierReady(token=token))


class Candidates(Case):
    def test_candidates_of_one_process_take_turns(self) -> None:
        first, second = self.client.candidate(self.name, "a b+&"), self.client.candidate(self.name)
        with ThreadPoolExecutor() as pool, second:
            with first:
                step = some(first.step(3600, wait=PATIENCE))
                self.assertTrue(0 < step.remaining() < 3600)
                self.assertEqual(some(self.other.election(self.name).leader).value, b"a b+&")
                waiting = pool.submit(second.step, 3600, wait=PATIENCE)
                until(lambda: self.other.election(self.name).candidates)
            self.assertGreater(some(waiting.result()).token, step.token)

            with first:
                self.assertIsNone(first.step(3600))
                self.assertEqual(step.remaining(), 0)

    def test_an_exception_hands_over_and_stays_visible(self) -> None:
        for error in KeyError, SystemExit:
            with self.assertRaises(error), self.client.candidate(self.name) as candidate:
                some(candidate.step(3600, wait=PATIENCE))
                raise error(1)
            until(lambda: self.client.election(self.name).leader is None)
            self.assertIn(f'{self.name}",problem="down"', self.node.admin.metrics())

    def test_a_step_outlasts_errors_and_a_restart(self) -> None:
        with self.client.candidate(self.name) as candidate:
            step = some(candidate.step(3600, wait=PATIENCE))
            self.assertRaises(quorumd.Problem, candidate.step, 0, wait=PATIENCE)
            with self.node.down(), self.assertLogs("quorumd", "WARNING"):
                self.assertIsNone(candidate.step(1))
            self.assertTrue(step.remaining())
            self.assertEqual(some(candidate.step(1, wait=PATIENCE)).token, step.token)

    def test_leave_ends_the_wait_of_another_thread(self) -> None:
        candidate = self.client.candidate(self.name)
        with ThreadPoolExecutor() as pool, self.other.lead(self.name, ttl=PATIENCE):
            waiting = pool.submit(candidate.step, 3600, wait=None)
            until(lambda: self.other.election(self.name).candidates)
            candidate.leave()
            self.assertIsNone(waiting.result(PATIENCE))
            until(lambda: not self.other.election(self.name).candidates)
