// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { put } from "$lib/cosi/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { LinkStatus, type LinkStatusSpec, ProblemResource } from "$lib/resources/mod.ts";
import { PROBLEM_TYPES } from "$lib/problems/mod.ts";
import { sysctlsSetting } from "./sysctls.ts";
import { settingsWorld } from "./testing.ts";

shortenSleeps(100);

/** A node whose kernel has these sysctls, and accepts only numbers. `vm.stat` is read-only. */
function nodeWith(kernel: Record<string, string>, inContainer = false) {
  const loaded: string[] = [];
  const lines: string[] = [];
  const key = (name: string) => name.replaceAll("/", ".");
  const world = settingsWorld(sysctlsSetting({
    sysctls: {
      exists: (name) => key(name) in kernel,
      read: (name) => kernel[key(name)],
      isWritable: (name) => key(name) in kernel && name !== "vm.stat",
      write(name, value) {
        if (name === "vm.stat" || value === "bbr") {
          throw new Error(`Cannot set ${name}`, { cause: { code: "EPERM" } });
        }
        if (!(key(name) in kernel) || !/^\d+$/.test(value)) throw new Error(`Cannot set ${name}`);
        kernel[key(name)] = value;
      },
    },
    links: () => [{ name: "eth0", altNames: ["enp2s0"], hardwareAddr: "" }],
    modules: { load: async (names) => void loaded.push(...names) },
    log: (line) => lines.push(line),
    inContainer,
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
  assert.match(node.lines.join(), /kernel\.once; the current value remains until the next reboot$/);
});

Deno.test("sysctlsSetting() loads the module of a sysctl, and refuses kernel.modules_disabled", async () => {
  const kernel = { "kernel.modules_disabled": "0" };
  await using node = nodeWith(kernel);
  await node.apply({ sysctls: { "kernel.modules_disabled": "1", "net.ipv4.vs.conntrack": "1" } });
  assert.deepEqual([node.loaded[0], kernel["kernel.modules_disabled"]], ["ip_vs", "0"]);
  assert.match((await node.problems())[0]!.detail, /load kernel modules later$/);
});

Deno.test("sysctlsSetting() accepts kernel.modules_disabled without modules", async () => {
  await using node = nodeWith({});
  await node.apply({ sysctls: { "kernel.modules_disabled": "1" } });
  assert.deepEqual(await node.problems(), []);
});

Deno.test("sysctlsSetting() waits for an interface, but not forever, and follows a new one", async () => {
  const name = "net.ipv6.conf.eth0.100.accept_ra";
  const missing = "net.ipv4.conf.eth9.rp_filter";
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

Deno.test("sysctlsSetting() lists the sysctls of the host in a container, and fails no trial", async () => {
  const control = "net.ipv4.tcp_congestion_control";
  const kernel = { "vm.stat": "1", "net.core.somaxconn": "1", [control]: "cubic" };
  await using node = nodeWith(kernel, true);
  const ofHost = { "vm.stat": "2", "net.core.netdev_max_backlog": "9", [control]: "bbr" };
  await node.apply({ sysctls: { ...ofHost, "net.core.somaxconn": "5" } });
  const problems = await node.problems();
  assert.deepEqual(problems.map(({ field }) => field?.[2]).sort(), Object.keys(ofHost).sort());
  assert.deepEqual(problems.filter(({ code }) => PROBLEM_TYPES[code].failsTrial), []);
  assert.equal(kernel["net.core.somaxconn"], "5");
  assert.match(String(await node.predict({ sysctls: { "vm.stat": "2" } })), /is ignored.*its host/);
  await node.apply({ sysctls: { "net.core.somaxconn": "many" } });
  assert.deepEqual((await node.problems()).map(({ code }) => code), ["config.sysctlRefused"]);
});

Deno.test("sysctlsSetting() predicts what the kernel refuses, and changes nothing", async () => {
  const kernel = {
    "vm.swappiness": "60",
    "vm.stat": "1",
    "kernel.modules_disabled": "0",
    "net.ipv4.conf.lo.rp_filter": "0",
  };
  await using node = nodeWith(kernel);
  await node.apply({});
  const predict = async (name: string, value: string, more = {}) =>
    String(await node.predict({ sysctls: { [name]: value }, ...more }));
  assert.match(await predict("vm.swapiness", "1"), /no such sysctl$/);
  assert.match(await predict("vm.swappiness", "high"), /"high": expected a number$/);
  assert.match(await predict("vm.stat", "2"), /read-only$/);
  assert.match(await predict("kernel.modules_disabled", "1"), /modules later$/);
  assert.match(await predict("net.ipv4.conf.wg0.rp_filter", "1"), /interface wg0 does not exist$/);
  const network = { interfaces: [{ interface: "wg0", mtu: 0 }] };
  assert.match(await predict("net.ipv4.conf.wg0.rp_filtr", "1", { network }), /no such sysctl$/);
  assert.equal(await predict("net.ipv4.conf.wg0.rp_filter", "1", { network }), "");
  assert.equal(await predict("dev.a.b", "1", { kernel: { modules: [{ name: "a" }] } }), "");
  assert.equal(await predict("net.ipv4.vs.conntrack", "1"), "");
  assert.equal(await predict("vm.swappiness", "10"), "");
  assert.deepEqual([kernel["vm.swappiness"], node.loaded], ["60", []]);
});

Deno.test("sysctlsSetting() accepts each name of a card", async () => {
  const kernel = { "net.ipv6.conf.eth0.accept_ra": "2" };
  await using node = nodeWith(kernel);
  const sysctls = { "net.ipv6.conf.enp2s0.accept_ra": "0" };
  await node.apply({});
  assert.deepEqual(await node.predict({ sysctls }), []);
  await node.apply({ sysctls });
  assert.deepEqual(Object.values(kernel), ["0"]);
  await node.apply({});
  assert.deepEqual(Object.values(kernel), ["2"]);
});
