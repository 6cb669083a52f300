"""The requests about the node and its cluster."""

import io

import quorumd
from harness import Case, Node, members_only, some


class FileWithoutLines(io.BytesIO):
    def __next__(self) -> bytes:
        raise AssertionError("a backup is read line by line")


@members_only("administration")
class Admin(Case):
    def test_views_of_the_cluster(self) -> None:
        names = ["n1", "n2", "n3"]
        self.assertEqual(self.client.status().node, "n3")
        self.assertCountEqual([some(at.status).node for at in self.other.cluster().members], names)
        self.assertCountEqual([member.name for member in self.other.ca().members], names)
        self.assertIn("# TYPE quorumd_", self.client.metrics())
        self.assertEqual(self.client.reload().changed, [])
        rules = [rule.name for rule in self.client.access_rules().rules]
        self.assertIn(self.client.check_access("write", "a").rule, rules)
        self.assertFalse(self.client.check_access("admin", uid=54321))
        with self.client.lock(self.name), self.client.lead(self.name):
            self.assertEqual(len(self.client.first_locks(1).locks), 1)
            self.assertEqual(len(self.client.first_elections(1).elections), 1)
            self.assertTrue(self.client.first_leases(1).more)
            self.assertIn(self.name, [view.name for view in self.client.elections().elections])
            for prefix, below in ("", [self.name]), (self.name[:-1], [self.name]), ("a", []):
                self.assertEqual([at.name for at in self.client.elections_below(prefix)], below)

    def test_members_and_their_leader(self) -> None:
        for voters, learners in (["n1", "n2"], ["n3"]), (["n1", "n2", "n3"], []):
            *_, done = self.other.change_members(voters=voters, learners=learners, force=True)
            assert isinstance(done, quorumd.messages.ChangeDone)
            self.assertEqual((list(done.voters), list(done.learners)), (voters, learners))
        self.assertEqual(self.other.move_leader("n2").leader, "n2")

    def test_join_tokens(self) -> None:
        made = self.other.create_token(ttl=600, name="n4")
        self.assertNotIn(made.token, repr(made))
        self.assertIn(made.id, [token.id for token in self.other.tokens().tokens])
        self.assertEqual(self.other.revoke_token(made.id).state, "revoked")
        self.assertRaises(quorumd.Problem, self.other.create_token, hosts=3, name="n4")
        self.assertGreater(self.other.create_token(ephemeral=60).remaining_ms, 86_400_000)

    def test_backup_restore_and_a_new_authority(self) -> None:
        client = Node("alone", "init").client
        client.put("a", b"\n\xff")
        backup = b"".join(client.backup())
        self.assertEqual(client.delete_all().deleted, 1)
        with client.mirror("") as mirror:
            self.assertEqual(next(mirror).values, {})
            self.assertRaises(quorumd.Problem, client.restore, backup[:-1])
            client.restore(FileWithoutLines(backup))
            self.assertEqual(next(mirror).values, {"a": b"\n\xff"})
        self.assertIsNotNone(client.rotate_ca().next_pin)
