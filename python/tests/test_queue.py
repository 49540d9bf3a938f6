"""Tests waiting in the queue. The namespace needs a quota with `limits.cpu: 2`."""

import asyncio
import unittest

from boss_sdk import ApiError, AsyncSandbox, NotStarted, QueueStatus

IMAGE = "localhost/shell:latest"


class QueueTest(unittest.IsolatedAsyncioTestCase):
    async def create(self) -> AsyncSandbox:
        return await self.enterAsyncContext(await AsyncSandbox.create(IMAGE, cpu=1, queue=True))

    async def test_more_sandboxes_than_fit_all_run(self) -> None:
        async def episode() -> str:
            async with await self.create() as box:
                return (await box.run("echo ran")).stdout

        self.assertEqual(await asyncio.gather(*(episode() for _ in range(8))), ["ran\n"] * 8)

    async def test_a_fork_and_a_resume_report_their_positions(self) -> None:
        paused, source = await self.create(), await self.create()
        await paused.suspend()
        other = await self.create()
        statuses = asyncio.Queue[QueueStatus]()
        forking = asyncio.create_task(source.fork(queue="5m", on_queue=statuses.put_nowait))
        self.assertEqual((await statuses.get()).reason, "Quota")
        resuming = asyncio.create_task(paused.resume(queue=True, on_queue=statuses.put_nowait))
        self.assertEqual((await statuses.get()).position, 2)
        await other.delete()
        await (await forking)[0].delete()
        await resuming
        await paused.run("true", check=True)

    async def test_waiting_is_limited_and_not_the_default(self) -> None:
        await asyncio.gather(self.create(), self.create())
        with self.assertRaisesRegex(ApiError, "quota"):
            await AsyncSandbox.create(IMAGE, cpu=1)
        with self.assertRaisesRegex(ApiError, "quota"):
            await AsyncSandbox.create(IMAGE, cpu=3, queue=True)
        with self.assertRaises(NotStarted) as raised:
            await AsyncSandbox.create(IMAGE, cpu=1, queue="1s")
        self.assertEqual(raised.exception.reason, "QueueTimeout")

    async def test_a_resume_outlasts_another_call_that_is_cancelled_or_times_out(self) -> None:
        paused = await self.create()
        await paused.suspend()
        _, other = await asyncio.gather(self.create(), self.create())
        calls = []
        for _ in range(2):
            statuses = asyncio.Queue[QueueStatus]()
            calls.append(asyncio.create_task(paused.resume(queue=True, on_queue=statuses.put_nowait)))
            await statuses.get()
        with self.assertRaises(NotStarted):
            await paused.resume(queue="1s")
        calls[0].cancel()
        await asyncio.wait(calls[:1])
        await other.delete()
        await calls[1]

    async def test_a_group_that_can_never_run_together_fails_at_once(self) -> None:
        await asyncio.gather(self.create(), self.create())
        with self.assertRaises(NotStarted) as raised:
            await AsyncSandbox.create_many(3, IMAGE, cpu=1, queue=True)
        self.assertEqual(raised.exception.reason, "Deadlock")


if __name__ == "__main__":
    unittest.main()
