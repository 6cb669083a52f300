"""Starts Podman in the namespaces of `.ci/compose`, with the images that the example names."""

import os
import re
import resource
import shutil
import subprocess
import threading
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
SOCKET = "/run/podman.sock"

SETTINGS = """
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile={files}:{files}", "nproc=1000:1000"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
runtime = "runc"
[network]
network_backend = "netavark"
"""

DOCKER = """#!/bin/sh
[ "$1" = compose ] || exec podman "$@"
shift
exec docker-compose "$@"
"""


def run(script):
    done = subprocess.run(
        ["bash", "-euc", script],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def until(what, condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, f"timed out, waiting until {what}"
        time.sleep(0.2)


def start(work):
    os.chdir(work)
    run("""
        mkdir bin etc overlay storage
        mount -t overlay -o lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/overlay overlay /etc
        mount --bind storage /var/lib
        mount -t tmpfs -o mode=755 tmpfs /run
        mount -t tmpfs tmpfs /dev/shm
        rm -f /etc/resolv.conf /etc/containers/storage.conf
        echo nameserver 127.0.0.1 >/etc/resolv.conf
        ip link set lo up
    """)
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    Path("/etc/containers/containers.conf").write_text(SETTINGS.format(files=files))
    Path("bin/docker").write_text(DOCKER)
    Path("bin/docker").chmod(0o755)

    # No variable may lead a command to another engine.
    path = f"{work}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=work, TMPDIR=work, DOCKER_HOST=f"unix://{SOCKET}")
    run("podman info")
    run(f"podman system service --time=0 unix://{SOCKET} &>podman.log &")
    until("Podman listens", Path(SOCKET).exists)
    threading.Thread(target=run_health_checks, daemon=True).start()


def run_health_checks():
    """Podman leaves this to systemd, which does not run here."""
    while True:
        waiting = "podman ps --quiet --filter health=starting --filter health=unhealthy"
        run(f"for id in $({waiting}); do podman healthcheck run $id || true; done")
        time.sleep(2)


def build(name, base, files):
    Path("Dockerfile").write_text(f"FROM {base}\nCOPY . /\n")
    run(f"podman build --file Dockerfile --tag docker.io/library/{name} {files}")


def load_images(programs):
    """Builds quorumd:test on the shipped image, with the libraries of dynamic programs."""
    run(f"{REPOSITORY}/packaging/build-image {programs} shipped image.tar")
    run("podman load --input image.tar && mkdir libraries")
    for library in set(re.findall(r"\s(/\S+) \(", run(f"ldd {programs}/quorum{{d,ctl}} || true"))):
        copy = Path("libraries" + library)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)
    build("quorumd:test", "quorumd:shipped", "libraries")

    # Nothing is pulled: the application gets this machine's /usr as a volume.
    run("mkdir -p python/usr && ln -s usr/lib usr/lib64 python")
    build("python:3-slim", "scratch", "python")
