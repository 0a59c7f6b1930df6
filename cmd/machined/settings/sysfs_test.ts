import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { needsDeviceEvent, sysfsSetting } from "./sysfs.ts";
import { SysfsValues } from "./sysfs_values.ts";
import { settingsWorld } from "./testing.ts";
import { udevSetting } from "./udev.ts";

const ORIGINAL = "fast [slow]";

/** Returns a node with the card eth0, also known as eno1. Each card has the file `mode`. */
async function nodeIn(sys: string, hasKernel = true) {
  const events = new Latest<number>();
  const links = () => [{ name: "eth0", altNames: ["eno1"], hardwareAddr: "" }];
  const deps = { values: new SysfsValues(assert.fail), events, links, hasKernel, sys };
  const attach = async (name: string) => {
    const path = `${sys}/devices/${name}`;
    await Deno.mkdir(path, { recursive: true });
    await Deno.writeTextFile(`${path}/mode`, ORIGINAL);
    await Deno.symlink("../../class/net", `${path}/subsystem`);
    await Deno.symlink(path, `${sys}/class/net/${name}`);
    events.set((events.value ?? 0) + 1);
  };
  await Deno.mkdir(`${sys}/class/net`, { recursive: true });
  await attach("eth0");
  const world = settingsWorld(sysfsSetting(deps), udevSetting(deps));
  world.settings.start();
  return Object.assign(world, {
    attach,
    mode: (name = "eth0") => Deno.readTextFileSync(`${sys}/devices/${name}/mode`).trim(),
    codes: async () => (await world.state.list(ProblemResource)).map(({ spec }) => spec.code),
  });
}

Deno.test("sysfsSetting() restores the first choice when no setting names the file", async () => {
  await using sys = await tempDir();
  await using node = await nodeIn(sys.path);
  const udev = { rules: ['KERNEL=="eth0", ATTR{mode}="ruled"'] };
  await node.apply({ udev });
  await node.apply({ udev, sysfs: { "class.net.eno1.mode": "fast" } });
  assert.equal(node.mode(), "fast");
  await node.apply({ udev });
  assert.equal(node.mode(), "ruled");
  await node.apply({});
  assert.equal(node.mode(), "slow");
});

Deno.test("sysfsSetting() reports a missing file until its device appears", async () => {
  await using sys = await tempDir();
  await using node = await nodeIn(sys.path);
  const sysfs = { "class/net/eth1/mode": "fast" };
  await node.apply({ sysfs });
  assert.deepEqual(await node.codes(), ["config.sysfsRefused"]);
  assert.match((await node.predict({ sysfs })).join(), /eth1\/mode to "fast": .* no such file/);
  await node.attach("eth1");
  await eventually(async () => assert.deepEqual(await node.codes(), []));
  assert.equal(node.mode("eth1"), "fast");
});

Deno.test("sysfsSetting() writes nothing in a container", async () => {
  await using sys = await tempDir();
  await using node = await nodeIn(sys.path, false);
  await node.apply({ sysfs: { "class.net.eth0.mode": "fast" } });
  assert.deepEqual([node.mode(), await node.codes()], [ORIGINAL, ["config.invalidValue"]]);
});

Deno.test("udevSetting() sets attributes of present and new devices, and undoes them", async () => {
  await using sys = await tempDir();
  await using node = await nodeIn(sys.path);
  await node.apply({
    udev: { rules: ['SUBSYSTEM=="net", ATTR{mode}=="*slow*", ATTR{mode}="fast"'] },
  });
  await node.attach("eth1");
  await eventually(() => assert.deepEqual([node.mode(), node.mode("eth1")], ["fast", "fast"]));
  await node.apply({ udev: { rules: ['SUBSYSTEM=="net", ATTR{mood}="fast"'] } });
  assert.deepEqual([node.mode(), await node.codes()], ["slow", ["config.sysfsRefused"]]);
});

Deno.test("needsDeviceEvent() ignores the links of pods unless a value is for links", () => {
  const having = (name: string) => ({ machine: { sysfs: { [name]: "1" } } }) as MachineConfig;
  assert.ok(needsDeviceEvent(having("block.sda.queue.nomerges"), "block"));
  assert.ok(!needsDeviceEvent(having("block.sda.queue.nomerges"), "net"));
  assert.ok(needsDeviceEvent(having("class.net.eth0.threaded"), "net"));
});
