"""The command line of `make release-check`, which also sets the environment."""

import argparse
import fcntl
import fnmatch
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from .runner import Runner
from .stages import STAGES
from .steps import Stage


def select(stages: Sequence[Stage], patterns: str) -> list[Stage]:
    """Returns the stages that match one of the space- or comma-separated glob patterns, or all if there is none."""
    names = [stage.name for stage in stages]
    selected = set()
    for pattern in patterns.replace(",", " ").split() or ["*"]:
        matches = fnmatch.filter(names, pattern)
        if not matches:
            sys.exit(f"release-check: no stage matches {pattern}. The stages are: {' '.join(names)}")
        selected.update(matches)
    return [stage for stage in stages if stage.name in selected]


def main(stages: Sequence[Stage]) -> int:
    """Runs the check in the current directory, a git checkout, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="release-check", description=__doc__)
    parser.add_argument("results", type=Path, help="the directory for results, logs and packages")
    parser.add_argument("--stage", default="", help="the names of the stages to run, or glob patterns")
    parser.add_argument("--force", action="store_true", help="also run those that have passed")
    options = parser.parse_args()
    selected = select(stages, options.stage)

    for number in (signal.SIGTERM, signal.SIGHUP):
        # nohup ignores SIGHUP.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    directory = Path(os.path.abspath(options.results))
    if not directory.exists():
        directory.mkdir(parents=True, exist_ok=True)
        # In the checkout, its files would count as source.
        (directory / ".gitignore").write_text("*\n")
    with (directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"release-check: another run is using {directory}")
        runner = Runner(directory)
        finished = runner.run(selected, force=options.force)
        print(runner.results.table(stages))
        passed = sum(map(runner.results.has_passed, selected))
        scope = "stages" if len(selected) == len(stages) else "selected stages"
        print(f"{passed} of {len(selected)} {scope} passed. Logs: {directory}/STAGE.log")
        return 0 if finished and passed == len(selected) else 1


if __name__ == "__main__":
    # The Makefile sets it only to find this package, and it must not affect the tests' imports.
    os.environ.pop("PYTHONPATH", None)
    sys.exit(main(STAGES))
