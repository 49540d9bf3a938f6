"""Times E2B's published SDK. Prints the seconds of each create, echo and kill, and on the last line those of 100 at once."""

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
    for at_once in [1] * int(sys.argv[1]) + [100]:
        # The node cleans up meanwhile.
        await asyncio.sleep(0.2)
        began = time.perf_counter()
        await asyncio.gather(*(cycle() for _ in range(at_once)))
        print(time.perf_counter() - began)


asyncio.run(main())
