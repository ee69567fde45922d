"""The documented import path of `ProcessingWorker` and `ProcessingJob`, which are defined in `class_based.py`."""

from relet.work.class_based import *  # noqa: F403  every name of that module was released under this path
