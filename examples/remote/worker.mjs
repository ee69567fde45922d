import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { work } from "../../clients/node/relet.mjs";

async function digest({ text, seconds }, { signal }) {
  if (!text) throw new Error("the text is empty");
  if (seconds) await sleep(seconds * 1000, null, { signal });
  return createHash("sha256").update(text).digest("hex");
}

await work(`node-${process.pid}`, { "text.digest": { params: ["text", "seconds"], run: digest } }, { slots: 100 });
