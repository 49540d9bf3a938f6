"""An Inspect task that runs each sample in a Boss sandbox. Its solver needs no model."""

from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.model import ModelOutput
from inspect_ai.scorer import includes
from inspect_ai.solver import Generate, Solver, TaskState, solver
from inspect_ai.util import sandbox


@solver
def run_input() -> Solver:
    async def solve(state: TaskState, generate: Generate) -> TaskState:
        result = await sandbox().exec(["sh", "-c", state.input_text])
        state.output = ModelOutput.from_content("shell", result.stdout)
        return state

    return solve


@task
def shell() -> Task:
    samples = [Sample("whoami", target="agent"), Sample("cat note", target="hello", files={"note": "hello"})]
    return Task(dataset=samples, solver=run_input(), scorer=includes(), sandbox=("boss", "Dockerfile"))
