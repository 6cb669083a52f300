"""The loads that write, read and follow keys."""

from itertools import islice

from trial import Trial, expect


def single(trial: Trial) -> None:
    pairs = trial.inputs.pairs(trial.prefix, trial.n)
    with trial.measured():
        for key, value in pairs.items():
            trial.client.put(key, value)
        for key, value in pairs.items():
            expect(key, trial.client.get(key), value)
        for key in pairs:
            trial.client.delete(key)
    trial.expect_stored({})


def transactions(trial: Trial) -> None:
    batches = [trial.inputs.pairs(trial.prefix, trial.n) for _ in range(20)]
    with trial.measured():
        for batch in batches:
            expect("success", trial.client.create_all(batch), True)
    trial.expect_stored({key: value for batch in batches for key, value in batch.items()})


def listing(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    with trial.measured():
        expect("the list", trial.client.list_keys(trial.prefix), pairs)


def deletion(trial: Trial) -> None:
    trial.fill(trial.n)
    with trial.measured():
        expect("deleted keys", trial.client.delete_prefix(trial.prefix), trial.n)
    trial.expect_stored({})


def history(trial: Trial) -> None:
    key = trial.inputs.key(trial.prefix)
    values = [trial.inputs.value() for _ in range(trial.n)]
    for value in values:
        trial.admin.put(key, value)
    with trial.measured():
        expect("the history", trial.client.history(key, trial.n), values[::-1])


def undo(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    trial.admin.delete_prefix(trial.prefix)
    with trial.measured():
        for key in pairs:
            trial.client.undo(key)
    trial.expect_stored(pairs)


def undo_prefix(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    revision = trial.admin.revision()
    trial.admin.delete_prefix(trial.prefix)
    with trial.measured():
        trial.client.run("log", "--prefix", trial.prefix)
        trial.client.run("undo", "--prefix", trial.prefix, "--to", revision)
    trial.expect_stored(pairs)


def forget(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    trial.admin.delete_prefix(trial.prefix)
    with trial.measured():
        trial.client.forget(trial.prefix)
    for key in (min(pairs), max(pairs)):
        expect(f"old values of {key}", any(trial.admin.history(key, 10)), False)


def _changes(trial: Trial, pairs: dict[str, str], count: int) -> dict[str, str]:
    return {key: trial.inputs.value() for key in islice(pairs, max(1, count))}


def watch(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    with trial.measured():
        expect("the snapshot", trial.client.watch(trial.prefix), pairs)
        for key, value in _changes(trial, pairs, trial.n // 10).items():
            trial.admin.put(key, value)
            expect("the change", trial.client.next_changes(), [[key, value]])


def watchers(trial: Trial) -> None:
    pairs = trial.fill(10)
    with trial.measured():
        for _ in range(trial.n):
            expect("the snapshot", trial.client.watch(trial.prefix), pairs)
        for key, value in trial.inputs.pairs(trial.prefix, 20).items():
            trial.admin.put(key, value)
            expect("the changes", trial.client.next_changes(), [[key, value]] * trial.n)


def mirror(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    with trial.measured():
        expect("the first state", trial.client.mirror(trial.prefix), pairs)
        for key, value in _changes(trial, pairs, trial.n // 10).items():
            trial.admin.put(key, value)
            expect(key, trial.client.next_mirrored(key), value)


def poll(trial: Trial) -> None:
    pairs = trial.fill(trial.n)
    revision = trial.admin.revision()
    with trial.measured():
        for key, value in trial.inputs.pairs(trial.prefix, 10).items():
            polled = trial.client.start_poll(trial.prefix, revision)
            trial.admin.put(key, value)
            pairs[key] = value
            revision, found = polled.result()
            expect("the polled keys", found, pairs)
