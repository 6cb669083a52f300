"""Runs the scripts of a release in a small tagged repository. `.ci/publish` starts these tests."""

import json
import os
import shutil
import subprocess
import unittest
from pathlib import Path
from tempfile import TemporaryDirectory

import tomllib
from servers import HOST, GitHub, registry

REPOSITORY = Path(__file__).parents[2]
VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
TAG = f"v{VERSION}"
NAME = f"quorumd-{VERSION}"
PUBLISH = f"packaging/publish {TAG} packages-x86-64 packages-arm64"
# The folder, the name in files, the name in images, and e_machine of ELF.
ARCHITECTURES = [
    ("packages-x86-64", "x86_64", "amd64", 0x3E),
    ("packages-arm64", "aarch64", "arm64", 0xB7),
]


class Publish(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(TemporaryDirectory()))
        self.github = self.enterContext(GitHub(self.folder / "github.sock"))
        self.addCleanup(self.github.shutdown)
        image = self.enterContext(registry(self.folder)) + "/team/quorumd"
        self.source = f"docker://{image}:{VERSION}"
        # The scripts see no token or setting of whoever runs the tests.
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": self.folder,
            "XDG_RUNTIME_DIR": self.folder,
            "SSL_CERT_FILE": self.folder / "registry.crt",
            "GH_HOST": HOST,
            "GH_REPO": f"https://{HOST}/team/quorumd",
            "GH_ENTERPRISE_TOKEN": "test",
            "GH_NO_UPDATE_NOTIFIER": "1",
            "IMAGE": image,
            "REGISTRY_USER": "publisher",
            "REGISTRY_PASSWORD": "right",
        }
        for path in ["packaging", "clients/node", "clients/python"]:
            shutil.copytree(REPOSITORY / path, self.folder / path)
        for path in ["Cargo.toml", "LICENSE"]:
            shutil.copy(REPOSITORY / path, self.folder)
        self.shell(f"""
            gh config set http_unix_socket "$PWD/github.sock"
            echo '## {VERSION}' >CHANGELOG.md
            git init
            git config user.name test
            git config user.email test@localhost
            git add CHANGELOG.md Cargo.toml clients
            git commit --message Release
            git tag --message Release {TAG}
        """)
        for folder, arch, _, machine in ARCHITECTURES:
            if real := os.environ.get("QUORUMD_PACKAGES"):
                shutil.copytree(Path(real, folder), self.folder / folder)
            else:
                self.make_stand_ins(folder, arch, machine)

    def make_stand_ins(self, folder, arch, machine):
        for program in ["quorumd", "quorumctl"]:
            (self.folder / program).write_bytes(bytes(18) + bytes([machine, 0]))
        self.shell(f"""
            mkdir {folder}
            cd {folder}
            ../packaging/build-image .. {VERSION} {NAME}-{arch}.image.tar
            for end in linux-{arch}.tar.gz {arch}.deb py3-none-any.whl; do
                echo $end >{NAME}-$end
            done
            echo npm >{NAME}.tgz
            tar --create --gzip --file {NAME}-{arch}.sources.tgz {NAME}-{arch}.deb
            sha256sum * >SHA256SUMS
        """)

    def shell(self, script, error=None):
        """Returns the output of a script, which must succeed, or else fail with `error`."""
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=300,
        )
        self.assertEqual(result.returncode != 0, error is not None, result.stderr)
        self.assertIn(error or "", result.stderr)
        return result.stdout

    def inspect_image(self, options="--raw", error=None):
        return self.shell(f"skopeo inspect --creds publisher:right {options} {self.source}", error)

    def assert_published(self):
        self.assertFalse(self.github.release["draft"])
        self.assertEqual(self.github.release["tag_name"], TAG)
        built = {path.name for path in self.folder.glob("packages-*/*")}
        self.assertEqual(set(self.github.files), built)
        for name, content in self.github.files.items():
            (self.folder / name).write_bytes(content)
        self.assertEqual(self.shell("sha256sum --check SHA256SUMS").count(": OK"), len(built) - 1)

    def assert_refused(self, error, script=PUBLISH):
        self.shell(script, error)
        self.assertIsNone(self.github.release)
        self.inspect_image(error="manifest unknown")

    def test_a_tag_publishes_every_file_and_one_image_for_both_architectures(self):
        self.shell(PUBLISH)
        self.assert_published()
        self.assertIn(self.source.removeprefix("docker://"), self.github.release["body"])
        for folder, arch, platform, _ in ARCHITECTURES:
            pulled = json.loads(self.inspect_image(f"--config --override-arch {platform}"))
            built = self.shell(f"tar -xOf {folder}/{NAME}-{arch}.image.tar config.json")
            self.assertEqual(pulled, json.loads(built))
            self.assertEqual(pulled["architecture"], platform)

    def test_the_registry_offers_the_sources_beside_the_image(self):
        self.shell(PUBLISH)
        self.shell(f"skopeo copy --src-creds publisher:right {self.source}-sources dir:pulled")
        for folder, arch, _, _ in ARCHITECTURES:
            digest = self.shell(f"sha256sum {folder}/{NAME}-{arch}.sources.tgz").split()[0]
            self.assertTrue((self.folder / "pulled" / digest).exists(), arch)

    def test_without_a_registry_the_images_are_only_files(self):
        self.shell(f"IMAGE= {PUBLISH}")
        self.assert_published()
        self.assertNotIn("The image is", self.github.release["body"])

    def test_a_failed_run_leaves_a_draft_that_the_next_run_completes(self):
        self.github.failing = ".whl"
        self.shell(PUBLISH, "injected failure")
        self.assertTrue(self.github.release["draft"])
        self.inspect_image(error="manifest unknown")

        self.github.failing = None
        self.shell(f"REGISTRY_PASSWORD=wrong {PUBLISH}", "invalid username/password")
        self.assertTrue(self.github.release["draft"])

        self.shell(PUBLISH)
        self.assert_published()
        self.inspect_image()

    def test_a_published_release_never_changes(self):
        self.shell(f"IMAGE= {PUBLISH}")
        self.shell(PUBLISH, "already published")
        self.inspect_image(error="manifest unknown")

    def test_a_failed_lookup_does_not_mean_that_there_is_no_release(self):
        self.github.failing = "releases?"
        self.assert_refused("injected failure")

    def test_damaged_and_missing_files_are_refused(self):
        package = f"packages-arm64/{NAME}-aarch64.deb"
        self.assert_refused(f"{package} does not match", f"echo >>{package}; {PUBLISH}")
        self.assert_refused("No such file", f"rm {package}; {PUBLISH}")

    def test_a_tag_that_was_not_pushed_is_refused(self):
        self.github.has_tag = False
        self.assert_refused("doesn't exist")

    def test_a_tag_must_agree_with_the_tree(self):
        self.assert_refused("the form v1.2.3", PUBLISH.replace(TAG, f"{TAG}-rc1"))
        for file in ["Cargo.toml", "pyproject.toml", "package.json"]:
            self.assert_refused(f"{file} has the version", PUBLISH.replace(TAG, "v99.0.0"))
        self.shell("sed -i 's/$/ (unreleased)/' CHANGELOG.md")
        self.assert_refused("the tree has changes")
        self.shell("git commit --all --message Later")
        self.assert_refused("does not have the tag")
        self.shell(f"git tag --force {TAG}")
        self.assert_refused("CHANGELOG.md begins with")

    def test_one_command_builds_the_image(self):
        # Only the compiler is replaced.
        path = self.shell("""
            install -D /bin/true bin/cargo
            install -D /bin/true target/dist/quorumd
            install -D /bin/true target/dist/quorumctl
            PATH=$PWD/bin:$PATH packaging/build-image
        """).strip()
        self.assertTrue((self.folder / "target/quorumd.image.tar").samefile(path))
        self.shell(f"skopeo inspect docker-archive:{path}:quorumd:{VERSION}")
