"""Times E2B's published SDK: create, echo and kill, with each argument as the number of concurrent sandboxes.

Prints a line for each argument: the elapsed seconds, and the CPU seconds of this process.
"""

import asyncio
import sys
import time

import e2b


async def cycle() -> None:
    box = await e2b.AsyncSandbox.create()
    assert (await box.commands.run("echo ok")).stdout == "ok\n"
    await box.kill()


async def main() -> None:
    await cycle()
    for concurrency in map(int, sys.argv[1:]):
        # The node cleans up meanwhile.
        await asyncio.sleep(0.2 if concurrency == 1 else 1)
        start = time.perf_counter()
        cpu_start = time.process_time()
        await asyncio.gather(*(cycle() for _ in range(concurrency)))
        print(time.perf_counter() - start, time.process_time() - cpu_start)


asyncio.run(main())
