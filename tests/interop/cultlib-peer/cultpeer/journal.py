"""The service's state: a text file in which a second writer leaves evidence."""

import fcntl
import os
import threading
from pathlib import Path


class Journal:
    """Lines of the form `NUMBER INSTANCE TEXT`. The count is read only once, so two writers repeat a number."""

    def __init__(self, path: Path, instance: str) -> None:
        self._instance = instance
        self._mutex = threading.Lock()
        self._file = path.open("ab", buffering=0)
        try:
            # This lock only detects an earlier writer that is still alive. Excluding it is Idunn's job.
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._file.write(b"another writer is alive\n")
        self._count = path.read_bytes().count(b"\n")

    def append(self, text: str) -> str:
        """Stores a line durably and returns it."""
        with self._mutex:
            self._count += 1
            line = f"{self._count} {self._instance} {text}"
            self._file.write(f"{line}\n".encode())
            os.fsync(self._file.fileno())
        return line
