"""A verifiers taskset whose reward depends on a file that the agent writes in its sandbox."""

import verifiers.v1 as vf

__all__ = ["AnswerTaskset"]


class AnswerTask(vf.Task[vf.TaskData]):
    @vf.reward(weight=1.0)
    async def reward(self, runtime: vf.Runtime) -> float:
        return float(await runtime.read("answer") == b"42\n")


class AnswerTaskset(vf.Taskset[AnswerTask, vf.TasksetConfig]):
    def load(self) -> list[AnswerTask]:
        return [AnswerTask(vf.TaskData(prompt="Run `echo $((6 * 7)) | tee answer`."), self.config.task)]
