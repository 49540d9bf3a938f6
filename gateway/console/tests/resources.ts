// Tests the pages for configuration, Ingresses, namespaces, images and tokens, as an administrator and as a tenant.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Page } from "playwright-core";
import { bossctl, get } from "./support/bossctl.ts";
import {
  button,
  confirm,
  downloaded,
  field,
  inBrowser,
  link,
  logIn,
  region,
  review,
  row,
  see,
  seeStatus,
  serverUrl,
} from "./support/suite.ts";
import { buildImage, createTeam, HOSTILE, PASSWORD } from "./support/team.ts";

await createTeam();
const build = await buildImage();

async function open(page: Page, list: string, name?: string): Promise<void> {
  await link(page.getByRole("navigation", { name: "Main" }), list).click();
  if (name) await link(page.getByRole("table"), name).click();
}

async function createToken(page: Page, holder: string, name: string) {
  await button(page, "Create token").click();
  await page.getByRole("dialog").getByRole("combobox").selectOption(holder);
  await field(page, "Name").fill(name);
  await confirm(page, "Create");
  return {
    id: await region(page, "New token").getByRole("definition").first().innerText(),
    token: await field(page, "Token").innerText(),
  };
}

/** Returns the HTTP status of a request with the token. */
async function statusWith(page: Page, token: string): Promise<number> {
  const headers = { Authorization: `Bearer ${token}` };
  return (await page.request.get(new URL("/api", serverUrl).href, { headers })).status();
}

test(
  "a deleted sandbox is found by its label, and its output stays text",
  inBrowser(async (page) => {
    await bossctl("run --rm --network none --name episode --label job=7 localhost/shell echo", "<b>done</b>");
    await page.goto("");
    await open(page, "History");
    await page.getByRole("searchbox").fill("job=7");
    await button(page, "Search").click();
    await link(page.getByRole("table"), "episode").click();
    await see(region(page, "Summary"), "Completed");
    await see(page.getByRole("group", { name: "End of the log" }), "<b>done</b>");
  }),
);

test(
  "a tenant sees their own objects, and a Secret's value only on request",
  inBrowser(
    async (page) => {
      const received: string[] = [];
      page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => received.push(payload.toString())));
      page.on("response", (response) => void response.text().then((text) => received.push(text), String));
      const hasReceived = (value: string) =>
        received.some((text) => text.includes(value) || text.includes(btoa(value)));
      await page.goto("secrets/default/foreign?ns=team");
      await logIn(page, "tom");
      await see(page.getByRole("alert"), "tom");
      await open(page, "Secrets", "database");
      await link(page, "Manifest").click();
      await see(field(page, "YAML"), "(hidden, 13 bytes)");
      await link(page, "Summary").click();
      await button(region(page, "password"), "Reveal").click();
      await see(page, PASSWORD);
      await button(page, "Edit").click();
      await button(page, "Reveal and edit").waitFor();
      assert.deepEqual([PASSWORD, "shopkeeper"].map(hasReceived), [true, false]);
      await button(page, "Reveal and edit").click();
      await review(page, "type:", "stringData: {password: changed}\ntype:");
      await see(page.locator(".added"), "(hidden, changed)");
      await button(page, "Save").click();
      await see(page, "Saved database");
      assert.equal(
        await get("-n team secret database", ".data.password} {.data.user"),
        `${btoa("changed")} ${btoa("shopkeeper")}`,
      );

      await open(page, "ConfigMaps", "settings");
      await see(region(page, "banner"), HOSTILE);
      assert.deepEqual([...(await downloaded(button(region(page, "logo"), "Download")))], [255, 0]);
      await open(page, "Ingresses", "shop");
      await link(row(page, "shop.test"), "front:80").waitFor();
      await open(page, "Namespaces");
      await see(region(page, "Quota limits"), "3Gi of 4Gi");
      await see(region(page, "Usage"), "3 GiB");
      await see(region(page, "Queue"), "Weight 1");
      await open(page, "Builds", build);
      await seeStatus(page, "Succeeded");
      await see(region(page, "Steps"), "RUN echo built");
      await link(page, "Logs").click();
      await see(page.getByRole("log"), "built 42");
      await open(page, "Images");
      await row(page, "hello").waitFor();
      assert.equal(await region(page, "Node cache").count(), 0);
      await open(page, "Tokens");
      assert.equal(await statusWith(page, (await createToken(page, "serviceAccount", "robot")).token), 200);
      assert.deepEqual(await page.locator("main h2").allInnerTexts(), ["New token"]);
    },
    { baseURL: serverUrl },
  ),
);

test(
  "an administrator revokes tokens, removes images and deletes a namespace",
  inBrowser(async (page) => {
    await page.goto("tokens");
    const { id, token } = await createToken(page, "user", "ann");
    assert.equal(await statusWith(page, token), 200);
    await button(page, "Revoke").click();
    await field(page, "Token ID").fill(id.slice(0, 6));
    await page.keyboard.press("Enter");
    await see(page.getByRole("alert"), "incomplete");
    await field(page, "Token ID").fill(id);
    await confirm(page, "Revoke");
    await see(region(page, "Revocations"), id);
    assert.equal(await statusWith(page, token), 401);
    await button(page, `Revoke ${(await createToken(page, "node", "worker")).id}`).click();
    await confirm(page, "Revoke");
    await see(row(page, "node worker"), "revoked");

    await open(page, "Images");
    await page.getByRole("searchbox").fill("Shell local");
    await button(region(page, "Node cache"), "Size").click();
    await see(region(page, "Node cache").locator("[aria-sort]"), "Size");
    await page.getByRole("button", { name: "Remove localhost/shell" }).click();
    await confirm(page, "Remove");
    assert.doesNotMatch(await bossctl("image ls"), /localhost\/shell/);
    await button(page, "Prune").click();
    await confirm(page, "Remove");
    await see(page, "Removed 0 images");
    await button(page, "Pull").click();
    await field(page, "Image").fill("localhost/Not Valid");
    await page.keyboard.press("Enter");
    await see(page.getByRole("alert"), "Not Valid");
    await button(page, "Cancel").click();

    await open(page, "Namespaces");
    await see(row(page, "team"), "3Gi of 4Gi requests.storage");
    await link(page, "team").click();
    await button(page, "Delete").click();
    await field(page, "Type its name to confirm").fill("team");
    await confirm(page, "Delete");
    await link(page, "default").waitFor();
    await row(page, "team").waitFor({ state: "detached" });
  }),
);
