"""Programs that lead, lock and write through each node, and the checks of what they were told."""

import http.client
import itertools
import json
import socket
import threading
import time

SECONDS = 0.5


def request(path, method, target):
    """Returns the JSON of a successful response, and None for any failure."""
    connection = http.client.HTTPConnection("q")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        try:
            connection.sock.settimeout(10)
            connection.sock.connect(path)
            connection.request(method, target)
            response = connection.getresponse()
            return json.load(response) if response.status < 300 else None
        except (OSError, http.client.HTTPException):
            return None


class Callers:
    def __init__(self, sockets):
        self.sockets = sockets
        # Each grant is its start, its end, its token and its node.
        self.steps = []
        self.locks = []
        self.written = []
        for node, work in itertools.product(sockets, [self.lead, self.lock, self.write]):
            threading.Thread(target=self.repeat, args=(work, node), daemon=True).start()

    def repeat(self, work, node):
        while True:
            work(node, time.monotonic())
            time.sleep(0.3)

    def lead(self, node, sent):
        if step := request(self.sockets[node], "POST", f"/v1/lead/test?for=500ms&id={node}"):
            self.steps.append((time.monotonic(), sent + SECONDS, step["token"], node))

    def lock(self, node, sent):
        if lock := request(self.sockets[node], "POST", "/v1/locks/test?for=500ms&wait=5s"):
            end = sent + lock["until_ms"] / 1000
            self.locks.append((time.monotonic(), end, lock["token"], node))

    def write(self, node, sent):
        if request(self.sockets[node], "PUT", f"/v1/kv/test/{node}/{sent}"):
            self.written.append(f"test/{node}/{sent}")

    def are_served(self, since):
        lockers = {node for start, _, _, node in list(self.locks) if start > since}
        return lockers == set(self.sockets) and any(step[0] > since for step in list(self.steps))

    def check_grants(self):
        for grants in self.steps, self.locks:
            in_time = sorted(grant for grant in list(grants) if grant[0] < grant[1])
            for earlier, later in itertools.pairwise(in_time):
                if earlier[2:] != later[2:]:
                    assert earlier[1] <= later[0], f"an overlap: {earlier}, {later}"
                    assert earlier[2] < later[2], f"a token has not risen: {earlier}, {later}"
