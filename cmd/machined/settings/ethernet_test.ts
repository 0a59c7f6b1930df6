import assert from "node:assert/strict";
import { NetlinkSocket } from "$ffi/netlink.ts";
import { inNetworkNamespace } from "$ffi/netns.ts";
import { lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { CardGroup } from "$lib/codec/mod.ts";
import type { MachineSection } from "$lib/config/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { ethernetSetting, kernelEthtool } from "./ethernet.ts";
import { type CardPlan, EthernetCards, type Ethtool } from "./ethernet_cards.ts";
import { settingsWorld } from "./testing.ts";

type Cards = NonNullable<NonNullable<MachineSection["network"]>["ethernet"]>;

const INDEX = 7;
const missing = lacksProgram("ip");

/** Returns a node whose card `eth0`, also named `eno1`, is a veth with up to four queues. */
async function nodeWithCard(cmdline = "") {
  const namespace = `ethernet-${crypto.randomUUID().slice(0, 8)}`;
  const ip = (command: string) => output("ip", command.split(" "));
  await ip(`netns add ${namespace}`);
  await ip(`-n ${namespace} link add eth0 index ${INDEX} numrxqueues 4 numtxqueues 4 type veth`);
  const open = () => new NetlinkSocket("GENERIC", { extendedAck: true });
  const ethtool = kernelEthtool(() => inNetworkNamespace(`/run/netns/${namespace}`, open));
  const lines: string[] = [];
  const world = settingsWorld(ethernetSetting({
    cards: new EthernetCards(ethtool, (line) => lines.push(line)),
    cmdline: KernelCmdline.parse(cmdline),
    network: new Latest(),
    links: () => [{ name: "eth0", index: INDEX, hardwareAddr: "", altNames: ["eno1"] }],
  }));
  return {
    lines,
    predict: (ethernet: Cards) => world.predict({ network: { ethernet } }),
    /** Returns the problems afterwards. */
    async apply(ethernet: Cards) {
      await world.apply({ network: { ethernet } });
      return (await world.state.list(ProblemResource)).map(({ spec }) => spec);
    },
    value: async (group: CardGroup, name: string) =>
      (await ethtool.read(INDEX, group)).get(name)?.active,
    queues: async () =>
      (await ip(`netns exec ${namespace} ls /sys/class/net/eth0/queues`)).trim().split("\n"),
    async [Symbol.asyncDispose]() {
      await world[Symbol.asyncDispose]();
      await ip(`netns del ${namespace}`);
    },
  };
}

rootTest(
  "ethernetSetting() sets features and channels, and restores those that are removed",
  async () => {
    await using node = await nodeWithCard();
    const before = await node.queues();
    const features = { "tx-tcp-segmentation": false, "rx-gro": true };
    const channels = { rx: 2, tx: 3 };
    assert.deepEqual(await node.apply({ eno1: { features, channels, wakeOnLan: [] } }), []);
    assert.deepEqual(await node.queues(), ["rx-0", "rx-1", "tx-0", "tx-1", "tx-2"]);
    assert.equal(await node.value("features", "tx-tcp-segmentation"), 0);
    assert.ok(
      node.lines.includes("eno1: changed features.rx-gro from off to on"),
      node.lines.join("\n"),
    );

    await node.apply({ eth0: { features: { "rx-gro": true }, channels: { rx: 3, tx: 2 } } });
    assert.equal(await node.value("features", "tx-tcp-segmentation"), 1);
    assert.equal(await node.value("features", "rx-gro"), 1);

    assert.deepEqual(await node.apply({}), []);
    assert.equal(await node.value("features", "rx-gro"), 0);
    assert.deepEqual(await node.queues(), before);
  },
  missing,
);

rootTest(
  "ethernetSetting() predicts and reports what a card lacks, and sets the rest",
  async () => {
    await using node = await nodeWithCard();
    const eth0 = {
      features: { "rx-gro": true, "rx-lro": true, "tso": false },
      channels: { rx: 64 },
      rings: { rx: 4096 },
      wakeOnLan: ["magic"],
    };
    const predicted = await node.predict({ eth0 });
    assert.equal(await node.value("features", "rx-gro"), 0);
    assert.match(
      predicted[0] ?? "",
      /rx-lro is always off .*; the NIC does not support tso; available: .*rx-gro/,
    );
    assert.deepEqual(predicted.slice(1), [
      "eth0 channels: rx is set to 64, but the NIC supports at most 4",
      "eth0 rings: the NIC does not support rx; it has no adjustable settings of this kind",
      "eth0 wakeOnLan: the NIC does not support magic; it has no adjustable settings of this kind",
    ]);

    const problems = await node.apply({ eth0, eth9: {} });
    assert.deepEqual(
      new Set(problems.map(({ code }) => code)),
      new Set(["config.ethernetRefused"]),
    );
    assert.deepEqual(
      new Set(problems.map(({ detail }) => detail)),
      new Set([...predicted, "this machine has no interface named eth9"]),
    );
    assert.equal(await node.value("features", "rx-gro"), 1);
  },
  missing,
);

rootTest(
  "ethernetSetting() reports what the kernel refuses, and a feature that needs another",
  async () => {
    await using node = await nodeWithCard();
    const features = { "tx-scatter-gather": false, "tx-tcp-segmentation": true };
    const problems = await node.apply({ eth0: { features, channels: { rx: 0 } } });
    const details = problems.map(({ detail }) => detail).toSorted().join("\n");
    assert.match(details, /^eth0 channels: Cannot set the channels: EINVAL \(.+\)\n/);
    assert.match(
      details,
      /tx-tcp-segmentation cannot be turned on because it depends on another NIC setting/,
    );
    await node.apply({});
    assert.equal(await node.value("features", "tx-tcp-segmentation"), 1);
  },
  missing,
);

rootTest("ethernetSetting() changes no card with talos.network.reset", async () => {
  await using node = await nodeWithCard("talos.network.reset");
  await node.apply({ eth0: { features: { "rx-gro": true } } });
  assert.equal(await node.value("features", "rx-gro"), 0);
}, missing);

const RING: CardPlan = { name: "eth0", index: INDEX, group: "rings", values: { rx: 1001 } };

/** Returns how often a plan is written to a driver that never has its value, in five passes. */
async function writesTo(write: Ethtool["write"]): Promise<number> {
  let writes = 0;
  const cards = new EthernetCards({
    read: () => Promise.resolve(new Map([["rx", { active: 1008, requested: 1008, max: 4096 }]])),
    write(...args) {
      writes++;
      return write(...args);
    },
  }, () => {});
  for (let pass = 0; pass < 5; pass++) await cards.apply(RING);
  return writes;
}

Deno.test("EthernetCards does not keep resetting a card that rounds or refuses a ring size", async () => {
  assert.equal(await writesTo(() => Promise.resolve()), 1);
  assert.equal(await writesTo(() => Promise.reject(new Error("ENOMEM"))), 3);
});
