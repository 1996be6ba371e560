// Drives Chromium for the scripts that `driver/tests/serve/browser.rs` runs.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

/** The time after which a script counts as hung, in milliseconds. */
const PATIENCE = 180_000;

/**
 * Runs a test with a new page, and prints its result as JSON. An uncaught error in the page fails it.
 * @param {(page: import("playwright-core").Page) => Promise<unknown>} test
 * @returns {Promise<void>}
 */
export async function withPage(test) {
  setTimeout(() => assert.fail("the script hangs"), PATIENCE).unref();
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM,
    // The browser reaches only this machine.
    args: [
      "--disable-gpu",
      "--disable-quic",
      "--no-proxy-server",
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
    ],
  });
  try {
    // Each test has a certificate authority of its own.
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    page.setDefaultTimeout(PATIENCE / 2);
    /** @type {Error[]} */
    const errors = [];
    page.on("pageerror", (error) => errors.push(error));
    const result = await test(page);
    assert.deepEqual(errors, []);
    console.log(JSON.stringify(result ?? null));
  } finally {
    await browser.close();
  }
}
