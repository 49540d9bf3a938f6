// Checks the content, accessibility and width of pages, as an administrator and as a tenant. It takes minutes, because
// usage must accumulate. CONSOLE_SCREENSHOTS names a directory for a screenshot of each page.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import type { Page } from "playwright-core";
import { apply, bossctl } from "./support/bossctl.ts";
import { assertAccessible } from "./support/browser.ts";
import { button, deployment, field, inBrowser, logIn, podSpec, review, see, serverUrl } from "./support/suite.ts";
import { buildImage, createTeam, inTeam } from "./support/team.ts";

await createTeam();
const colors =
  "for color in 0 1 2 3 4 5 6 7; do printf '\\033[3%smINFO\\033[m request %s\\n' $color $color; done; sleep 600";
const busy = podSpec("while true; do true; done", "resources: {limits: {cpu: 50m}}");
await apply(deployment("web", colors, "team") + inTeam("Pod", "busy", `spec: ${busy}`));
await bossctl("scale -n team deployment/web --replicas 2");
// Names do not imply ownership: that of a ReplicaSet may be truncated, or resemble an unrelated Deployment's.
const LONG_NAME = "a".repeat(60);
const job = `{spec: {template: {spec: ${podSpec("echo scheduled run").replace("{", "{restartPolicy: Never, ")}}}}`;
await apply(
  deployment(LONG_NAME, "echo long name; sleep 600", "team") +
    deployment("web-api", "sleep 600", "team").replace("Deployment", "ReplicaSet") +
    inTeam("CronJob", "report", `spec: {schedule: "* * * * *", jobTemplate: ${job}}`),
);
const build = await buildImage();

/** Each page, with a text that shows once it has loaded. */
const PAGES = {
  configmaps: "settings",
  "configmaps/team/settings": "of binary data",
  secrets: "password=13B",
  "secrets/team/database": "13 bytes",
  ingresses: "shop.test",
  "ingresses/team/shop": "front:80",
  images: "hello",
  builds: "Succeeded",
  [`builds/team/${build}`]: "RUN echo",
  [`builds/team/${build}/logs`]: "built 42",
  tokens: "Create token",
  history: "Running",
  "history/team/busy": "Peak memory",
  "deployments/team/web/logs": /2 sandboxes.*request 7/,
  [`deployments/team/${LONG_NAME}/logs`]: "long name",
  "quotas/team/limits": "3Gi of 4Gi",
  "sandboxes/team/busy/usage": /^[1-9]\d*%$/,
  "cronjobs/team/report/logs": "scheduled run",
  "namespaces/team": /[1-9][\d.]* seconds/,
  namespaces: "3 GiB",
};

async function check(page: Page, name: string): Promise<void> {
  const directory = process.env.CONSOLE_SCREENSHOTS;
  if (directory) await page.screenshot({ path: join(directory, `${name.replaceAll("/", "-")}.png`) });
  await assertAccessible(page);
  await page.setViewportSize({ width: 375, height: 700 });
  assert.equal(await page.locator("main").evaluate((main) => main.scrollWidth - main.clientWidth), 0, name);
  await page.setViewportSize({ width: 1280, height: 800 });
}

/** Runs in the page. Unlike a page load, it keeps axe, which is slow to inject. */
function navigate(url: string): Promise<number> {
  history.pushState(null, "", url);
  dispatchEvent(new PopStateEvent("popstate"));
  return new Promise(requestAnimationFrame);
}

async function tour(page: Page, user: string, pages: Record<string, string | RegExp>): Promise<void> {
  await page.goto("sandboxes?ns=team");
  await field(page, "Select all").click();
  await check(page, `${user}/selection`);
  await button(page, "Delete").click();
  await check(page, `${user}/selection/delete`);
  await page.goto("deployments/team/web/edit?ns=team");
  await field(page, "Manifest").waitFor();
  await check(page, `${user}/editor`);
  await bossctl(`label -n team deployment web --overwrite owner=${user}`);
  await review(page, "replicas: 2", "replicas: 3");
  await field(page, "Diff").waitFor();
  await check(page, `${user}/editor/conflict`);
  await button(page, "Discard").click();
  await field(page, "YAML").waitFor();
  for (const [path, text] of Object.entries(pages)) {
    await page.evaluate(navigate, `/ui/${path}?ns=team`);
    // Usage totals lag by more than a minute.
    await page.getByRole("main").getByText(text).first().waitFor({ timeout: 120_000 });
    assert.deepEqual(await page.getByRole("alert").allInnerTexts(), [], path);
    await check(page, `${user}/${path}`);
  }
}

test(
  "an administrator sees every page",
  inBrowser((page) => tour(page, "admin", { ...PAGES, "nodes/node-1/usage": /^write .*B\/s/ })),
);

test(
  "a tenant sees the pages of their namespace, and no usage of another",
  inBrowser(
    async (page) => {
      await page.goto("namespaces/default");
      await logIn(page, "tom");
      await see(page.getByRole("alert"), "tom");
      await tour(page, "tenant", PAGES);
    },
    { baseURL: serverUrl, colorScheme: "dark" },
  ),
);
