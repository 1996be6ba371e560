// The code that `websocket.js` runs in its page.

import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { wsconnect } from "@nats-io/nats-core";

/**
 * @param {string} servers
 * @returns {Promise<"refused" | { intact: number, orders: string[] }>}
 */
export async function run(servers) {
  const client = await wsconnect({ servers, reconnect: false }).catch(() => null);
  if (!client) return "refused";
  const patient = { timeout: 60_000 };

  // nats.js sends these requests as one WebSocket message, which is far above max_payload.
  client.subscribe("echo", { callback: (_, message) => void message.respond(message.data) });
  const payload = new Uint8Array(1 << 20).map((_, at) => at % 251);
  const replies = await Promise.all(
    Array.from({ length: 10 }, () => client.request("echo", payload, patient)),
  );
  const intact = replies.filter(({ data }) =>
    payload.every((byte, at) => data[at] === byte),
  ).length;

  const manager = await jetstreamManager(client, patient);
  await manager.streams.add({ name: "ORDERS", subjects: ["orders.>"] });
  const context = jetstream(client, patient);
  for (const order of ["tea", "café"]) await context.publish("orders.new", order);
  const consumer = await context.consumers.get("ORDERS");
  const orders = [];
  for await (const message of await consumer.fetch({ max_messages: 2 }))
    orders.push(message.string());
  await client.drain();
  return { intact, orders };
}
