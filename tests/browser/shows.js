// Waits until an element of a page has a text.

import { withPage } from "./harness.js";

const [url, selector, hasText] = process.argv.slice(2);

await withPage(async (page) => {
  await page.goto(url);
  await page.locator(selector, { hasText }).first().waitFor();
});
