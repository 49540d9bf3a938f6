// Tests the content of the pages.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { apply, bossctl } from "./support/bossctl.ts";
import { assertAccessible } from "./support/browser.ts";
import {
  button,
  confirm,
  field,
  inBrowser,
  link,
  manifest,
  podSpec,
  region,
  review,
  row,
  see,
  seeStatus,
} from "./support/suite.ts";

const HOSTILE = "<img src=x onerror=alert(1)>";
const BOX = "sandboxes/default/box";

const script = `busybox mkdir /www; echo served >/www/index.html; busybox httpd -p 8000 -h /www
printf 'first\\n\\033[31m${HOSTILE}\\n'; until [ -e /go ]; do sleep 0.1; done; echo second; sleep 600`;
await apply(
  manifest("Pod", "name: box, labels: {team: blue}", `spec: ${podSpec(script, "ports: [{containerPort: 8000}]")}`) +
    manifest("Namespace", "name: other", "") +
    manifest(
      "Pod",
      "name: huge, namespace: other",
      `spec: ${podSpec("true", "resources: {requests: {memory: 900Ti}}")}`,
    ) +
    manifest(
      "Pod",
      "name: broken",
      `spec: ${podSpec(`echo '${HOSTILE}'; exit 3`, "terminationMessagePolicy: FallbackToLogsOnError")}`,
    ) +
    manifest("SandboxPool", "name: warm", `spec: {buffer: 1, template: {spec: ${podSpec("sleep 600")}}}`) +
    manifest("Service", "name: front", "spec: {ports: [{port: 80}]}") +
    manifest("PersistentVolumeClaim", "name: data", "spec: {resources: {requests: {storage: 1Gi}}}"),
);

test(
  "the overview names each problem with its cause, and leads to the remedy",
  inBrowser(async (page) => {
    await page.goto("");
    const problems = region(page, /problems/);
    await see(problems, /nodes fit: .*memory/);
    await see(problems, `exited with code 3: ${HOSTILE}`);
    await see(region(page, "Control plane"), "leader");
    await see(region(page, "Warm pools"), "1 of 1");
    await see(row(page, "node-1"), "container");
    await see(row(page, "node-1"), /% of/);
    await assertAccessible(page);
    await button(page, "Dark theme").click();
    await page.reload();
    await page.getByRole("button", { name: "Dark theme", pressed: true }).waitFor();
    await see(problems, "broken");
    await assertAccessible(page);
    await link(problems, "huge").click();
    await see(region(page, "Placement"), /add a larger node/);
  }),
);

test(
  "the overview lists a sandbox that stays unready, and its Service",
  inBrowser(async (page) => {
    const probe = "readinessProbe: {tcpSocket: {port: 81}}";
    await apply(
      manifest("Namespace", "name: shop", "") +
        manifest("Pod", "name: deaf, namespace: shop, labels: {app: shop}", `spec: ${podSpec("sleep 600", probe)}`) +
        manifest("Service", "name: till, namespace: shop", "spec: {selector: {app: shop}, ports: [{port: 80}]}"),
    );
    await page.goto("?ns=shop");
    await page.getByText("1 pending").waitFor();
    await page.clock.setFixedTime(Date.now() + 120_000);
    await see(region(page, /problems/), "it is running but not ready");
    await link(region(page, /problems/), "till").waitFor();
  }),
);

test(
  "lists are live, and their filters are in the URL",
  inBrowser(async (page) => {
    await page.goto("sandboxes");
    await see(row(page, "huge"), "Unschedulable");
    await assertAccessible(page);
    await page.keyboard.press("/");
    await page.keyboard.type("team=blue");
    await row(page, "huge").waitFor({ state: "detached" });
    await page.reload();
    await link(page, "box").waitFor();
    assert.equal(await page.getByRole("row").count(), 2);
    await bossctl("label pod broken team=blue");
    await link(page, "broken").waitFor();
    await page.getByRole("button", { name: /^problems/ }).click();
    await link(page, "box").waitFor({ state: "detached" });
    await page.getByRole("combobox", { name: "Namespace" }).selectOption("other");
    await button(page, "Clear filters").click();
    await link(page, "huge").waitFor();
    await page.getByRole("combobox", { name: "Namespace" }).selectOption("");
    const lists = { Pools: "warm", Services: "front", Volumes: "data", Nodes: "node-1" };
    for (const [list, name] of Object.entries(lists)) {
      await link(page.getByRole("navigation", { name: "Main" }), list).click();
      await link(page, name).click();
      await region(page, "Details").waitFor();
    }
    await link(region(page, "Sandboxes"), "box").waitFor();
    await page.goto("events?q=broken");
    await see(row(page, "Scheduled"), "Pod/broken");
  }),
);

test(
  "a sandbox's page has its startup, usage, ports, log, manifest and audit records",
  inBrowser(async (page) => {
    await page.goto(BOX);
    await seeStatus(page, "Running");
    await see(region(page, "Startup"), "Scheduling");
    await see(region(page, "Placement"), /would be ready in/);
    await see(region(page, "Memory"), /iB/);
    await assertAccessible(page);

    await link(page, "Logs").click();
    const log = page.getByRole("log");
    await see(log.locator(".color-1"), HOSTILE);
    await bossctl("exec box -- sh -c", ">/go");
    await see(log, "second");
    await field(page, "Search the log").fill("FIRST");
    await log.getByText("second").waitFor({ state: "detached" });
    assert.equal(await log.innerText(), "first");
    await assertAccessible(page);

    await link(page, "Manifest").click();
    await see(page, /sandboxClass: container/);
    await link(page, "Audit").click();
    await row(page, /admin.*(apply|create).*done/)
      .first()
      .waitFor();

    await link(page, "Summary").click();
    const [served] = await Promise.all([page.context().waitForEvent("page"), link(page, "8000").click()]);
    await see(served, "served");
    assert.equal(await served.evaluate(() => window.opener as unknown), null);
    const attempt = (url: string) =>
      fetch(url, { method: "POST", body: "{}" }).then(
        () => "read",
        () => "refused",
      );
    assert.equal(await served.evaluate(attempt, new URL("/ui/api/session", page.url()).href), "refused");
  }),
);

test(
  "a terminal survives a reload, and commands are kept with their output",
  inBrowser(async (page) => {
    const loaded: string[] = [];
    page.on("request", (request) => loaded.push(request.url()));
    await page.goto(`${BOX}/commands`);
    await field(page, "Shell command").fill(`echo '${HOSTILE}' $((6 * 7)); exit 4`);
    await page.keyboard.press("Enter");
    await see(page.getByRole("log"), `${HOSTILE} 42`);
    await see(row(page, "exit 4"), "Exited (4)");
    await assertAccessible(page);
    assert(!loaded.some((url) => url.includes("terminal.js")));

    await link(page, "Terminal").click();
    const screen = page.locator(".xterm-rows");
    await see(screen, "#");
    await page.keyboard.type("kept=$((40 + 3)); printf '\\033[38;2;1;200;3mset %s\\033[m\\n' $kept\n");
    await see(screen, "set 43");
    await page.reload();
    await see(screen, "set 43");
    await page.keyboard.type("echo still $kept\n");
    await see(screen, "still 43");
    await page.keyboard.press("Shift+Tab");
    await page.keyboard.press("Enter");
    await confirm(page, "End shell");
    await see(page, "The shell has ended");
  }),
);

test(
  "files are browsed, uploaded, downloaded and deleted",
  inBrowser(async (page) => {
    await page.goto(`${BOX}/files`);
    await link(page, "www").click();
    await link(page, "index.html").waitFor();
    const name = `${HOSTILE} &#?%.html`;
    const buffer = Buffer.from(`<script>alert(1)</script>ü`);
    await page.locator("input[type=file]").setInputFiles({ name, mimeType: "text/html", buffer });
    await link(page, name).waitFor();
    await assertAccessible(page);
    const [download] = await Promise.all([page.waitForEvent("download"), link(page, `Download ${name}`).click()]);
    assert.deepEqual(await readFile(await download.path()), buffer);
    await link(page, name).click();
    await see(page, buffer.toString());
    await page.goBack();
    await button(page, `Delete ${name}`).click();
    await confirm(page, "Delete");
    assert.equal(await bossctl("exec box -- ls /www"), "index.html");
  }),
);

test(
  "on a phone no page is wider than the screen",
  inBrowser(
    async (page) => {
      const pages = { "": "broken", sandboxes: "broken", [BOX]: "Scheduling", [`${BOX}/files`]: "www", run: "Egress" };
      for (const [path, text] of Object.entries(pages)) {
        await page.goto(path);
        await see(page, text);
        const excess = (element: Element) => element.scrollWidth - element.clientWidth;
        assert.deepEqual(
          [await page.locator("html").evaluate(excess), await page.locator("main").evaluate(excess)],
          [0, 0],
          path,
        );
      }
      await assertAccessible(page);
    },
    { viewport: { width: 375, height: 700 }, isMobile: true, hasTouch: true },
  ),
);

test(
  "custom objects are listed live with their printer columns, and have a manifest",
  inBrowser(async (page) => {
    const example = await readFile(new URL("../../../docs/examples/custom-resource.yaml", import.meta.url), "utf8");
    await apply(example);
    await page.goto("custom");
    await link(page, "Database").click();
    await see(row(page, "orders"), "postgres");
    await apply(example.replace("orders", "hostile").replace("postgres", HOSTILE));
    await see(row(page, "hostile"), HOSTILE);
    await assertAccessible(page);
    await link(page, "orders").click();
    await see(page.getByLabel("YAML"), "replicas: 1");
    await button(page, "Edit").click();
    await review(page, "replicas: 1", "replicas: 2");
    await button(page, "Save").click();
    await see(page.getByLabel("YAML"), "replicas: 2");
  }),
);
