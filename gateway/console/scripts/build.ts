// Builds the console into dist/, or into the directory given as the argument. With --check it only compares dist/ with a build.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import { build } from "esbuild";

const root = resolve(import.meta.dirname, "..");
const dist = join(root, "dist");
const read = (...path: string[]) => readFileSync(join(root, ...path), "utf8");

const { outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: { console: "src/main.tsx", plot: "src/charts/plot.ts", terminal: "src/terminal/emulator.ts" },
  outdir: dist,
  write: false,
  bundle: true,
  external: ["/ui/*"],
  format: "esm",
  target: "es2022",
  minify: true,
  legalComments: "none",
  banner: { js: "// Licenses of the bundled libraries: licenses.txt" },
});
const files = new Map(outputFiles.map((file) => [basename(file.path), file.text]));
for (const name of readdirSync(join(root, "public"))) files.set(name, read("public", name));

const { dependencies } = JSON.parse(read("package.json")) as { dependencies: Record<string, string> };
const licenses = Object.entries(dependencies).map(
  ([name, version]) => `${name} ${version}\n\n${read("node_modules", name, "LICENSE").replaceAll("\r", "").trim()}\n`,
);
files.set("licenses.txt", licenses.join(`\n${"-".repeat(80)}\n\n`));

const [argument] = process.argv.slice(2);
const present = readdirSync(dist);
const isCurrent = present.length === files.size && present.every((name) => read("dist", name) === files.get(name));
if (argument === "--check") {
  if (!isCurrent) console.error("gateway/console/dist is out of date: run `make console`");
  process.exitCode = isCurrent ? 0 : 1;
} else if (argument || !isCurrent) {
  // An unchanged dist/ keeps its modification times, so that Cargo does not rebuild the binaries.
  if (!argument) rmSync(dist, { recursive: true });
  mkdirSync(argument ?? dist, { recursive: true });
  for (const [name, text] of files) writeFileSync(join(argument ?? dist, name), text);
}
