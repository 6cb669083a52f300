"""Checks what packaging/release packs. Only the compiler and the trial runs are replaced.

Run it as `python3 -B tests/release/test_files.py`. It needs Debian, skopeo, and the registries of
apt, cargo, npm and pip. `.ci/systemd` installs the files with the real programs.
"""

import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import unittest
import zipfile
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import tomllib

REPOSITORY = Path(__file__).resolve().parents[2]
VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ARCH = os.uname().machine
NAME = f"quorumd-{VERSION}"
TOP = f"{NAME}-linux-{ARCH}"
SOURCES = f"{NAME}-{ARCH}.sources.tgz"
DOC = "usr/share/doc/quorumd"

# build-deb lets the programs write their manual pages.
PROGRAM = r"""
#include <stdio.h>
#include <unistd.h>
int main(int count, char **words) {
    return *words[1] == 'm' && (chdir(words[2]) || !fopen("quorumd.1", "w"));
}
"""
STAND_INS = f"""
    mkdir -p target/bin target/dist
    cc -x c -o target/dist/quorumd - <<<"$PROGRAM"
    cp target/dist/quorum{{d,ctl}}
    echo '[ $1 = rustc ] || exec {shutil.which("cargo")} "$@"' >target/bin/cargo
    echo 'echo 0' >target/bin/id
    : >packaging/try-release
    sed -i '1i #!/bin/sh' target/bin/*
    chmod +x target/bin/*
    mkdir -p '{REPOSITORY}/target/cargo-bundle-licenses'
    ln -s '{REPOSITORY}/target/cargo-bundle-licenses' target
    git init --quiet
    git add --all
    git -c user.name=test -c user.email=test@localhost commit --no-gpg-sign --message Release
"""
RELEASE = "PATH=$PWD/target/bin:$PATH packaging/release --without-systemd"
# A clone that somebody with a strict umask has worked in.
USED_CLONE = """
    umask 077
    git ls-files -z | xargs -0 chmod go=
    git ls-files -z | xargs -0 touch
    mkdir examples/leader/__pycache__ examples/cluster/secrets
    touch NOTES.md docs/guides/locks.md~ systemd/mine.service packaging/deb/postinst~
    touch examples/leader/__pycache__/leader.pyc examples/cluster/secrets/cluster.secret
    touch clients/python/src/quorumd/scratch.py clients/node/src/scratch.ts
"""


class Entry(NamedTuple):
    mode: int
    owner: tuple[int, int]
    content: bytes


def shell(script: str, folder: Path) -> bytes:
    ours = {"CARGO_TARGET_DIR", "QUORUMD_VERSION"}
    inherited = {name: value for name, value in os.environ.items() if name not in ours}
    command = ["bash", "-euo", "pipefail", "-c", script]
    result = subprocess.run(
        command, cwd=folder, env=inherited | {"PROGRAM": PROGRAM}, capture_output=True
    )
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout


def entries(packed: bytes) -> dict[str, Entry]:
    found = {}
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        for member in archive:
            file = archive.extractfile(member) if member.isfile() else None
            entry = Entry(member.mode, (member.uid, member.gid), file.read() if file else b"")
            if not member.issym():
                found[os.path.normpath(member.name)] = entry
    return found


class Files(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.clone = Path(cls.enterClassContext(TemporaryDirectory()))
        shell(f"packaging/copy-source {cls.clone} .", REPOSITORY)
        shell(f"umask 022\n{STAND_INS}\n{RELEASE}\nmv target/packages target/first", cls.clone)

        cls.out = cls.clone / "target/first"
        cls.archive = entries((cls.out / f"{TOP}.tar.gz").read_bytes())
        cls.image = entries((cls.out / f"{NAME}-{ARCH}.image.tar").read_bytes())
        cls.layer = entries(cls.image["layer.tar"].content)
        cls.deb = entries(shell(f"dpkg-deb --fsys-tarfile {NAME}-{ARCH}.deb", cls.out))
        cls.npm = entries((cls.out / f"{NAME}.tgz").read_bytes())
        cls.notices = [(cls.archive, TOP), (cls.layer, DOC), (cls.deb, DOC)]

    def test_the_files_do_not_depend_on_the_umask_the_time_or_untracked_files(self) -> None:
        shell(f"{USED_CLONE}\n{RELEASE}", self.clone)
        again = (self.clone / "target/packages/SHA256SUMS").read_text().splitlines()
        self.assertEqual(again, (self.out / "SHA256SUMS").read_text().splitlines())
        self.assertEqual(len(again), 6)

    def test_a_secret_in_the_clone_of_another_user_is_not_copied(self) -> None:
        script = """
            touch examples/untracked.secret
            GIT_TEST_ASSUME_DIFFERENT_OWNER=1 packaging/copy-source target/copy examples
            ls target/copy/examples
        """
        copied = shell(script, self.clone).decode().split()
        self.assertIn("README.md", copied)
        self.assertNotIn("untracked.secret", copied)

    def test_unpacking_does_not_change_the_current_directory(self) -> None:
        self.assertEqual({path.split("/")[0] for path in self.archive}, {TOP})
        self.assertNotIn(".", list(self.image))
        self.assertNotIn(".", list(self.layer))
        # Every Debian package has this entry.
        self.assertEqual(self.deb["."].mode, 0o755)

    def test_other_programs_can_read_the_image(self) -> None:
        image = f"{NAME}-{ARCH}.image.tar"
        # Unlike skopeo, crane and syft do not take `./manifest.json` for `manifest.json`.
        names = shell(f"tar --list --file {image}", self.out).decode().split()
        [manifest] = json.loads(self.image["manifest.json"].content)
        self.assertCountEqual(names, ["manifest.json", manifest["Config"], *manifest["Layers"]])
        shell(f"skopeo copy docker-archive:{image}:quorumd:{VERSION} dir:../image", self.out)

    def test_everybody_can_read_the_files_and_only_root_can_change_them(self) -> None:
        volumes = ["etc/quorumd", "run/quorumd", "tmp", "var/lib/quorumd"]
        for files in [self.archive, self.image, self.layer, self.deb, self.npm]:
            for path, entry in files.items():
                is_volume = files is self.layer and path in volumes
                self.assertIn(entry.mode, [0o1777] if is_volume else [0o644, 0o755], path)
                self.assertEqual(entry.owner, (0, 0), path)

    def test_every_file_has_our_licence(self) -> None:
        licence = (REPOSITORY / "LICENSE").read_bytes()
        self.assertEqual(self.archive[f"{TOP}/LICENSE"].content, licence)
        self.assertEqual(self.layer[f"{DOC}/copyright"].content, licence)
        self.assertEqual(self.deb[f"{DOC}/copyright"].content, licence)
        self.assertEqual(self.npm["package/LICENSE"].content, licence)
        with zipfile.ZipFile(self.out / f"{NAME}-py3-none-any.whl") as wheel:
            self.assertEqual(wheel.read(f"{NAME}.dist-info/licenses/LICENSE"), licence)

    def test_the_programs_come_with_the_notices_of_crates_and_of_rust(self) -> None:
        tree = "cargo tree --locked --package quorumd --edges normal,no-proc-macro --prefix none"
        crates = re.findall(r"^(?!quorumd)\S+ v\S+", shell(tree, self.clone).decode(), re.MULTILINE)
        self.assertGreater(len(crates), 100)
        for files, folder in self.notices:
            text = files[f"{folder}/notices/crates.txt"].content.decode()
            self.assertEqual(set(crates) - set(text.splitlines()), set())
            # The authors of code inside libmimalloc-sys, ring, matchit and regex-syntax.
            for author in [
                "Daan Leijen",
                "fiat-crypto",
                "Brian Smith",
                "Julien Schmidt",
                "Unicode",
            ]:
                self.assertTrue(author in text, author)
            for name in ["COPYRIGHT-library.html", "MIT.txt", "Unicode-3.0.txt"]:
                self.assertTrue(files[f"{folder}/notices/rust/{name}"].content)

    def test_static_programs_come_with_the_licence_and_the_origin_of_glibc_and_libgcc(self) -> None:
        glibc = shell("getconf GNU_LIBC_VERSION", self.clone).decode().split()[1]
        for files, folder in [(self.archive, TOP), (self.layer, DOC)]:
            text = files[f"{folder}/notices/static/glibc.txt"].content.decode()
            self.assertTrue(f"from glibc {glibc}" in text)
            self.assertTrue(f"quorumd-VERSION-{ARCH}.sources.tgz" in text)
            self.assertTrue(Path("/usr/share/common-licenses/LGPL-2.1").read_text() in text)
            text = files[f"{folder}/notices/static/libgcc.txt"].content.decode()
            self.assertTrue("GCC RUNTIME LIBRARY EXCEPTION" in text)

    def test_the_sources_are_enough_to_link_the_programs_with_another_glibc(self) -> None:
        home = Path(self.enterContext(TemporaryDirectory()))
        shell(f"tar --extract --strip-components=1 --file {self.out / SOURCES}", home)
        self.assertIn("packaging/build-static", (home / "README").read_text())
        self.assertTrue(os.access(home / "quorumd/packaging/build-static", os.X_OK))

        # dpkg-source verifies that the package is complete.
        shell("dpkg-source --extract glibc/*.dsc unpacked", home)
        packed = shell("dpkg-parsechangelog --show-field Version", home / "unpacked")
        linked = shell("dpkg-query --show --showformat='${source:Version}' libc6-dev", home)
        self.assertEqual(packed.strip(), linked)

        # With an empty home, cargo finds no crate outside of the sources.
        resolve = "cargo metadata --frozen --format-version=1"
        shell(f"CARGO_HOME={home}/empty {resolve}", home / "quorumd")

    def test_the_node_client_has_its_code_and_types_and_no_dependencies(self) -> None:
        manifest = json.loads(self.npm["package/package.json"].content)
        self.assertNotIn("dependencies", manifest)
        for path in [*manifest["exports"]["."].values(), "README.md"]:
            self.assertIn(os.path.normpath(f"package/{path}"), self.npm)

    def test_operators_get_the_changelog(self) -> None:
        for entry in [self.archive[f"{TOP}/CHANGELOG.md"], self.deb[f"{DOC}/CHANGELOG.md"]]:
            self.assertTrue(f"## {VERSION}".encode() in entry.content)

    def test_the_manual_unpacks_this_archive_beside_older_and_newer_ones(self) -> None:
        manual = (REPOSITORY / "docs/operations/install.md").read_text()
        commands = manual.split("### The archive")[1].split("```sh\n")[1].split("\ninstall ")[0]
        home = Path(self.enterContext(TemporaryDirectory()))
        shutil.copy(self.out / f"{TOP}.tar.gz", home)
        for other in [f"quorumd-0.0.1-linux-{ARCH}", f"quorumd-99.0.0-linux-{ARCH}"]:
            (home / other).mkdir()
            (home / f"{other}.tar.gz").touch()
        self.assertEqual(shell(f"{commands}\nbasename $PWD", home).decode().strip(), TOP)

    def test_the_units_deny_only_multicast_addresses(self) -> None:
        for unit in ["quorumd", "quorumd-agent"]:
            text = self.archive[f"{TOP}/systemd/{unit}.service"].content.decode()
            allowed = " ".join(re.findall(r"^IPAddressAllow=(.*)", text, re.MULTILINE)).split()
            denied = [IPv4Network("0.0.0.0/0"), IPv6Network("::/0")]
            for network in map(ip_network, allowed):
                denied = [rest for part in denied for rest in without(part, network)]
            self.assertEqual(list(map(str, denied)), ["224.0.0.0/4", "ff00::/8"], unit)


Network = IPv4Network | IPv6Network


def without(whole: Network, part: Network) -> list[Network]:
    if not whole.overlaps(part):
        return [whole]
    return [] if whole.subnet_of(part) else list(whole.address_exclude(part))


if __name__ == "__main__":
    unittest.main()
