"""Runs a bash command with a log file, and stops its process group on a timeout or an interrupt."""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

# Tests need some time to stop their clusters.
GRACE_SECONDS = 60


def run(command: str, log: Path, variables: dict[str, str], timeout: float | None) -> str | None:
    """Returns why the command failed, or None if it succeeded."""
    # If this process is killed, the pipe closes, and the stage does not go on beside the next run. The stage
    # reports its own process group, so that it never runs without the watchdog.
    watch = "read -r group && { read -r; kill -- -$group; }"
    watchdog = subprocess.Popen(["bash", "-c", watch], stdin=subprocess.PIPE, start_new_session=True)
    with log.open("w") as output:
        print(f"$ {command}", file=output, flush=True)
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", f"echo $$ >&0; exec </dev/null; {command}"],
            env=os.environ | variables,
            stdin=watchdog.stdin,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        status = process.wait(timeout)
    except subprocess.TimeoutExpired:
        stop(process)
        return "timed out"
    except KeyboardInterrupt:
        stop(process)
        raise
    finally:
        watchdog.kill()
        watchdog.communicate()
    return f"exit status {status}" if status else None


def stop(process: subprocess.Popen[bytes]) -> None:
    """Terminates the process group, and kills what is left of it after the grace period."""
    deadline = time.monotonic() + GRACE_SECONDS
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGTERM)
        # bash exits before its children have cleaned up, so this waits for the whole group.
        while time.monotonic() < deadline:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(0.05)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
