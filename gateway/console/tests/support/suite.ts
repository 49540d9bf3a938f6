// The fixtures of every test file: the cluster that chaos-tests/tests/system/console.rs has started, `bossctl ui` and a
// browser.

import { readFile } from "node:fs/promises";
import { after } from "node:test";
import type { BrowserContextOptions, Locator, Page } from "playwright-core";
import { bossctl, startUi } from "./bossctl.ts";
import { launch, withPage } from "./browser.ts";

export const servers = JSON.parse(process.env.CONSOLE_SERVERS ?? "[]") as { id: number; api: string; pid: number }[];

const [first] = servers;
if (!first) throw new Error("run these tests with: cargo nextest run --workspace console::");

/** The URL of the console on the first server, which needs a login. */
export const serverUrl = `https://${first.api}/ui/`;

const proxy = `--host-resolver-rules=MAP *.boss.localhost ${first.api.split(":")[0]}`;
const [ui, browser] = await Promise.all([startUi(), launch(proxy)]);
after(async () => {
  ui.stop();
  await browser.close();
});

/** The body of a test. Its page's relative URLs lead to `bossctl ui`, as the administrator. */
export function inBrowser(work: (page: Page) => Promise<void>, options: BrowserContextOptions = {}) {
  return () => withPage(browser, { baseURL: ui.url, ...options }, work);
}

export const button = (within: Page | Locator, name: string) => within.getByRole("button", { name, exact: true });

export const link = (within: Page | Locator, name: string) => within.getByRole("link", { name, exact: true });

export const field = (within: Page | Locator, name: string) => within.getByLabel(name, { exact: true });

export const row = (page: Page, text: string | RegExp) => page.getByRole("row").filter({ hasText: text });

export const region = (page: Page, name: string | RegExp) => page.getByRole("region", { name });

export const see = (within: Page | Locator, text: string | RegExp) => within.getByText(text).first().waitFor();

/** Waits for the status beside the heading of an object's page. */
export const seeStatus = (page: Page, status: string) =>
  page.locator(".title").getByText(status, { exact: true }).waitFor();

/** Presses the button of the open dialog, and waits until the action has succeeded. */
export async function confirm(page: Page, verb: string): Promise<void> {
  await button(page.getByRole("dialog"), verb).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

export async function logIn(page: Page, user: string): Promise<void> {
  await field(page, "Token").fill(await bossctl("token create --user", user));
  await button(page, "Log in").click();
  await button(page, "Log out").waitFor();
}

/** Replaces text in the editor, and asks for the diff. */
export async function review(page: Page, from: string, to: string): Promise<void> {
  const editor = field(page, "Manifest");
  await editor.fill((await editor.inputValue()).replace(from, to));
  await button(page, "Review changes").click();
}

/** Clicks the control, and returns the file that it downloads. */
export async function downloaded(control: Locator): Promise<Buffer> {
  const [download] = await Promise.all([control.page().waitForEvent("download"), control.click()]);
  return readFile(await download.path());
}

export const IMAGE = "localhost/shell";

/** The spec of a pod that runs a shell script, in YAML's flow style. */
export function podSpec(script: string, more = ""): string {
  const container = `name: main, image: ${IMAGE}, imagePullPolicy: Never, command: [sh, -c, ${JSON.stringify(script)}]`;
  return `{terminationGracePeriodSeconds: 0, containers: [{${container}, ${more}}]}`;
}

export function manifest(kind: string, metadata: string, rest: string): string {
  return `---\napiVersion: boss.dev/v1\nkind: ${kind}\nmetadata: {${metadata}}\n${rest}\n`;
}

export function deployment(name: string, script: string, namespace = "default"): string {
  const template = `{metadata: {labels: {app: ${name}}}, spec: ${podSpec(script)}}`;
  return manifest(
    "Deployment",
    `name: ${name}, namespace: ${namespace}`,
    `spec: {selector: {matchLabels: {app: ${name}}}, template: ${template}}`,
  );
}
