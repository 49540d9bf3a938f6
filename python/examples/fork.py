"""Prepares a sandbox once, and tries three things from that state. Usage: fork.py [IMAGE]"""

import sys

from boss_sdk import Sandbox

image = sys.argv[1] if len(sys.argv) > 1 else "busybox"

with Sandbox(image) as box:
    box.files.write("/state", "prepared")
    for number, copy in enumerate(box.fork(3)):
        with copy:
            print(copy.run(f"echo , attempt {number} >> /state; cat /state").stdout, end="")
    print(box.files.read_text("/state"))
