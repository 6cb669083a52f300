"""The loads that turn keys into files, and files into keys."""

import json
import shutil
from collections.abc import Callable
from itertools import cycle, islice
from pathlib import Path

from cluster import wait_until
from trial import Trial, expect

KEYS_PER_TEMPLATE = 25


def backup(trial: Trial) -> None:
    pairs, path = trial.fill(trial.n), str(trial.directory / "backup")
    with trial.measured():
        trial.client.backup(path)
    trial.admin.delete_prefix(trial.prefix)
    trial.admin_ctl.restore(path)
    trial.expect_stored(pairs)


def restore(trial: Trial) -> None:
    pairs, path = trial.fill(trial.n), str(trial.directory / "backup")
    trial.admin.backup(path)
    trial.admin.delete_prefix(trial.prefix)
    with trial.measured():
        trial.client.restore(path)
    trial.expect_stored(pairs)


def export(name: str, trial: Trial) -> None:
    pairs, path = trial.fill(trial.n), f"{trial.directory}/{name}"
    with trial.measured():
        trial.client.run("export", trial.prefix, path)
    trial.admin.delete_prefix(trial.prefix)
    trial.admin_ctl.run("import", trial.prefix, path)
    trial.expect_stored(pairs)


def import_(name: str, trial: Trial) -> None:
    source, path = f"source-{trial.prefix}", f"{trial.directory}/{name}"
    pairs = trial.inputs.pairs(trial.prefix, trial.n)
    trial.admin.store({f"source-{key}": value for key, value in pairs.items()})
    trial.admin_ctl.run("export", source, path)
    trial.admin.delete_prefix(source)
    with trial.measured():
        trial.client.run("import", trial.prefix, path)
    trial.expect_stored(pairs)


def _configure(trial: Trial, **sections: object) -> list[str | Path]:
    """Returns the arguments of `quorumctl` for such a configuration."""
    path = trial.directory / f"{trial.name}.yaml"
    path.write_text(json.dumps({"state_directory": "state", **sections}))
    (trial.directory / "state").mkdir(mode=0o700)
    return ["files", "--config", path]


class _Templates:
    """n templates that may read the same prefix. Each shows the value of a different key."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self.values = dict(islice(trial.fill(KEYS_PER_TEMPLATE * trial.n).items(), trial.n))
        output = trial.directory / "rendered"
        output.mkdir(mode=0o700)
        self._paths = {key: output / f"f{index}" for index, key in enumerate(self.values)}

        entries = {}
        for key, path in self._paths.items():
            template = trial.directory / f"{path.name}.j2"
            template.write_text(f"[{{{{ key({json.dumps(key)}) }}}}]")
            source = {"template": str(template), "prefixes": [trial.prefix]}
            entries[path.name] = {"path": str(path), **source}
        self.arguments = _configure(trial, files_directories=[str(output)], files=entries)

    def are_current(self) -> bool:
        return all(
            path.exists() and path.read_text() == f"[{self.values[key]}]"
            for key, path in self._paths.items()
        )

    def change(self, key: str) -> None:
        self.values[key] = self._trial.inputs.name()
        self._trial.admin.put(key, self.values[key])

    def change_ten_times(self) -> None:
        for key in islice(cycle(self.values), 10):
            self.change(key)
            self.wait()

    def wait(self) -> None:
        wait_until("all files are current", self.are_current)

    def start(self) -> Callable[[], None]:
        """Starts the service, and returns the function that stops it."""
        process = self._trial.client.start(*self.arguments)
        self.wait()
        self._trial.processes.count_children(process)
        return lambda: self._trial.client.stop(process)


def render_once(trial: Trial) -> None:
    templates = _Templates(trial)
    with trial.measured():
        trial.client.run(*templates.arguments, "--once")
    expect("all files are current", templates.are_current(), True)


def restart(trial: Trial) -> None:
    templates = _Templates(trial)
    stop = templates.start()
    stop()
    templates.change(min(templates.values))
    with trial.measured():
        templates.start()
        templates.change(max(templates.values))
        templates.wait()


def changes(trial: Trial) -> None:
    templates = _Templates(trial)
    templates.start()
    with trial.measured():
        templates.change_ten_times()


def template_process(trial: Trial) -> None:
    """Measures only the child that renders the templates, from its start."""
    templates = _Templates(trial)
    with trial.measured():
        templates.start()
        _parent, child = trial.processes.running
        trial.processes.running[:] = [child]
        templates.change_ten_times()


def _directory(trial: Trial) -> tuple[list[str | Path], dict[str, str]]:
    """Returns the arguments that publish n new files, and the keys that must result."""
    directory = trial.directory / "published"
    directory.mkdir(mode=0o700)
    contents = {trial.inputs.name(): trial.inputs.value() for _ in range(trial.n)}
    for name, content in contents.items():
        (directory / name).write_text(content)

    entry = {"directory": str(directory), "prefix": trial.prefix}
    arguments = [*_configure(trial, publish={"all": entry}), "--once"]
    return arguments, {trial.prefix + name: content for name, content in contents.items()}


def publish(trial: Trial) -> None:
    arguments, pairs = _directory(trial)
    with trial.measured():
        trial.client.run(*arguments)
    trial.expect_stored(pairs)


def publish_again(trial: Trial) -> None:
    arguments, pairs = _directory(trial)
    trial.client.run(*arguments)
    shutil.rmtree(trial.directory / "state")
    (trial.directory / "state").mkdir(mode=0o700)
    with trial.measured():
        trial.client.run(*arguments)
    trial.expect_stored(pairs)
