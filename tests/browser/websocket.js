// Uses a server with nats.js from a web page. Arguments: the server's URL, the page's port, and
// the path of its certificate and key without their extensions.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { build } from "esbuild";
import { withPage } from "./harness.js";

const [servers, port, certificate] = process.argv.slice(2);
const contents = 'export * from "./application.js"';
const bundle = await build({
  stdin: { contents, resolveDir: "." },
  bundle: true,
  format: "esm",
  write: false,
});
const [cert, key] = ["pem", "key"].map((it) => readFileSync(`${certificate}.${it}`));
const site = createServer({ cert, key }, ({ url }, response) => {
  response.setHeader("Content-Type", url === "/" ? "text/html" : "text/javascript");
  response.setHeader("Set-Cookie", "session=secret; HttpOnly");
  response.end(url === "/" ? "<!doctype html>" : bundle.outputFiles[0].contents);
});
await once(site.listen(Number(port), "127.0.0.1").unref(), "listening");

await withPage(async (page) => {
  const run = `import("/application.js").then((it) => it.run(${JSON.stringify(servers)}))`;
  await page.goto(`https://localhost:${port}/`);
  const allowed = await page.evaluate(run);
  await page.goto(`https://127.0.0.1:${port}/`);
  return { allowed, foreign: await page.evaluate(run) };
});
