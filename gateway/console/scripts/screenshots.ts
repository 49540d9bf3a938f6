// Takes the screenshots for the docs: `make console SCREENSHOTS=1`.

import { join } from "node:path";
import { bossctl } from "../tests/support/bossctl.ts";
import { withPage } from "../tests/support/browser.ts";
import { withDevCluster } from "./dev-cluster.ts";

/** How long the charts collect samples before the screenshot. */
const CHART_MS = 62_000;

const image = (name: string) => ({ path: join(import.meta.dirname, "../../../docs/images", name) });
const viewport = { width: 1280, height: 800 };

await withDevCluster("--servers 3 --nodes 2", async (browser, baseURL) => {
  await bossctl("apply -f", join(import.meta.dirname, "demo.yaml"));
  await bossctl("wait -n agents pool/python --for condition=Ready");
  await bossctl("run -n agents -d --pool python --count 2");
  await withPage(browser, { baseURL, viewport, colorScheme: "dark" }, async (page) => {
    await page.goto("sandboxes/default/notebook");
    await page.waitForTimeout(CHART_MS);
    await page.screenshot(image("console-sandbox.png"));
  });
  await withPage(browser, { baseURL, viewport }, async (page) => {
    await page.goto("");
    for (const text of ["leader", "% of", "3 of 3"]) await page.getByText(text).first().waitFor();
    await page.screenshot(image("console.png"));
  });
});
