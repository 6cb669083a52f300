"""A client of one apiserver. It never repeats a request, so that the test sees every failure."""

import http.client
import json
import ssl
import threading

# Seconds after which any wait of the test has failed, even on a machine that is very busy.
DEADLINE = 300


class Refused(Exception):
    """The apiserver has answered with an error."""


class Apiserver:
    def __init__(self, address, credentials):
        self.address = address
        self.tls = ssl.create_default_context(cafile=credentials / "ca.crt")
        self.tls.load_cert_chain(credentials / "admin.crt", credentials / "admin.key")
        self.of_thread = threading.local()

    def connect(self):
        return http.client.HTTPSConnection(self.address, context=self.tls, timeout=DEADLINE)

    def call(self, method, path, body=None):
        """Sends a request on a connection of its own, or on that of `keep_connection`."""
        connection = getattr(self.of_thread, "connection", None) or self.connect()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection.request(method, path, body and json.dumps(body), {"Content-Type": kind})
        response = connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            raise Refused(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if text.startswith("{") else text

    def keep_connection(self):
        """Saves the handshakes of this thread, which must not be idle for long."""
        self.of_thread.connection = self.connect()

    def get(self, path):
        return self.call("GET", path)

    def create(self, path, name, **fields):
        return self.call("POST", path, {"metadata": {"name": name}, **fields})

    def watch(self, path, after):
        """Yields the changes after a revision, from one stream."""
        connection = self.connect()
        connection.request("GET", f"{path}?watch=1&resourceVersion={after}")
        return map(json.loads, connection.getresponse())
