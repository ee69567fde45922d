"""Makes this Python process behave as on macOS, as far as we know the differences.

Only the project's own code sees most of them, because libraries and Python itself were built for Linux. A process that
is started with `-S` is not affected.
"""

import ctypes
import errno
import mmap
import os
import resource
import select
import signal
import socket
import struct
import sys
import time
from functools import partial
from types import ModuleType
from typing import NamedTuple


class State(NamedTuple):
    """What all processes of a Mac share. At first, it has been running for a day longer than this host."""

    boot: int = 1
    has_sysctl: bool = True
    wall_offset_ns: int = 0
    monotonic_offset_ns: int = 86_400 * 10**9


STATE = struct.Struct("q?qq")
STATE_FILE = "macos-state"

AFFECTED = ("relet", "tests", "examples", "benchmarks", "docs", "__main__", "multiprocessing.context")
"""The beginnings of the names of the modules that see a Mac. The last one makes `spawn` the default start method."""

MISSING = {
    os: "eventfd eventfd_read eventfd_write fdatasync memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate "
    "sched_getaffinity sched_setaffinity waitid O_PATH O_TMPFILE",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN",
    socket: "SO_PEERCRED TCP_KEEPIDLE TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
ABSENT = object()

MAX_SOCKET_PATH_BYTES = 103
"""`sun_path` has 104 bytes (xnu's `bsd/sys/un.h`)."""
SOCKET_BUFFER_BYTES = 8192
MAPPED_BYTES = 390 << 30
"""The address space of a new process on Apple silicon. A lower limit is refused (xnu's `vm_map_set_size_limit`)."""


class Replaced:
    """An attribute of a module that has another value for the affected modules, until a test replaces it."""

    def __init__(self, module, name, value):
        self._name = name
        self._original = vars(module).get(name, ABSENT)
        self._value = value

    def __get__(self, module, _):
        value = vars(module).get(self._name, ABSENT)
        if value is self._original and sys._getframe(1).f_globals.get("__name__", "").startswith(AFFECTED):
            value = self._value
        if value is ABSENT:
            raise AttributeError(self._name)
        return value

    def __set__(self, module, value):
        vars(module)[self._name] = value

    def __delete__(self, module):
        del vars(module)[self._name]


def missing_attribute(module, name):
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


def replace(module, values):
    members = {name: Replaced(module, name, value) for name, value in values.items()}
    # Without this method, Python 3.14 optimizes a repeated lookup to read the module's dictionary directly.
    members["__getattr__"] = missing_attribute
    # importlib creates modules with `type(sys)(name)`.
    module.__class__ = type("module", (ModuleType,), {**members, "__new__": lambda _, *args: ModuleType(*args)})


def hide_linux_files(path):
    """Raise FileNotFoundError for a file that only Linux has. psutil may read it, because it works on a Mac."""
    name = os.fsdecode(path) if isinstance(path, str | bytes | os.PathLike) else ""
    if name != "/dev/shm" and not f"{name}/".startswith(("/proc/", "/sys/")):
        return
    frame = sys._getframe()
    while frame := frame.f_back:
        if frame.f_globals.get("__name__", "").startswith("psutil"):
            return
    raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)


def call_with_path(function, path, *args, **kwargs):
    hide_linux_files(path)
    return function(path, *args, **kwargs)


def audit(event, args):
    if event in ("open", "os.listdir", "os.scandir"):
        hide_linux_files(args[0])
    elif event in ("socket.bind", "socket.connect", "socket.sendto") and isinstance(args[1], str | bytes):
        address = os.fsencode(args[1])
        hide_linux_files(address)
        if address.startswith(b"\0"):
            raise FileNotFoundError(errno.ENOENT, "macOS has no abstract sockets")
        if len(address) > MAX_SOCKET_PATH_BYTES:
            raise OSError("AF_UNIX path too long")
    elif event == "resource.setrlimit":
        kind, (soft, _) = args
        if kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA) and 0 <= soft < MAPPED_BYTES:
            raise ValueError("current limit exceeds maximum limit")


def small_socketpair(*args):
    pair = socket.__dict__["socketpair"](*args)
    for end in pair:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES // 2)  # Linux doubles the value.
    return pair


def install():
    """Turn this process into one of the Mac whose state is in the virtual environment."""
    with open(os.path.join(sys.prefix, STATE_FILE), "rb") as file:  # noqa: PTH118, PTH123  pathlib is slow to import
        shared = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)

    def state():
        return State(*STATE.unpack(shared))

    def sysctlbyname(name, value, size, _new_value, _new_size):
        answer = b"5E6FFEBE-0000-4000-8000-%012X\0" % state().boot
        if name != b"kern.bootsessionuuid" or not state().has_sysctl or size[0] < len(answer):
            return -1
        size[0] = len(answer)
        ctypes.memmove(value, answer, len(answer))
        return 0

    size_t, pointer = ctypes.c_size_t, ctypes.c_void_p
    signature = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, pointer, ctypes.POINTER(size_t), pointer, size_t)
    ctypes.CDLL.sysctlbyname = signature(sysctlbyname)

    values = {module: dict.fromkeys(names.split(), ABSENT) for module, names in MISSING.items()}
    values[sys] = {"platform": "darwin"}
    values[socket]["socketpair"] = small_socketpair
    values[time]["time_ns"] = lambda real=time.time_ns: real() + state().wall_offset_ns
    values[time]["monotonic_ns"] = lambda real=time.monotonic_ns: real() + state().monotonic_offset_ns
    for module, replaced in values.items():
        replace(module, replaced)
    for name in ("stat", "statvfs", "readlink"):  # These have no audit event.
        original = getattr(os, name)
        setattr(os, name, wrapper := partial(call_with_path, original))
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            if original in supported:
                supported.add(wrapper)
    sys.addaudithook(audit)
