"""The two servers to which the tests publish: a mock of GitHub, and a real image registry."""

import json
import re
import subprocess
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import UnixStreamServer
from threading import Thread
from urllib.parse import parse_qs, urlsplit

HOST = "forge.localhost"
RELEASES = "/api/v3/repos/team/quorumd/releases"
# The user "publisher" with the password "right".
HTPASSWD = "publisher:$2b$04$GSKsXEznyj650OlJ8gVKwe/jLyxBV8crdlJum0cMDegS0odNezK2G"


class GitHub(UnixStreamServer):
    """A repository with at most one release. gh's `http_unix_socket` sends every request here."""

    def __init__(self, path):
        super().__init__(str(path), Handler)
        self.release = None
        self.files = {}
        self.has_tag = True
        # Requests fail if their target contains this text.
        self.failing = None
        Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def described(self):
        url = f"https://{HOST}{RELEASES}"
        assets = [{"name": name, "url": f"{url}/assets/{name}"} for name in self.files]
        urls = {"url": f"{url}/1", "upload_url": f"{url}/1/assets{{?name,label}}"}
        return self.release | urls | {"id": 1, "assets": assets}

    def respond(self, method, target, body):
        if self.failing and self.failing in target:
            return 403, {"message": "injected failure"}
        url = urlsplit(target)
        match [method, *url.path.removeprefix(RELEASES).split("/")[1:]]:
            case ["POST", "api", "graphql"] if b"ref(" in body:
                ref = {"id": "tag"} if self.has_tag else None
                return 200, {"data": {"repository": {"ref": ref}}}
            case ["POST", "api", "graphql"]:
                release = self.release and {"databaseId": 1, "isDraft": self.release["draft"]}
                return 200, {"data": {"repository": {"release": release}}}
            case ["GET"]:
                earlier = {"tag_name": "v0.0.1", "draft": False}
                return 200, [self.described(), earlier] if self.release else [earlier]
            case ["GET", "1"]:
                return 200, self.described()
            case ["GET", "tags", _] if self.release and not self.release["draft"]:
                return 200, self.described()
            case ["POST"] if not self.release:
                self.release = json.loads(body)
                return 201, self.described()
            case ["PATCH", "1"]:
                self.release |= json.loads(body)
                return 200, self.described()
            case ["POST", "1", "assets"]:
                [name] = parse_qs(url.query)["name"]
                if name in self.files:
                    return 422, {"message": "already_exists"}
                self.files[name] = body
                return 201, {"name": name}
            case ["DELETE", "assets", name]:
                del self.files[name]
                return 204, None
        return 404, {"message": "Not Found"}


class Handler(BaseHTTPRequestHandler):
    def handle(self):
        # gh cancels its other uploads when one fails.
        with suppress(ConnectionError):
            super().handle()

    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, response = self.server.respond(self.command, self.path, body)
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if response is not None:
            self.wfile.write(json.dumps(response).encode())

    do_DELETE = do_GET = do_PATCH = do_POST = serve


@contextmanager
def registry(folder):
    """Yields the address of a registry with a password, whose certificate is `registry.crt`."""
    certify = """openssl req -x509 -newkey ed25519 -nodes -subj /CN=registry
        -addext subjectAltName=IP:127.0.0.1 -keyout registry.key -out registry.crt"""
    subprocess.run(certify.split(), cwd=folder, check=True, capture_output=True)
    (folder / "htpasswd").write_text(HTPASSWD)
    (folder / "registry.yaml").write_text("""
        version: 0.1
        log: {accesslog: {disabled: true}}
        storage: {filesystem: {rootdirectory: images}}
        auth: {htpasswd: {realm: test, path: htpasswd}}
        http: {addr: "127.0.0.1:0", tls: {certificate: registry.crt, key: registry.key}}
    """)
    serve = ["docker-registry", "serve", "registry.yaml"]
    with subprocess.Popen(serve, cwd=folder, stderr=subprocess.PIPE, text=True) as server:
        try:
            log = ""
            while not (listening := re.search(r"listening on ([\d.:]+)", log)):
                line = server.stderr.readline()
                assert line, f"the registry has exited:\n{log}"
                log += line
            # A full pipe would block the registry.
            Thread(target=server.stderr.read).start()
            yield listening[1]
        finally:
            server.kill()
