"""An OpenEnv environment that runs one shell command, and rewards the right output."""

import subprocess
from typing import Any

from openenv.core.env_server import Action, Environment, Observation, State, create_app


class Command(Action):
    command: str


class Text(Observation):
    text: str


class Shell(Environment[Command, Text, State]):
    def reset(self, seed: int | None = None, episode_id: str | None = None, **kwargs: Any) -> Text:
        return Text(text="Run `echo $((6 * 7))`.")

    def step(self, action: Command, timeout_s: float | None = None, **kwargs: Any) -> Text:
        output = subprocess.getoutput(action.command)
        return Text(text=output, reward=float(output == "42"), done=True)

    @property
    def state(self) -> State:
        return State()


app = create_app(Shell, Command, Text)
