// Tests the Screen tab with the image of packaging/desktop. CONSOLE_SCREENSHOTS names a directory for a screenshot.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import type { Page } from "playwright-core";
import { apply, bossctl } from "./support/bossctl.ts";
import { assertAccessible } from "./support/browser.ts";
import { button, field, inBrowser, link, logIn, manifest, see, serverUrl } from "./support/suite.ts";

const TEXT = "Hello, a/b!";
const style = "position:fixed;inset:0;font-size:60px;background:rgb(250,200,100)";
const input = `<textarea style="${style}" oninput="if(value=='${TEXT}')style.background='rgb(100,200,250)'">`;
await bossctl("run -d --name desk desktop start-desktop", `data:text/html,${input}`);
const grant = "roleRef: {kind: ClusterRole, name: edit}\nsubjects: [{kind: User, name: ann}]";
await apply(manifest("RoleBinding", "name: ann", grant));

const shell = (script: string) => bossctl("exec desk -- sh -c", script);

function seeColor(page: Page, color: string) {
  const hasColor = (expected: string) =>
    document.querySelector("canvas")?.getContext("2d")?.getImageData(200, 500, 1, 1).data.join() === expected;
  return page.waitForFunction(hasColor, `${color},255`, { polling: 200 });
}

test(
  "a user watches the screen, and then controls it",
  inBrowser(
    async (page) => {
      await shell("cdp-path");
      await page.goto("sandboxes/default/desk/screen");
      await logIn(page, "ann");
      await seeColor(page, "250,200,100");
      await field(page, "Desktop").click();
      await page.keyboard.type("ignored");
      await field(page, "Control mouse and keyboard").check();
      await field(page, "Desktop").click();
      await page.keyboard.type(TEXT);
      await seeColor(page, "100,200,250");
      const directory = process.env.CONSOLE_SCREENSHOTS;
      if (directory) await page.screenshot({ path: join(directory, "screen.png") });
      await assertAccessible(page);
      assert.doesNotMatch(await shell("netstat -ltn"), /:59\d\d /);
      // The VNC server also exits if the display is slow to respond when the user leaves.
      await shell("pkill -STOP -x Xvfb");
      await link(page, "Summary").click();
      await shell("timeout 60 sh -c 'while pgrep -x socat; do sleep 0.2; done'; pkill -CONT -x Xvfb");
      await shell("timeout 60 sh -c 'while pgrep -x console-vnc; do sleep 0.2; done'");
    },
    { baseURL: serverUrl },
  ),
);

test(
  "a missing display and invalid VNC data are reported",
  inBrowser(async (page) => {
    await bossctl("run -d --name faulty -u root desktop sleep 600");
    await page.goto("sandboxes/default/faulty/screen");
    await see(page.getByRole("alert"), "unable to open display");
    const zeros = (count: number) => "\\0".repeat(count);
    const greeting = `RFB 003.008\\n\\1\\1${zeros(4)}`;
    const update = `${greeting}\\0\\1\\0\\1${zeros(20)}\\0\\0\\0\\1${zeros(4)}`;
    for (const [output, problem] of [
      ["<script>alert(1)</script>", "does not use protocol version 3.8"],
      [`${greeting}\\377\\377\\377\\377${zeros(20)}`, "more than 4096 pixels"],
      [`${update}\\377\\377\\377\\377${zeros(4)}`, "sent too much data"],
      [`${update}\\0\\1\\0\\1\\0\\0\\0\\7`, "unknown encoding 7"],
    ] as const) {
      const script = `#!/bin/sh\nprintf '${output}'; cat >/dev/null`;
      await bossctl("exec faulty -- sh -c", 'printf %s "$0" >/usr/local/bin/vnc-stdio', script);
      await button(page, "Reconnect").click();
      await see(page.getByRole("alert"), problem);
    }
  }),
);
