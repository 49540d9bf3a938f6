"""Starts the environment's image with OpenEnv's Docker provider, and lets the model play one episode."""

import json

from openai import OpenAI
from openenv.core.generic_client import GenericEnvClient

PARAMETERS: dict[str, object] = {
    "type": "object",
    "properties": {"command": {"type": "string"}},
    "required": ["command"],
}

model = OpenAI(base_url="http://127.0.0.1:8000/v1", api_key="unused")
with GenericEnvClient.from_docker_image("shell-env").sync() as environment:
    completion = model.chat.completions.create(
        model="scripted",
        messages=[{"role": "user", "content": environment.reset().observation["text"]}],
        tools=[{"type": "function", "function": {"name": "shell", "parameters": PARAMETERS}}],
    )
    for call in completion.choices[0].message.tool_calls or []:
        if call.type == "function":
            print("reward", environment.step(json.loads(call.function.arguments)).reward)
