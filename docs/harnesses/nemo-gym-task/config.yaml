# Gym's own agent and verifier, with a Python tool that runs in a Boss sandbox.
python_tool:
  resources_servers:
    litmus_agent:
      entrypoint: app.py
      domain: math
      code_exec_tool_name: python
      sandbox_provider:
        e2b:
          create:
            allow_internet_access: false
            # In Boss, every image is also a template.
            template_map: {"python:3.12": "python:3.12"}
          # The default user of E2B cannot change the files of the image.
          exec: {user: root}
      sandbox_spec:
        image: python:3.12

agent:
  responses_api_agents:
    simple_agent:
      entrypoint: app.py
      resources_server: {type: resources_servers, name: python_tool}
      model_server: {type: responses_api_models, name: policy_model}
      datasets:
        - name: products
          type: validation
          license: Apache 2.0
          jsonl_fpath: tasks.jsonl

environment:
  environment_servers:
    legacy_agent:
      entrypoint: app.py
      agent_server: {type: responses_api_agents, name: agent}

policy_model:
  responses_api_models:
    inference_provider:
      entrypoint: app.py
      base_url: http://127.0.0.1:8000/v1
      api_key: unused
      model: scripted

uv_venv_dir: venvs
skip_venv_if_present: true
