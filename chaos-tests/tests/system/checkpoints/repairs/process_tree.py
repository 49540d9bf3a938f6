"""Builds a process tree as a PID 1 that reaps nothing.

The argument has one letter for each step of a process: `s` calls setsid, `g` creates a process group, `j` joins that
of the session leader, `r` becomes a subreaper, `z` exits, and `w` reaps the last child. Parentheses enclose a child.
"""

import contextlib
import ctypes
import os
import signal
import sys

PR_SET_CHILD_SUBREAPER = 36


def run(steps: str) -> None:
    child = depth = start = 0
    for index, step in enumerate(steps):
        depth += (step == "(") - (step == ")")
        if step == "(" and depth == 1:
            start = index + 1
        elif step == ")" and depth == 0:
            child = spawn(steps[start:index])
        elif depth == 0:
            # A leader cannot make all of these calls.
            with contextlib.suppress(PermissionError):
                take(step, child)


def take(step: str, child: int) -> None:
    {
        "s": os.setsid,
        "g": os.setpgrp,
        "j": lambda: os.setpgid(0, os.getsid(0)),
        "r": lambda: ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1),
        "z": lambda: os._exit(0),
        "w": lambda: os.waitpid(child, 0),
    }[step]()


def spawn(steps: str) -> int:
    """Returns once the child has taken its steps."""
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        run(steps)
        os.closerange(3, 100)
        signal.pause()
    os.close(writer)
    os.read(reader, 1)
    os.close(reader)
    if steps.endswith("z"):
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    return child


run(sys.argv[1])
os.mkdir("/built")
while True:
    signal.pause()
