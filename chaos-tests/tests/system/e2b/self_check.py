"""Runs Inspect's sandbox self-check on the provider `boss`. The argument is an image or a Dockerfile with a non-root user."""

import asyncio
import sys

from boss_inspect import BossSandbox
from inspect_ai.util._sandbox import self_check


async def main(config):
    await BossSandbox.task_init("check", config)
    sandboxes = await BossSandbox.sample_init("check", config, {})
    failed = []
    for name in self_check.__all__:
        try:
            await getattr(self_check, name)(sandboxes["default"])
        except Exception as error:  # noqa: BLE001 - all failures are reported together
            failed.append(f"{name}: {error!r:.500}")
    await BossSandbox.sample_cleanup("check", config, sandboxes, False)
    assert not failed, "\n".join(failed)
    print(len(self_check.__all__), "checks passed")


asyncio.run(main(sys.argv[1]))
