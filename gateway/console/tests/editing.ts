// Tests the editor, selections, restarts and merged logs, as a tenant.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Page } from "playwright-core";
import { plainText, spansOf } from "../src/model/ansi.ts";
import { apply, bossctl, get } from "./support/bossctl.ts";
import {
  button,
  confirm,
  deployment,
  downloaded,
  field,
  inBrowser,
  link,
  logIn,
  review,
  see,
  seeStatus,
  serverUrl,
} from "./support/suite.ts";
import { createTeam, inTeam } from "./support/team.ts";

await createTeam();
await apply(deployment("web", "printf '\\033[32mhello\\033[0m world\\033[2J\\n'; sleep 600", "team"));

function asTenant(path: string, work: (page: Page) => Promise<void>) {
  return inBrowser(
    async (page) => {
      await page.goto(`${path}?ns=team`);
      await logIn(page, "tom");
      await work(page);
    },
    { baseURL: serverUrl },
  );
}

test("escape sequences set colors, and never hide text", () => {
  const cases = {
    "1;31": "color-1 bold",
    "31;0": "",
    "92": "color-2",
    "38;5;21": "color-4",
    "38;2;250;240;1": "color-3",
    "48;5;1": "",
    "8": "",
  };
  for (const [codes, classes] of Object.entries(cases))
    assert.deepEqual(spansOf(`\x1b[${codes}ma`), [{ text: "a", classes }], codes);
  const long = "\x1b[31ma\x1b[1A".repeat(1000);
  assert(spansOf(long).length < 100);
  assert.equal(
    spansOf(long)
      .map((span) => span.text)
      .join(""),
    "a\x1b[1A".repeat(1000),
  );
  assert.equal(plainText("\x1b[01;31m\x1b[Kfound\x1b[m"), "found");
  assert.equal(plainText("\x1b[31mred\x1b(B\x1b[m"), "red");
});

test(
  "an edit is reviewed and merged with a concurrent one, and the logs of all replicas follow a restart",
  asTenant("deployments/team/web", async (page) => {
    const web = "-n team deployment web";
    await seeStatus(page, "Ready");
    await button(page, "Edit").click();
    await review(page, "replicas: 1", "replikas: 2");
    await see(page.getByRole("alert"), "replikas");
    await review(page, "replikas", "replicas");
    await see(page.locator(".added"), "replicas: 2");
    assert.deepEqual(await page.locator(".added, .removed").allTextContents(), ["-  replicas: 1", "+  replicas: 2"]);
    await bossctl(`label ${web} owner=ann`);
    await button(page, "Save").click();
    await see(page.getByRole("alert"), "A merge keeps both changes");
    await see(page.locator(".added"), "owner: ann");
    assert.equal(await get(web, ".spec.replicas"), "1");
    await button(page, "Merge and review").click();
    await button(page, "Save").click();
    await see(page, "Saved web");
    assert.equal(await get(web, ".spec.replicas} {.metadata.labels.owner"), "2 ann");

    await link(page, "Logs").click();
    const greetings = page.getByRole("log").locator(".color-2", { hasText: "hello" });
    await greetings.nth(1).waitFor();
    await button(page, "Restart").click();
    await confirm(page, "Restart");
    await greetings.nth(3).waitFor();
    await field(page, "Search the log").fill("hello world");
    await see(page.getByRole("log"), "world\u241b[2J");
    const pods = (await downloaded(button(page, "Download"))).toString().match(/web-[\w-]+/g) ?? [];
    assert.deepEqual([pods.length, new Set(pods).size], [4, 4]);
    await page.goto(`sandboxes/team/${pods[3]}/logs`);
    assert.equal((await downloaded(link(page, "Download"))).toString(), "\x1b[32mhello\x1b[0m world\x1b[2J\n");
  }),
);

test(
  "an action on a selection spares hidden and replaced objects, and an edit survives a replacement",
  asTenant("configmaps", async (page) => {
    await apply(["new", "old-1", "old-2", "old-3"].map((name) => inTeam("ConfigMap", name, "")).join(""));
    await field(page, "Select new").click();
    await field(page, "Select old-3").click({ modifiers: ["Shift"] });
    await see(page, "4 selected");
    await page.getByRole("searchbox").fill("old");
    await see(page, "3 selected");
    await button(page, "Delete").click();
    await bossctl("delete -n team configmap old-1 old-2");
    await apply(inTeam("ConfigMap", "old-2", ""));
    await button(page.getByRole("dialog"), "Delete").click();
    await see(page.getByRole("alert"), /1 failed.\sConfigMap team\/old-2/);
    assert.deepEqual((await bossctl("get -n team configmaps -o name")).match(/new|old-\d/g), ["new", "old-2"]);
    await button(page, "Cancel").click();
    await link(page, "old-3").waitFor({ state: "detached" });
    await field(page, "Select all").click();
    await button(page, "Delete").click();
    await confirm(page, "Delete");
    await see(page, "No configmaps match");

    await button(page, "Clear filters").click();
    await link(page, "new").click();
    await button(page, "Edit").click();
    await review(page, "metadata:", "data: {level: debug}\nmetadata:");
    await field(page, "Diff").waitFor();
    await bossctl("delete -n team configmap new");
    await see(page, "does not exist");
    await apply(inTeam("ConfigMap", "new", "data: {color: red}"));
    assert.match(await field(page, "Manifest").inputValue(), /debug/);
    for (const step of ["Review changes", "Merge and review", "Save"]) await button(page, step).click();
    await see(page, "Saved new");
    assert.equal(await get("-n team configmap new", ".data.level} {.data.color"), "debug red");
  }),
);
