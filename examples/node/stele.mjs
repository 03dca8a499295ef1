import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** Starts a new, empty Stele node. The arguments are flags of `stele temp`. It also stops if this process is killed. */
export async function startStele(...flags) {
  const node = spawn("stele", ["temp", ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  await once(node, "spawn");
  const exited = once(node, "exit");
  for await (const line of createInterface({ input: node.stdout })) {
    const stop = async () => {
      node.kill();
      await exited;
    };
    return { brokers: JSON.parse(line).bootstrapServers.split(","), stop };
  }
  throw new Error("stele temp did not start; see its standard error");
}
