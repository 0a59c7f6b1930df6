import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { put } from "$lib/cosi/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { LinkStatus, type LinkStatusSpec, ProblemResource } from "$lib/resources/mod.ts";
import { sysctlsSetting } from "./sysctls.ts";
import { settingsWorld } from "./testing.ts";

shortenSleeps(100);

/** A node whose kernel has these sysctls, and accepts only numbers. */
function nodeWith(kernel: Record<string, string>) {
  const loaded: string[] = [];
  const lines: string[] = [];
  const key = (name: string) => name.replaceAll("/", ".");
  const world = settingsWorld(sysctlsSetting({
    sysctls: {
      exists: (name) => key(name) in kernel,
      read: (name) => kernel[key(name)],
      write(name, value) {
        if (!(key(name) in kernel) || !/^\d+$/.test(value)) throw new Error(`Cannot set ${name}`);
        kernel[key(name)] = value;
      },
    },
    modules: { load: async (names) => void loaded.push(...names) },
    log: (line) => lines.push(line),
  }));
  world.settings.start();
  const problems = async () => (await world.state.list(ProblemResource)).map(({ spec }) => spec);
  return Object.assign(world, { loaded, lines, problems });
}

Deno.test("sysctlsSetting() restores the first value of a removed sysctl", async () => {
  const kernel = { "vm.swappiness": "60", "fs.file-max": "9" };
  await using node = nodeWith(kernel);
  await node.apply({ sysctls: { "vm.swappiness": "10", "fs.file-max": "8" } });
  await node.apply({ sysctls: { "vm/swappiness": "20", "fs.file-max": "8" } });
  assert.equal(kernel["vm.swappiness"], "20");
  await node.apply({ sysctls: { "fs.file-max": "8" } });
  assert.deepEqual(kernel, { "vm.swappiness": "60", "fs.file-max": "8" });
});

Deno.test("sysctlsSetting() keeps the problem of a refused sysctl over an unrelated change", async () => {
  const kernel = { "vm.swappiness": "60", "net.core.somaxconn": "1" };
  await using node = nodeWith(kernel);
  const sysctls = { "net.core.somaxconn": "many", "vm.swappiness": "10" };
  await node.apply({ sysctls });
  const found = await node.problems();
  assert.deepEqual(found.map(({ code, field }) => [code, field]), [
    ["config.sysctlRefused", ["machine", "sysctls", "net.core.somaxconn"]],
  ]);
  assert.equal(kernel["vm.swappiness"], "10");
  await node.apply({ sysctls, certSANs: ["other"] });
  assert.deepEqual(await node.problems(), found);
  await node.apply({});
  assert.deepEqual(await node.problems(), []);
});

Deno.test("sysctlsSetting() only logs a value that it cannot restore", async () => {
  await using node = nodeWith({ "kernel.once": "unset" });
  await node.apply({ sysctls: { "kernel.once": "1" } });
  await node.apply({});
  assert.deepEqual(await node.problems(), []);
  assert.match(node.lines.join(), /kernel\.once; it keeps its value until the next reboot$/);
});

Deno.test("sysctlsSetting() loads the module of a sysctl, and refuses kernel.modules_disabled", async () => {
  const kernel = { "kernel.modules_disabled": "0" };
  await using node = nodeWith(kernel);
  await node.apply({ sysctls: { "kernel.modules_disabled": "1", "net.ipv4.vs.conntrack": "1" } });
  assert.deepEqual([node.loaded[0], kernel["kernel.modules_disabled"]], ["ip_vs", "0"]);
  assert.match((await node.problems())[0]!.detail, /modules that are loaded later$/);
});

Deno.test("sysctlsSetting() accepts kernel.modules_disabled without modules", async () => {
  await using node = nodeWith({});
  await node.apply({ sysctls: { "kernel.modules_disabled": "1" } });
  assert.deepEqual(await node.problems(), []);
});

Deno.test("sysctlsSetting() waits for an interface, but not forever, and follows a new one", async () => {
  const [name, missing] = ["net.ipv6.conf.eth0.100.accept_ra", "net.ipv4.conf.eth9.rp_filter"];
  const kernel: Record<string, string> = {};
  await using node = nodeWith(kernel);
  const applied = node.apply({
    sysctls: { "net/ipv6/conf/eth0.100/accept_ra": "2", [missing]: "0" },
  });
  setTimeout(() => kernel[name] = "1", 5);
  await applied;
  assert.deepEqual((await node.problems()).map(({ subject }) => subject), [missing]);
  kernel[name] = "1";
  await put(node.state, LinkStatus, "eth0.100", { index: 9 } as LinkStatusSpec);
  await until("set again", () => kernel[name] === "2");
});
