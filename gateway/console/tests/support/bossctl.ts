// Runs bossctl, with the context that the environment names.

import { execFile, spawn } from "node:child_process";
import { createInterface } from "node:readline";

const PROGRAM = process.env.BOSSCTL ?? "bossctl";

/** Runs bossctl with the words of `line`, then `more`. Returns its output, and throws if it fails. */
export function bossctl(line: string, ...more: string[]): Promise<string> {
  return run([...line.split(" "), ...more], "");
}

export function apply(manifest: string): Promise<string> {
  return run(["apply", "-f", "-"], manifest);
}

/** Reads a field of an object by its JSONPath. */
export const get = (object: string, path: string) => bossctl(`get ${object} -o`, `jsonpath={${path}}`);

function run(args: string[], input: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = execFile(PROGRAM, args, { maxBuffer: 1 << 28 }, (error, stdout) =>
      error ? reject(new Error(error.message)) : resolve(stdout.trim()),
    );
    // A command that reads no input may have exited already.
    child.stdin?.on("error", () => undefined).end(input);
  });
}

/** Starts `bossctl ui`. */
export async function startUi(): Promise<{ url: string; stop: () => void }> {
  const child = spawn(PROGRAM, ["ui", "--no-open", "--listen", "127.0.0.1:0"], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  for await (const url of createInterface(child.stdout)) return { url, stop: () => child.kill() };
  throw new Error("bossctl ui printed no URL");
}
