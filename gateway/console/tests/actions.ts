// Tests user actions and their permissions.

import assert from "node:assert/strict";
import { test } from "node:test";
import { apply, bossctl, get } from "./support/bossctl.ts";
import { assertAccessible } from "./support/browser.ts";
import {
  button,
  confirm,
  deployment,
  field,
  IMAGE,
  inBrowser,
  link,
  logIn,
  manifest,
  podSpec,
  region,
  row,
  see,
  seeStatus,
  serverUrl,
} from "./support/suite.ts";

test(
  "a sandbox is run from the form, suspended, stopped, started, forked and deleted",
  inBrowser(async (page) => {
    await page.goto("sandboxes");
    await link(page, "Run sandbox").click();
    const form = {
      Image: IMAGE,
      Name: "Not Valid",
      Command: `sh -c 'echo "$WORD" there; sleep 600'`,
      Environment: "# a comment\nexport WORD=hello",
    };
    const limits = { "CPU limit": ".5", "Memory limit": "64m", Lifetime: "soon" };
    for (const [name, text] of Object.entries({ ...form, ...limits })) await field(page, name).fill(text);
    await page.getByRole("combobox", { name: "Egress" }).selectOption("Nowhere");
    await button(page, "Run").click();
    await see(page.getByRole("alert"), "write a time such as");
    await field(page, "Lifetime").fill("1h 60min");
    await field(page, "Command").fill("echo one && echo two");
    await button(page, "Run").click();
    await see(page.getByRole("alert"), "Command: && needs a shell");
    await field(page, "Command").fill(form.Command);
    await button(page, "Run").click();
    await see(page.getByRole("alert"), /Not Valid|metadata\.name/);
    await assertAccessible(page);
    await field(page, "Name").fill("box");
    await button(page, "Run").click();
    await seeStatus(page, "Running");
    const paths = ["containers[0].resources.limits.memory", "expiry.afterSeconds", "network.egress[0]"];
    assert.equal(await get("pod box", paths.map((path) => `.spec.${path}`).join("} {")), "64Mi 7200 none");
    await link(page, "Logs").click();
    await see(page.getByRole("log"), "hello there");
    await bossctl("exec", "box", "--", "sh", "-c", "busybox nslookup refused.test || true");
    await link(page, "Egress").click();
    await see(page.getByRole("table"), "refused.test");
    await assertAccessible(page);

    await button(page, "Suspend").click();
    await seeStatus(page, "Suspended");
    await button(page, "Resume").click();
    await seeStatus(page, "Running");
    await button(page, "Stop").click();
    await confirm(page, "Stop");
    await seeStatus(page, "Stopped");
    await button(page, "Start").click();
    await seeStatus(page, "Running");

    await button(page, "Snapshot").click();
    await field(page, "Name").fill("saved");
    await confirm(page, "Take snapshot");
    await button(page, "Fork").click();
    await confirm(page, "Fork");
    await link(page, "Snapshots").click();
    await see(row(page, "saved"), "Ready");
    await page.goto("sandboxes?q=forked-from");
    await see(row(page, "box"), "Running");

    await page.goto("sandboxes");
    const askToDelete = async () => {
      await button(page, "Actions for box").press("Enter");
      await button(page.getByRole("dialog"), "Delete").press("Enter");
      await see(page.getByRole("dialog"), "This cannot be undone");
    };
    await askToDelete();
    await assertAccessible(page);
    await page.keyboard.press("Escape");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.equal(await get("pod box", ".metadata.deletionTimestamp"), "");
    await askToDelete();
    await confirm(page, "Delete");
    await link(page, "box").waitFor({ state: "detached" });
  }),
);

test(
  "a manifest is applied with the messages of bossctl, and its Deployment is scaled and rolled back",
  inBrowser(async (page) => {
    const submit = async (text: string, verb: string, answer: string) => {
      await field(page, "Manifest").fill(text);
      await button(page, verb).click();
      await see(page.locator("[role=alert], main [role=status]"), answer);
    };
    await page.goto("apply");
    const misspelt = deployment("web", "sleep 601").replace("selector", "selecter");
    await submit(misspelt, "Apply", "selecter");
    const shown = (await page.getByRole("alert").innerText()).trim();
    await assert.rejects(apply(misspelt), (error: Error) => error.message.includes(shown));
    await submit(deployment("web", "sleep 601"), "Dry run", "nothing was changed");
    assert.equal(await bossctl("get deployments -o name"), "");
    await submit(deployment("web", "sleep 601"), "Apply", "Result");
    await bossctl("rollout status deployment/web");
    await submit(deployment("web", "sleep 602"), "Apply", "configured");
    await bossctl("rollout status deployment/web");
    await assertAccessible(page);

    await link(page, "Deployment/web").click();
    await button(page, "Scale").click();
    await field(page, "Replicas").fill("2");
    await confirm(page, "Scale");
    await see(region(page, "Details"), "2 of 2");
    await button(page, "Roll back").click();
    await confirm(page, "Roll back");
    assert.equal(await get("deployment web", ".spec.template.spec.containers[0].command[2]"), "sleep 601");
  }),
);

test(
  "a user with only view logs in, is offered no action, and comes back after the login has ended",
  inBrowser(
    async (page) => {
      const role = "roleRef: {kind: ClusterRole, name: view}\nsubjects: [{kind: User, name: vera}]";
      await apply(
        manifest("ClusterRoleBinding", "name: vera", role) +
          manifest("Pod", "name: seen", `spec: ${podSpec("echo visible; sleep 600")}`),
      );
      await page.goto("sandboxes/default/seen/logs");
      await field(page, "Token").fill("wrong");
      await button(page, "Log in").click();
      await page.getByRole("alert").waitFor();
      await assertAccessible(page);
      await logIn(page, "vera");
      await see(page.getByRole("log"), "visible");
      assert.deepEqual(await page.locator(".tabs a").allInnerTexts(), ["Summary", "Logs", "Usage", "Manifest"]);
      assert.deepEqual(await page.locator(".buttons > *").allInnerTexts(), []);
      for (const path of ["deployments/default/web", "nodes/node-1"]) {
        await page.goto(path);
        await region(page, "Details").waitFor();
        assert.deepEqual(await page.locator(".buttons > *").allInnerTexts(), []);
      }

      await page.goto("sandboxes?q=seen");
      await link(page, "seen").waitFor();
      await bossctl("auth revoke-subject vera");
      await see(page, "Your login has expired");
      await apply(manifest("ClusterRoleBinding", "name: vera", role.replace("vera", "victor")));
      await logIn(page, "victor");
      await link(page, "seen").waitFor();
      assert.equal(page.url(), `${serverUrl}sandboxes?q=seen`);
      await button(page, "Log out").click();
      await field(page, "Token").waitFor();
    },
    { baseURL: serverUrl },
  ),
);

test(
  "a tenant works in one namespace, and is told about the others",
  inBrowser(
    async (page) => {
      const role = "roleRef: {kind: ClusterRole, name: edit}\nsubjects: [{kind: User, name: tom}]";
      const pod = manifest("Pod", "name: own, namespace: team", `spec: ${podSpec("sleep 600")}`);
      await apply(
        manifest("Namespace", "name: team", "") + manifest("RoleBinding", "name: tom, namespace: team", role) + pod,
      );
      await page.goto("");
      await logIn(page, "tom");
      await see(page, "You may not list sandboxes in the namespace default");
      await field(page, "Namespace").fill("team");
      await page.keyboard.press("Enter");
      await link(page, "Sandboxes").click();
      await link(page, "own").click();
      await button(page, "Delete").click();
      await confirm(page, "Delete");
      await see(page, "No sandboxes in the namespace team");
      assert.equal(await link(page, "Nodes").count(), 0);
    },
    { baseURL: serverUrl },
  ),
);

test(
  "a node is drained only after the user has agreed to what would be lost",
  inBrowser(async (page) => {
    await page.goto("nodes/node-1");
    await button(page, "Drain").click();
    const dialog = page.getByRole("dialog");
    await see(dialog, "default/seen: has no workload");
    assert(await button(dialog, "Drain").isDisabled());
    await dialog.getByLabel("Delete sandboxes without a workload").check();
    await confirm(page, "Drain");
    await seeStatus(page, "Cordoned");
    await see(region(page, "Sandboxes"), "None");
    await button(page, "Uncordon").click();
    await seeStatus(page, "Ready");
    await see(region(page, "Sandboxes"), /^web-/);
  }),
);
