"""Cluster faults as context managers. Each lasts for its block, and is then repaired as an operator would do it."""

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from resource import RLIM_INFINITY, RLIMIT_FSIZE
from signal import SIGCONT, SIGKILL, SIGSTOP

import apsw
import psutil

from tests.soak.cluster.machines import Machine, read
from tests.soak.cluster.tasks import note
from tests.support.waiting import until


@contextmanager
def etcd_killed(victim: Machine, _others: list[Machine]) -> Iterator[None]:
    victim.signal(SIGKILL, only="etcd")
    yield


@contextmanager
def machine_killed(victim: Machine, _others: list[Machine]) -> Iterator[None]:
    victim.kill()
    yield
    victim.boot()


@contextmanager
def freeze(victim: Machine, _others: list[Machine]) -> Iterator[None]:
    victim.signal(SIGSTOP)
    yield
    victim.signal(SIGCONT)


@contextmanager
def partition(victim: Machine, _others: list[Machine]) -> Iterator[None]:
    victim.unplug()
    yield
    victim.plug()


@contextmanager
def full_disk(victim: Machine, _others: list[Machine]) -> Iterator[None]:
    """Make the writes to the replica fail, through a limit on the size of files.

    etcd goes on, as it does in the space that it has reserved on a real disk. The producer must still write its ledger.
    """
    for process in victim.processes():
        with suppress(psutil.NoSuchProcess):
            if process.name() != "etcd" and "tests.soak.cluster.tasks" not in process.cmdline():
                process.rlimit(RLIMIT_FSIZE, (4096, RLIM_INFINITY))
    yield
    for process in victim.processes():
        with suppress(psutil.NoSuchProcess):
            process.rlimit(RLIMIT_FSIZE, (RLIM_INFINITY, RLIM_INFINITY))


@contextmanager
def lost_disk(victim: Machine, others: list[Machine]) -> Iterator[None]:
    victim.kill()
    victim.wipe()
    victim.boot()
    yield
    until(lambda: others[0].relet("cluster", "replace", str(victim.number)), 120, 1)


@contextmanager
def power_cut(victim: Machine, others: list[Machine]) -> Iterator[None]:
    """Cut the power of all three machines.

    A replica that was not synced in the last second loses that second's writes. The files of etcd stay unchanged.
    """
    machines = [victim, *others]
    for machine in machines:
        read(machine.copy, "vacuum into ?", str(machine.home / "earlier.db"))
    time.sleep(1)
    for machine in machines:
        machine.signal(SIGSTOP)
    for machine in machines:
        machine.kill()
        _forget_unsynced(machine)
    yield
    for machine in machines:
        machine.boot()


def _forget_unsynced(machine: Machine) -> None:
    copy, earlier = machine.copy, machine.home / "earlier.db"
    (syncs, then), (syncs_now, now) = (
        read(file, "select syncs, number from relet_copy")[0] for file in (earlier, copy)
    )
    if syncs == syncs_now:
        with (
            closing(apsw.Connection(str(earlier))) as source,
            closing(apsw.Connection(str(copy))) as target,
            target.backup("main", source, "main") as backup,
        ):
            backup.step()
        note(machine.home.parent / "forgotten", now - then)
    earlier.unlink()


FAULTS = (etcd_killed, machine_killed, freeze, partition, full_disk, lost_disk, power_cut)
