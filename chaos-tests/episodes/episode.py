"""One episode of a training run, through E2B's SDK. It checks every result, and retries nothing."""

import contextlib
import random
from typing import Any

from e2b import Sandbox

LARGE_FILE_BYTES = 8 << 20


def check(actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"expected {expected!r:.100}, got {actual!r:.100}")


def run(seed: int, **connection: Any) -> None:
    """Runs an episode. A tenth each also pause, fork, manage files, or feed a background command."""
    chance = random.Random(seed)
    with contextlib.ExitStack() as sandboxes:
        box = Sandbox.create(**connection)
        sandboxes.callback(box.kill)
        try:
            box.files.write("/tmp/work/task", str(seed))
            for turn in "abc":
                result = box.commands.run(f"printf {turn} >>turns; sleep 0.2; cat task", cwd="/tmp/work")
                check(result.stdout, str(seed))
            match chance.randrange(10):
                case 0:
                    box.pause()
                    box = Sandbox.connect(box.sandbox_id, **connection)
                case 1:
                    [fork] = box.fork()
                    if isinstance(fork, Exception):
                        raise fork
                    sandboxes.callback(fork.kill)
                    box = fork
                case 2:
                    manage_files(box, chance.randbytes(chance.randrange(LARGE_FILE_BYTES)))
                case 3:
                    command = box.commands.run("cat", background=True, stdin=True)
                    box.commands.send_stdin(command.pid, "once")
                    box.commands.close_stdin(command.pid)
                    check(command.wait().stdout, "once")
            check(box.files.read("/tmp/work/turns"), "abc")
        except Exception as error:
            error.add_note(f"sandbox {box.sandbox_id}")
            raise


def manage_files(box: Sandbox, data: bytes) -> None:
    files = box.files
    check([files.make_dir("data"), files.make_dir("data")], [True, False])
    files.write("data/old", data)
    check(files.rename("data/old", "data/new").size, len(data))
    check(files.read("data/new", format="bytes"), data)
    check([entry.name for entry in files.list("data")], ["new"])
    files.remove("data")
    check(files.exists("data"), False)
