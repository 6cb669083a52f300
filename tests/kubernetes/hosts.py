"""Three hosts on loopback addresses, which run quorumd and the files of examples/kubernetes."""

import json
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

from apiserver import DEADLINE, Apiserver, Refused

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/kubernetes"
NAMES = ["host1", "host2", "host3"]
# Access rules do not apply to root, so root runs Kubernetes as a user that no host has.
KUBE_USER = os.getuid() or 4000


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, **options)
    if done.returncode != 0:
        raise ChildProcessError(f"{command}: {done.stderr}")
    return done.stdout


class Hosts:
    def __init__(self, programs, directory):
        self.programs = programs
        self.directory = directory
        self.credentials = directory / "credentials"
        self.processes = {}
        # No other test uses this address, so the ports of a killed daemon stay free.
        self.ip = socket.inet_ntoa((0x7F400000 + os.getpid()).to_bytes(4, "big"))
        self.ports = set()
        self.etcd = {name: self.free_address() for name in NAMES}

    def free_address(self):
        while True:
            with socket.create_server((self.ip, 0)) as listener:
                port = listener.getsockname()[1]
            if port not in self.ports:
                self.ports.add(port)
                return f"{self.ip}:{port}"

    def until(self, what, condition):
        """Returns the first true result of `condition`. Fails at once if a process has ended."""
        end = time.monotonic() + DEADLINE
        while True:
            for name, process in self.processes.items():
                assert process.poll() is None, f"{name} ended with status {process.returncode}"
            try:
                if last := condition():
                    return last
            except (OSError, Refused) as error:
                last = error
            assert time.monotonic() < end, f"timed out, waiting until {what}: {last}"
            time.sleep(0.2)

    def start(self, name, command, **options):
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, **options)

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def log(self, name):
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def quorumctl(self, name, *arguments):
        path = self.directory / name / "socket"
        return run(self.programs / "quorumctl", "--socket", path, *arguments)

    def status(self, name):
        return json.loads(self.quorumctl(name, "status", "--output=json"))

    def start_daemon(self, name):
        config = self.directory / name / "quorumd.yaml"
        self.start(name, [self.programs / "quorumd", "run", "--config", config])

        def votes():
            status = self.status(name)
            roles = {member["name"]: member["role"] for member in status["members"]}
            return status["ready"] and roles.get(name) == "voter"

        self.until(f"{name} votes", votes)

    def found_cluster(self):
        quorumd = self.programs / "quorumd"
        lines = (EXAMPLE / "quorumd.yaml").read_text().replace("user: kube", f"uid: {KUBE_USER}")
        for name in NAMES:
            home = self.directory / name
            node = ["--name", name, "--listen", self.free_address(), "--config-dir", home]
            node += ["--data-dir", home / "data", "--socket", home / "socket"]
            if name == NAMES[0]:
                run(quorumd, "init", *node)
            else:
                token = self.quorumctl(NAMES[0], "token", "create", "--role=voter")
                run(quorumd, "join", *node, "--voter", "--token-file=-", input=token)
            with open(home / "quorumd.yaml", "a") as config:
                config.write(lines.replace("127.0.0.1:2379", self.etcd[name]))
            self.start_daemon(name)

    def install_kubernetes(self):
        """Puts credentials and programs where their user can reach them."""
        self.directory.chmod(0o755)
        run(EXAMPLE / "make-credentials", self.credentials, self.ip)
        (self.credentials / "ca.key").unlink()
        run("chown", "-R", str(KUBE_USER), self.credentials)
        shutil.copy(EXAMPLE / "control-plane", self.directory)
        for program in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]:
            source = shutil.which(program)
            assert source, f"{program} is not in PATH: run .ci/kubernetes"
            try:
                os.link(os.path.realpath(source), self.directory / program)
            except OSError:
                shutil.copy(source, self.directory)

    def start_kubernetes(self, name, arguments, **environment):
        environment["PATH"] = f"{self.directory}:{os.defpath}"
        command = [self.directory / "control-plane", *arguments]
        self.start(name, command, cwd=self.credentials, user=KUBE_USER, env=environment)

    def start_apiserver(self, daemons, *flags):
        name = "-".join(["apiserver", *daemons])
        api = Apiserver(self.free_address(), self.credentials)
        flags += (f"--bind-address={self.ip}", f"--secure-port={api.address.split(':')[1]}")
        # The apiserver only stores this address, but refuses one of the loopback interface.
        flags += (f"--advertise-address=192.0.2.{len(self.ports)}",)
        servers = ",".join(f"http://{self.etcd[daemon]}" for daemon in daemons)
        self.start_kubernetes(name, ["apiserver", *flags], ETCD_SERVERS=servers)
        self.until(f"{name} is ready", lambda: api.get("/readyz"))
        return api

    def start_controller(self, program, host, api, *flags):
        arguments = [program, f"--master=https://{api.address}", "--secure-port=0", *flags]
        self.start_kubernetes(f"{program}-{host}", arguments)
