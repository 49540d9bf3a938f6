// Measures the console's size, its first paint, how soon it shows a change, and a list of 10,000 pods: `make bench BENCH=console`.

import type { Browser, Page } from "playwright-core";
import { apply } from "../tests/support/bossctl.ts";
import { withPage } from "../tests/support/browser.ts";
import { withDevCluster } from "./dev-cluster.ts";

const PODS = 10_000;
const LOADS = 10;
const CHANGES = 30;
const FRAMES = 300;

function report(label: string, samples: number[]): void {
  const sorted = samples.toSorted((a, b) => a - b);
  const at = (share: number) => sorted[Math.ceil(share * sorted.length) - 1]?.toFixed(1);
  console.log(`${label}: median ${at(0.5)} ms, p95 ${at(0.95)} ms, max ${at(1)} ms (${sorted.length} samples)`);
}

/** A stopped pod uses no node resources. */
const pod = (name: string) => ({
  apiVersion: "boss.dev/v1",
  kind: "Pod",
  metadata: { name },
  spec: { runState: "Stopped", containers: [{ image: "localhost/shell" }] },
});

/** The time since the navigation at which the selector first matches. */
const whenShown = (selector: string) =>
  new Promise<number>((resolve) => {
    const poll = () => (document.querySelector(selector) ? resolve(performance.now()) : requestAnimationFrame(poll));
    poll();
  });

/** Measures page loads, each with an empty cache. */
async function measureLoads(browser: Browser, baseURL: string): Promise<void> {
  const paints: number[] = [];
  const overviews: number[] = [];
  let bytes = 0;
  for (let round = 0; round < LOADS; round++) {
    await withPage(browser, { baseURL }, async (page) => {
      await page.goto("", { waitUntil: "commit" });
      overviews.push(await page.evaluate(whenShown, ".tiles"));
      const paint = () => performance.getEntriesByName("first-contentful-paint")[0]?.startTime;
      paints.push((await (await page.waitForFunction(paint)).jsonValue()) ?? NaN);
      bytes = await page.evaluate(() => {
        const all = ["navigation", "resource"].flatMap((type) => performance.getEntriesByType(type));
        const files = all.filter((entry) => !entry.name.includes("/ui/api/")) as PerformanceResourceTiming[];
        return files.reduce((sum, entry) => sum + entry.encodedBodySize, 0);
      });
    });
  }
  console.log(`size without charts and the terminal, as sent: ${(bytes / 1000).toFixed(1)} KB`);
  report("first contentful paint", paints);
  report("overview with its data", overviews);
}

/**
 * Measures from the request that creates a pod to the end of the frame that shows its row. The list must be sorted
 * newest first.
 */
async function measureChanges(page: Page, prefix: string): Promise<number[]> {
  const samples = [];
  for (let round = 0; round < CHANGES; round++) {
    const time = async (object: ReturnType<typeof pod>) => {
      const headers = { "Content-Type": "application/json", "X-Boss-Session": "-" };
      const request = { method: "POST", headers, body: JSON.stringify(object) };
      const startedAt = performance.now();
      const created = fetch("/ui/api/rest/apis/boss.dev/v1/namespaces/default/pods", request);
      await new Promise<void>((resolve, reject) => {
        const observer = new MutationObserver(() => {
          if (!document.querySelector(`a[href$="/${object.metadata.name}"]`)) return;
          observer.disconnect();
          setTimeout(resolve);
        });
        observer.observe(document.body, { childList: true, subtree: true });
        created.then((response) => response.ok || reject(new Error(response.statusText)), reject);
      });
      return performance.now() - startedAt;
    };
    samples.push(await page.evaluate(time, pod(`${prefix}-${round}`)));
    // Ages have a resolution of one second, so a pod could sort out of view below others of the same second.
    await page.waitForTimeout(100);
  }
  return samples;
}

async function scroll(frames: number): Promise<number[]> {
  const table = document.querySelector(".table") as HTMLElement;
  const nextFrame = () => new Promise<number>(requestAnimationFrame);
  const intervals = [];
  for (let last = await nextFrame(); intervals.length < frames;) {
    table.scrollTop += 120;
    const now = await nextFrame();
    intervals.push(now - last);
    last = now;
  }
  return intervals;
}

/** Measures from each change of the search field to the end of the next frame. */
async function filter(text: string): Promise<number[]> {
  const input = document.querySelector("input[type=search]") as HTMLInputElement;
  const typed = [...text].map((_, index) => text.slice(0, index + 1));
  const samples = [];
  for (const value of [...typed, ...typed.toReversed().slice(1), ""]) {
    const startedAt = performance.now();
    input.value = value;
    input.dispatchEvent(new Event("input"));
    await new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
    samples.push(performance.now() - startedAt);
  }
  return samples;
}

await withDevCluster("--servers 1", async (browser, baseURL) => {
  await measureLoads(browser, baseURL);
  await withPage(browser, { baseURL }, async (page) => {
    await page.goto("sandboxes");
    await page.getByRole("table").waitFor();
    report("a new pod is shown", await measureChanges(page, "early"));
  });
  const pods = Array.from({ length: PODS }, (_, index) => JSON.stringify(pod(`sandbox-${index}`)));
  const parts = Array.from({ length: 10 }, (_, part) => pods.filter((_, index) => index % 10 === part));
  await Promise.all(parts.map((part) => apply(part.map((json) => `---\n${json}\n`).join(""))));
  await withPage(browser, { baseURL }, async (page) => {
    await page.goto("sandboxes", { waitUntil: "commit" });
    console.log(`${PODS} pods: listed after ${(await page.evaluate(whenShown, "table")).toFixed(0)} ms`);
    report(`${PODS} pods: a new pod is shown`, await measureChanges(page, "late"));
    report(`${PODS} pods: between frames while scrolling`, await page.evaluate(scroll, FRAMES));
    report(`${PODS} pods: keystroke in the search field`, await page.evaluate(filter, "sandbox-4242"));
  });
});
