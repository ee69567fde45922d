"""Run Python on an imitated Mac, as in `python -m tests.support.macos -m pytest tests/supervise`."""

import os
import resource
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.macos import Mac
from tests.support.postgres_session import ROOM, SCRATCH_ROOM, in_memory

TMPDIR_LENGTH = len("/private/var/folders/36/tjdph2t965j8snz9_vkdnw0r0000gn/T")
OPEN_FILES = 256

with TemporaryDirectory(prefix="relet-mac-", dir=in_memory(ROOM + SCRATCH_ROOM)) as folder:
    Path(folder).chmod(0o711)  # A server that runs as the user `nobody` must be able to enter the folder.
    mac = Mac(Path(folder, "venv"))
    temporary = Path(f"{folder}/T".ljust(TMPDIR_LENGTH, "T"))
    temporary.mkdir()
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    variables = {**os.environ, "TMPDIR": str(temporary), "PATH": f"{mac.bin}{os.pathsep}{os.environ['PATH']}"}
    sys.exit(subprocess.call([mac.python, *sys.argv[1:]], env=variables))
