"""Writes a script, shows its output as it comes, and reads its result. Usage: stream.py [IMAGE]"""

import sys

from boss_sdk import Sandbox

image = sys.argv[1] if len(sys.argv) > 1 else "busybox"
script = "for step in 1 2 3; do echo step $step; sleep 0.1; done; echo finished > /job/result"

with Sandbox(image) as box:
    box.files.write("/job/run.sh", script)
    job = box.start(["sh", "/job/run.sh"], timeout="1m")
    for output in job:
        sys.stdout.buffer.write(output.data)
        sys.stdout.flush()
    job.wait(check=True)
    print(box.files.read_text("/job/result"), end="")
