"""Collects episodes, each in its own sandbox, and serves the model gateway that their agents call."""

import argparse
import shlex
import statistics
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from e2b import Sandbox
from model import Gateway

AGENT = Path(__file__).with_name("agent.py").read_text()


def run_episode(number: int) -> float:
    prompt = f"Run `echo $(({number} * {number}))` and report its output."
    metadata = {"job": "squares", "episode": str(number)}
    with Sandbox.create(timeout=600, metadata=metadata, allow_internet_access=False) as sandbox:
        sandbox.files.write("agent.py", AGENT)
        answer = sandbox.commands.run(shlex.join(["python3", "agent.py", prompt])).stdout
    return float(answer.strip() == str(number * number))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--episodes", type=int, default=10)
    parser.add_argument("--parallel", type=int, default=16)
    args = parser.parse_args()
    threading.Thread(target=Gateway().serve_forever, daemon=True).start()

    rewards = []
    pool = ThreadPoolExecutor(args.parallel)
    try:
        for number, episode in enumerate([pool.submit(run_episode, n) for n in range(args.episodes)]):
            # An infrastructure error says nothing about the model, so it must not become a reward of 0.
            if error := episode.exception():
                print(f"episode {number} failed: {error!r}", file=sys.stderr)
            else:
                rewards.append(episode.result())
    finally:
        pool.shutdown(cancel_futures=True)
    failed = args.episodes - len(rewards)
    print(f"{args.episodes} episodes, {failed} failed, mean reward {statistics.fmean(rewards or [0]):.3f}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
