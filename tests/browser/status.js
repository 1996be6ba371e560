// The status page of the last of three servers. `driver/tests/serve/operators/status.rs` sets them up.

import assert from "node:assert/strict";
import { withPage } from "./harness.js";

const [url, markup] = process.argv.slice(2);

await withPage(async (page) => {
  /** @type {Set<string>} */
  const requests = new Set();
  page.on("request", (it) => requests.add(`${it.method()} ${it.url().split(/[?#]/)[0]}`));
  /** @type {(selector: string, hasText: string) => Promise<void>} */
  const shows = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  await page.goto(url);
  await shows("#verdict", "2 servers and 264 groups unavailable");
  await shows(".problem code", "jetwake rescue --confirm");
  await shows(".problem", "256 more");
  await shows(".tile", "Consumers' lag–");
  assert.doesNotMatch((await page.locator("main").textContent()) ?? "", /`/);
  assert.equal(await page.locator("#servers tbody tr").count(), 3);

  await page.locator("#streams summary").first().click();
  await page.getByRole("button", { name: "Messages" }).click();
  await shows("#streams tbody tr:first-child", "APP/ORDERS");
  await shows("#streams details[open] p", "No server that has its data");
  await page.getByRole("button", { name: "Next" }).click();
  await shows("#consumers", "26–50 of 261");
  await shows("#consumers tbody tr:first-child", "APP/ALONE.c025");

  await page.getByRole("searchbox").fill("X&AMP;");
  await page.reload();
  await shows("#streams", "None matches");
  const names = await page.locator("#consumers b").allTextContents();
  assert.deepEqual(names, [markup.replace("\u202e", "\\u{202e}")]);
  assert.equal(await page.locator("img").count(), 0);

  // A chart becomes a line with its second point.
  await page.locator('.tile polyline[points*=" "]').first().waitFor({ state: "attached" });
  await page.setViewportSize({ width: 375, height: 700 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375);

  await page.context().setOffline(true);
  await shows("#verdict", "This server does not respond");
  await page.context().setOffline(false);
  await shows("#verdict", "groups unavailable");
  assert.deepEqual([...requests], [`GET ${url}`, `GET ${url}statusz`]);
});
