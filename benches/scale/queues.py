"""The loads that use leases, locks, elections and barriers."""

import json

from trial import Trial, expect


def _names(trial: Trial) -> list[str]:
    return [trial.inputs.key(trial.prefix) for _ in range(trial.n)]


def _own(trial: Trial, names: list[str]) -> set[str]:
    return {name for name in names if name.startswith(trial.prefix)}


def _admin_lease(trial: Trial) -> str:
    lease = trial.admin.grant()
    trial.cleanup.callback(trial.admin.revoke, lease)
    return lease


def leases(trial: Trial) -> None:
    with trial.measured():
        granted = {trial.client.grant() for _ in range(trial.n)}
        for lease in granted:
            trial.client.keep_alive(lease)
        expect("listed leases", len(granted.intersection(trial.client.leases())), trial.n)
        for lease in granted:
            trial.client.revoke(lease)
    expect("remaining leases", granted.intersection(trial.admin.leases()), set())


def leased_keys(trial: Trial) -> None:
    lease = trial.client.grant()
    trial.admin.store(trial.inputs.pairs(trial.prefix, trial.n), lease)
    with trial.measured():
        trial.client.revoke(lease)
    trial.expect_stored({})


def registrations(trial: Trial) -> None:
    pairs = trial.inputs.pairs(trial.prefix, trial.n)
    with trial.measured():
        for key, value in pairs.items():
            trial.client.register(key, value)
        trial.expect_stored(pairs)
        trial.client.unregister_all()
    trial.expect_stored({})


def timed_locks(trial: Trial) -> None:
    names = _names(trial)
    with trial.measured():
        tokens = [trial.client.lock_for(name) for name in names]
        trial.client.unlock_all()
    expect("the tokens", tokens, sorted(set(tokens)))
    expect("remaining locks", _own(trial, trial.admin.locks()), set())


def locked_work(trial: Trial) -> None:
    names = _names(trial)
    with trial.measured():
        tokens = [trial.client.lock(name) for name in names]
    expect("the tokens", tokens, sorted(set(tokens)))
    expect("remaining locks", _own(trial, trial.admin.locks()), set())


def leading_work(trial: Trial) -> None:
    names = _names(trial)
    with trial.measured():
        tokens = [trial.client.lead(name) for name in names]
    expect("the tokens", tokens, sorted(set(tokens)))
    expect("remaining leaders", trial.admin.list_keys(f"_elections/{trial.name}"), {})


def lock_list(trial: Trial) -> None:
    names = _names(trial)
    trial.cleanup.callback(trial.admin.unlock_all)
    for name in names:
        trial.admin.lock_for(name)
    with trial.measured():
        expect("the locks", _own(trial, trial.client.locks()), set(names))


def _steps(trial: Trial, elections: list[str]) -> list[int | None]:
    """Lets one candidate for each name request three steps, and returns the last tokens."""
    with trial.measured():
        rounds = [
            [trial.client.step(name, f"c{index}") for index, name in enumerate(elections)]
            for _ in range(3)
        ]
        trial.client.leave_all()
    expect("the tokens of the last steps", rounds[-1], rounds[0])
    return rounds[-1]


def leaders(trial: Trial) -> None:
    expect("refused steps", _steps(trial, _names(trial)).count(None), 0)


def standbys(trial: Trial) -> None:
    expect("refused steps", _steps(trial, [trial.name] * (trial.n + 1)).count(None), trial.n)


def _arrive(trial: Trial, kind: str, count: int) -> None:
    """Lets n callers join the queue, each after the entry of the previous one exists."""
    arrivals = trial.admin.arrivals(f"_{kind}/{trial.name}/")
    for _ in range(trial.n):
        trial.client.join(kind, trial.name, count)
        next(arrivals)


def _take_turns(trial: Trial, kind: str, slots: int) -> None:
    """The waiters queue behind all holders. One holder leaves, and each waiter passes through."""
    holders = [trial.admin.grant(), *(_admin_lease(trial) for _ in range(slots - 1))]
    for lease in holders:
        trial.admin.acquire(kind, trial.name, lease, slots)
    with trial.measured():
        _arrive(trial, kind, slots)
        trial.admin.revoke(holders[0])
        tokens = trial.client.turns()
    expect("the tokens", (len(tokens), tokens), (trial.n, sorted(set(tokens))))


def lock(trial: Trial) -> None:
    _take_turns(trial, "locks", 1)


def semaphore(trial: Trial) -> None:
    _take_turns(trial, "locks", trial.n)


def election(trial: Trial) -> None:
    _take_turns(trial, "elections", 1)


def barrier(trial: Trial) -> None:
    with trial.measured():
        _arrive(trial, "barriers", trial.n)
        tokens = trial.client.turns()
    expect("the tokens", tokens, tokens[:1] * trial.n)


def jobs(trial: Trial) -> None:
    names = [f"{trial.name}-{trial.inputs.name()}" for _ in range(trial.n)]
    with trial.measured():
        for name in names:
            schedule = ["--every", "1d", "--time-zone", "UTC"]
            expect(name, trial.client.run("once", name, *schedule, "--", "echo", "ran"), "ran\n")


def _led_services(trial: Trial) -> list[str]:
    names = _names(trial)
    trial.cleanup.callback(trial.admin.leave_all)
    for name in names:
        trial.admin.step(name, "leader")
    return names


def doctor(trial: Trial) -> None:
    _led_services(trial)
    with trial.measured():
        # A cluster of this benchmark has warnings, which give status 4.
        report = trial.client.run("--output", "json", "doctor", statuses=(0, 4))
    expect("the kind of the report", type(json.loads(report)), dict)


def top(trial: Trial) -> None:
    _led_services(trial)
    with trial.measured():
        expect("whether services are shown", trial.prefix in trial.client.run("top"), True)


def ui(trial: Trial) -> None:
    _led_services(trial)
    with trial.measured():
        expect("whether services are shown", trial.prefix in trial.client.overview(), True)


def services(trial: Trial) -> None:
    names = _led_services(trial)
    with trial.measured():
        expect("the services", _own(trial, trial.client.services()), set(names))
