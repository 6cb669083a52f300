"""What happens to a program's holds when it is interrupted, stopped or killed, or forks."""

import json
import pickle
import signal

from harness import PATIENCE, Case, differs, members_only, some, stopped, until


class Processes(Case):
    def test_ctrl_c_leaves_the_queue_and_releases_the_lock(self) -> None:
        # Nothing but the program itself can end these leases in time.
        source = """
            options = dict(ttl=3600, info=name, outlives_process=True)
            def blocking():
                with client.lock(name, **options) as hold:
                    print("holds")
                    hold.lost()
            async def in_loop():
                async with quorumd.AsyncClient().lock(name, **options) as hold:
                    print("holds")
                    await hold.lost()
            try:
                {}
            except KeyboardInterrupt:
                print("interrupted")
        """
        for call in "blocking()", "asyncio.run(in_loop())":
            holder = self.program(source.format(call))
            self.assertEqual(self.said(holder), "holds")
            waiter = self.program(source.format(call))
            until(lambda: self.other.lock_view(self.name).waiters)
            for process in waiter, holder:
                process.send_signal(signal.SIGINT)
                self.assertEqual((self.said(process), process.wait(PATIENCE)), ("interrupted", 0))
            until(lambda: not self.leases())

    def test_an_exit_before_the_first_message_leaves_no_queue_entry(self) -> None:
        process = self.program("""
            expect = quorumd._call.Lines.expect
            async def exit_instead(lines, deadline):
                quorumd._call.Lines.expect = expect
                await expect(lines, deadline)
                sys.exit()
            quorumd._call.Lines.expect = exit_instead
            client.with_pid().lock(name, ttl=3600, info=name)
        """)
        self.assertEqual(process.wait(PATIENCE), 0)
        until(lambda: not self.leases())

    def test_a_killed_waiter_leaves_the_queue_at_once(self) -> None:
        with self.other.lock(self.name):
            process = self.program("""
                default = client.acquire(name, ttl=3600)
                outliving = client.with_pid().acquire(name, ttl=3600, outlives_process=True)
                input()
            """)
            until(lambda: len(self.other.lock_view(self.name).waiters) == 2)
            process.kill()
            until(lambda: not self.other.lock_view(self.name).waiters)

    def test_a_signal_handler_can_release(self) -> None:
        holder = self.program("""
            with client.lock(name) as hold:
                signal.signal(signal.SIGTERM, lambda *_: hold.release())
                print("holds")
                print(hold.lost().kind)
        """)
        self.assertEqual(self.said(holder), "holds")
        holder.terminate()
        self.assertEqual((self.said(holder), holder.wait(PATIENCE)), ("released", 0))

    def test_an_alarm_ends_a_wait(self) -> None:
        with self.other.lock(self.name):
            waiter = self.program("""
                def ring(*_):
                    raise TimeoutError("alarm")
                signal.signal(signal.SIGALRM, ring)
                place = client.acquire(name)
                try:
                    signal.setitimer(signal.ITIMER_REAL, 0.05)
                    place.held()
                except TimeoutError as error:
                    print(error)
            """)
            self.assertEqual(self.said(waiter), "alarm")

    def test_a_stopped_holder_knows_of_its_loss_in_its_first_step(self) -> None:
        holder = self.program("""
            hold = client.lock(name, ttl=2, outlives_process=True)
            print("holds")
            input()
            print(hold.remaining(), bool(client.txn([hold.fence()])))
        """)
        self.assertEqual(self.said(holder), "holds")
        with stopped(holder), self.other.lock(self.name, wait=PATIENCE):
            some(holder.stdin).write(b"\n")
        self.assertEqual(self.said(holder), "0.0 False")

    def test_a_child_shares_the_client_but_not_the_holds(self) -> None:
        parent = self.program("""
            with client.lock(name) as hold, client.mirror(name) as mirror:
                next(mirror)
                child = os.fork()
                key = f"of/{os.getpid()}"
                assert all(client.put(key, "").key == key for _ in range(10))
                if not child:
                    own = client.lock(key)
                    print(hold.remaining(), client.lease(own.lease).pid == os.getpid())
                    sys.exit()
                assert os.wait()[1] == 0
                client.txn([hold.fence()], [quorumd.Put(name, "kept")])
                print(next(mirror).values[name])
        """)
        self.assertEqual([self.said(parent), self.said(parent)], ["0.0 True", "b'kept'"])
        self.assertEqual(parent.wait(PATIENCE), 0)

    def test_a_child_can_neither_use_nor_end_the_step_of_its_parent(self) -> None:
        parent = self.program("""
            with client.candidate(name) as candidate:
                step = candidate.step(3600, wait=None)
                for in_child in step.remaining, lambda: candidate.step(1):
                    if not os.fork():
                        print(in_child())
                        sys.exit()
                    os.wait()
                print(client.election(name).leader.token == step.token)
        """)
        self.assertEqual([self.said(parent) for _ in range(3)], ["0.0", "None", "True"])

    @members_only("bound leases")
    def test_a_child_keeps_nothing_of_a_killed_parent_alive(self) -> None:
        parent = self.program("""
            hold = client.lock(name, ttl=3600, info=name)
            events = client.grant_lease_of_connection(3600, info=name)
            if not os.fork():
                print("forked")
            sys.stdin.read()
        """)
        self.assertEqual((self.said(parent), len(self.leases())), ("forked", 2))
        parent.kill()
        until(lambda: not self.leases())

    def test_with_pid_ends_holders_and_waiters_unless_they_outlive_their_process(self) -> None:
        process = self.program("""
            watched, options = client.with_pid(), dict(ttl=3600, info=name)
            kept = watched.lock(f"{name}/kept", outlives_process=True, **options)
            default = client.lock(f"{name}/default", **options)
            holds = watched.lock(name, **options), watched.lead(name, **options)
            waiter = watched.acquire(name, **options)
            print(kept.lease, default.lease)
            input()
        """)
        kept, default = self.said(process).split()
        process.kill()
        self.other.lock(self.name, wait=PATIENCE).release()
        left = {kept, default} if differs("bound leases") else {kept}
        until(lambda: set(self.leases()) == left)

    def test_a_restarted_sidecar_learns_the_process_of_a_lock_again(self) -> None:
        process = self.program("""
            client.with_pid().lock(name, ttl=3600)
            take = quorumd._follower.Follower._take
            def report(follower, message):
                take(follower, message)
                print(message["state"])
            print("holds")
            input()
            quorumd._follower.Follower._take = report
            print("listens")
            input()
        """)
        self.assertEqual(self.said(process), "holds")
        with self.node.down():
            some(process.stdin).write(b"\n")
            self.assertEqual(self.said(process), "listens")
        self.assertIn(self.said(process), ("held", "at_risk"))
        process.kill()
        self.other.lock(self.name, wait=PATIENCE).release()

    def test_a_registration_ends_with_its_process_and_not_with_a_child(self) -> None:
        parent = self.program("""
            with client.register(name, "", ttl=3600):
                before = client.get(name)
                if not os.fork():
                    sys.exit()
                os.wait()
                if not os.fork():
                    print(client.get(name) == before)
                sys.stdin.read()
        """)
        self.assertEqual(self.said(parent), "True")
        parent.kill()
        until(lambda: not self.other.get(self.name))

    def test_a_stopped_process_is_unregistered_until_it_continues(self) -> None:
        worker = self.program("""
            with client.register(name, "here", ttl=3):
                print("registered")
                input()
        """)
        self.assertEqual(self.said(worker), "registered")
        with stopped(worker):
            until(lambda: not self.other.get(self.name))
        self.assertEqual(until(lambda: self.other.get(self.name)).text, "here")
        some(worker.stdin).write(b"\n")
        self.assertEqual(worker.wait(PATIENCE), 0)
        until(lambda: not self.other.get(self.name))

    def test_the_registration_of_a_process_that_dies_unseen_expires(self) -> None:
        worker = self.program('client.register(name, "", ttl=3); print("registered"); input()')
        self.assertEqual(self.said(worker), "registered")
        with self.node.down():
            worker.kill()
        until(lambda: not self.other.get(self.name))

    def test_a_client_can_be_sent_to_another_process(self) -> None:
        self.assertTrue(self.client.is_alive())
        self.assertTrue(pickle.loads(pickle.dumps(self.client)).is_alive())

    def test_a_hold_that_outlives_its_process_is_adopted(self) -> None:
        source = "print(json.dumps(client.lock(name, ttl=60, outlives_process=True).note()))"
        process = self.program(source)
        note = json.loads(self.said(process))
        process.wait(PATIENCE)
        with self.client.adopt_hold(note) as hold:
            until(lambda: hold.valid_until() > note["valid_until"])
            self.assertTrue(self.other.txn([hold.fence()]))
        self.assertEqual(self.other.lock_view(self.name).holders, [])
