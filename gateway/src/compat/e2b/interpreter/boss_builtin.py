"""Controls the built-in kernel, which runs the languages for which the image has no Jupyter kernel."""

from __future__ import annotations

import codecs
import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
from typing import TYPE_CHECKING

from boss_results import encode, output

if TYPE_CHECKING:
    from boss_supervisor import Call

LANGUAGES = ("python", "bash", "sh", "javascript")
# How often a silent execution checks for a cancellation.
POLL_SECONDS = 0.2


class BuiltinKernel:
    """A worker process. Code that crashes it loses only the variables of its own context."""

    def __init__(self, language: str, cwd: str) -> None:
        self.language = language
        (theirs_in, ours_out), (ours_in, theirs_out) = os.pipe(), os.pipe()
        self.requests, self.replies = os.fdopen(ours_out, "wb"), os.fdopen(ours_in, "rb", buffering=0)
        try:
            self.process = subprocess.Popen(
                [sys.executable, "-c", sys.argv[2], f"boss_worker {theirs_in} {theirs_out}", *sys.argv[2:]],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=(theirs_in, theirs_out),
                cwd=cwd,
                start_new_session=True,
            )
        finally:
            os.close(theirs_in)
            os.close(theirs_out)
        self.outputs = {
            pipe.fileno(): (name, codecs.getincrementaldecoder("utf-8")("replace"))
            for name, pipe in (("stdout", self.process.stdout), ("stderr", self.process.stderr))
            if pipe
        }
        self.draining: tuple[threading.Thread, int] | None = None

    def execute(self, call: Call) -> None:
        """Raises EOFError if the process exits."""
        self.stop_draining()
        self.run(call)
        stopped, stop = os.pipe()
        thread = threading.Thread(target=self.drain, args=(stopped,), daemon=True)
        thread.start()
        self.draining = (thread, stop)

    def drain(self, stopped: int) -> None:
        """Discards what background processes print between executions, so that they never block."""
        while stopped not in (ready := select.select([*self.outputs, stopped], [], [])[0]):
            for descriptor in ready:
                if not os.read(descriptor, 1 << 20):
                    del self.outputs[descriptor]
        os.close(stopped)

    def stop_draining(self) -> None:
        if self.draining:
            (thread, stop), self.draining = self.draining, None
            os.close(stop)
            thread.join()

    def run(self, call: Call) -> None:
        self.requests.write(json.dumps({"code": call.code, "env": call.env, "language": self.language}).encode() + b"\n")
        self.requests.flush()
        pending, has_begun = bytearray(), False
        while True:
            ready = select.select([*self.outputs, self.replies.fileno()], [], [], POLL_SECONDS)[0]
            data = os.read(self.replies.fileno(), 1 << 20) if self.replies.fileno() in ready else None
            # What the code has printed comes before its result.
            self.relay(call)
            if data == b"" or (data is None and self.process.poll() is not None):
                raise EOFError
            pending += data or b""
            if data and b"\n" in data:
                *lines, pending = pending.split(b"\n")
                has_begun = True
                for line in lines:
                    if line == b'{"type": "end_of_execution"}':
                        return
                    call.write(line.decode())
            # The worker handles signals only after its first line.
            if has_begun and call.should_interrupt():
                os.killpg(self.process.pid, signal.SIGINT)

    def relay(self, call: Call) -> None:
        """Sends what is in the pipes now, each in one read."""
        for descriptor in select.select(list(self.outputs), [], [], 0)[0]:
            name, decoder = self.outputs[descriptor]
            data = os.read(descriptor, 1 << 20)
            text = decoder.decode(data)
            if text:
                call.write(encode(output(name, text)))
            if not data:
                del self.outputs[descriptor]

    def close(self) -> None:
        self.stop_draining()
        for pipe in (self.requests, self.replies):
            with contextlib.suppress(OSError):
                pipe.close()
