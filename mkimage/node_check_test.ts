import assert from "node:assert/strict";
import { startAndUpgrade, type Talosctl } from "./node_check.ts";

const STEPS = { createFlags: [], installer: "a.test/installer:v1.0.0", limitSeconds: 1, say() {} };

/** Returns a talosctl that fails for one command, and the commands that it has got. */
function fakeTalosctl(failing: string, spec = { slot: "B", state: "permanent" }) {
  const commands: string[] = [];
  const talosctl: Talosctl = async (...args) => {
    const command = args.filter((word) => !word.startsWith("--")).join(" ");
    commands.push(command);
    if (command === failing) throw new Error("the reason");
    return JSON.stringify({ spec });
  };
  return { talosctl, commands };
}

Deno.test("startAndUpgrade() says which step failed and why, and destroys the cluster", async () => {
  const messages = {
    "cluster create": "it did not become Ready: the reason",
    "upgrade": "it did not install itself as an upgrade: the reason",
  };
  for (const [failing, message] of Object.entries(messages)) {
    const { talosctl, commands } = fakeTalosctl(failing);
    await assert.rejects(startAndUpgrade(talosctl, STEPS), { message });
    assert.deepEqual(commands.slice(-2), [failing, "cluster destroy"]);
  }
});

Deno.test("startAndUpgrade() accepts only a node whose second slot is permanent", async () => {
  await startAndUpgrade(fakeTalosctl("").talosctl, STEPS);
  for (const spec of [{ slot: "A", state: "permanent" }, { slot: "B", state: "trial" }]) {
    const check = startAndUpgrade(fakeTalosctl("", spec).talosctl, STEPS);
    await assert.rejects(check, /did not install itself as an upgrade: it runs slot /);
  }
});
