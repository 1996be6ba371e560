// Copies the script out of the status page, with its line numbers, so that `tsc` can check it.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";

const page = readFileSync("../../driver/monitor/src/status/page.html", "utf8");
const [before, script] = page.split(/<\/?script[^>]*>/);
mkdirSync("../../target", { recursive: true });
writeFileSync("../../target/status-page.mjs", before.replace(/./g, "") + script);
