"""An ext4 file system in an image file, which a test can make lose everything that has not been flushed."""

import fcntl
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.programs import require_program

EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_FLUSH = struct.pack("I", 2)
"""The flag `EXT4_GOING_FLAGS_NOLOGFLUSH`, with which ext4 writes neither its data nor its journal."""
IMAGE_BYTES = 512 * 2**20


class NotOwnDisk(Exception):
    """Raised instead of shutting down a file system that the test has not created."""


class LoopDisk:
    def __init__(self, image: Path, device: Path, path: Path) -> None:
        self._image = image
        self._device = device
        self.path = path

    def mount(self) -> None:
        # A long interval keeps the journal's regular commits from saving what the database has not flushed.
        _run("mount", "-t", "ext4", "-o", "commit=600", self._device, self.path)

    def unmount(self) -> None:
        if self.path.is_mount():
            _run("umount", self.path)

    def flush(self) -> None:
        _run("sync", "--file-system", self.path)

    def lose_power(self) -> None:
        """Discard all unflushed writes, and mount the disk again. No process may have a file open on it."""
        folder = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            self._require_own_mount(folder)
            fcntl.ioctl(folder, EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH)
        finally:
            os.close(folder)
        self.unmount()
        self.mount()

    def _require_own_mount(self, folder: int) -> None:
        """Check the open folder, because the shutdown hits whichever file system holds it, even the machine's own."""
        is_on_device = os.fstat(folder).st_dev == self._device.stat().st_rdev
        backing_file = Path(f"/sys/block/{self._device.name}/loop/backing_file").read_text().strip()
        if not (self.path.is_mount() and is_on_device and self._image.samefile(backing_file)):
            raise NotOwnDisk(f"{self.path} is not the mount point of {self._image}. Nothing was shut down.")


@contextmanager
def loop_disk(parent: Path | None = None) -> Iterator[LoopDisk]:
    """Create and mount a disk in a temporary folder of `parent`. Skip the test if this machine does not allow that."""
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("only root on Linux can mount a disk image and shut it down")
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relet-disk-", dir=parent)))
        home.chmod(0o755)  # PostgreSQL may run as another user.
        image = home / "image"
        with image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        (home / "mounted").mkdir()
        try:
            device = Path(_run("losetup", "--find", "--show", image))
            stack.callback(_run, "losetup", "--detach", device)
            _run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", device)
            disk = LoopDisk(image, device, home / "mounted")
            disk.mount()
        except subprocess.CalledProcessError as error:
            pytest.skip(f"no loop device can be mounted here: {error.stderr.strip()}")
        stack.callback(disk.unmount)
        yield disk


def _run(program: str, *arguments: str | Path) -> str:
    command = [require_program(program), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
