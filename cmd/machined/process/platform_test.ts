import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { containerPlatform, findPlatform, machinePlatform, METAL } from "./platform.ts";
import { Sequencer } from "../init/sequencer.ts";

const FACTS = {
  uidMap: "         0 1879048192      65536\n",
  controllers: "cpuset cpu io memory pids\n",
  oomScore: "200\n",
};

Deno.test("findPlatform() returns a machine without arguments", () => {
  assert.equal(findPlatform([]), METAL);
});

Deno.test("containerPlatform() has limits only with the controllers cpu, memory and pids", () => {
  const has = { kernel: false, disks: false, firmware: false, clock: false };
  assert.deepEqual(containerPlatform(FACTS).has, { ...has, limits: true });
  assert.equal(containerPlatform(FACTS).lowestOomScore, 200);
  for (const controllers of ["\n", "hugetlb\n", "cpuset memory pids\n"]) {
    assert.deepEqual(containerPlatform({ ...FACTS, controllers }).has, { ...has, limits: false });
  }
});

Deno.test("containerPlatform() refuses a container that has the root user of the host", () => {
  for (const uidMap of ["         0          0 4294967295\n", "0 1000 1\n1 0 1\n"]) {
    assert.throws(() => containerPlatform({ ...FACTS, uidMap }), /the host's root user/);
  }
});

Deno.test("Sequencer runs the phases for the features of its platform", async () => {
  for (const [platform, own] of [[METAL, "mount"], [containerPlatform(FACTS), "open"]] as const) {
    const ran: string[] = [];
    const phase = (name: string) => ({ name, tasks: [{ name, run: () => void ran.push(name) }] });
    await new Sequencer({ platform, log() {}, report() {} }).run({
      name: "boot",
      phases: [
        { ...phase("mount"), needs: "disks" },
        { ...phase("open"), without: "disks" },
        phase("all"),
      ],
    });
    assert.deepEqual(ran, [own, "all"]);
  }
});

Deno.test("machinePlatform() returns a cloud with all features, and metal by default", () => {
  const of = (line: string) => machinePlatform(KernelCmdline.parse(line));
  assert.deepEqual([of(""), of("talos.platform=metal")], [METAL, METAL]);
  assert.deepEqual(of("talos.platform=aws"), { ...METAL, name: "aws", mode: "cloud" });
});
