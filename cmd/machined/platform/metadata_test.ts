import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { findCloud, type PlatformFacts } from "$lib/platform/mod.ts";
import {
  bytesOf,
  MACHINE,
  type Offer,
  offerIo,
  OFFERS,
  ovfEnvironment,
} from "$lib/platform/testing.ts";
import { PLATFORM_METADATA, PlatformMetadata, ProblemResource } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { loadConfig, saveConfig } from "../config/load.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";
import { testConfig } from "../testing.ts";
import { Metadata } from "./metadata.ts";

const { text } = await testConfig();
const VOLATILE = text.replace("persist: true", "persist: false");
const USER_DATA = gzipSync(text);

async function stateVolume() {
  const path = await Deno.makeTempDir();
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

/** Starts the steps of a boot up to the saved configuration. Its clock does not wait. */
async function boot(
  name: string,
  offer: Offer,
  directory: string,
  { cmdline = "", isDisk = false, meta = new Map<string, unknown>() } = {},
) {
  const config = new ConfigStore({ mode: "cloud" });
  const saved = new SavedConfig(directory);
  await saved.open("/dev/vda3");
  let nowMs = 0;
  const clock: Clock = {
    now: () => nowMs,
    monotonic: () => nowMs,
    sleep: (ms) => systemClock.sleep(0).then(() => void (nowMs += ms)),
  };
  const platform = { offer, posted: [] as string[] };
  const facts = new Latest<PlatformFacts>();
  const over = new AbortController();
  const maintenance = [false];
  const metadata = new Metadata({
    cloud: findCloud(name)!,
    io({ acceptsDisk }) {
      const io = offerIo(platform.offer, platform.posted);
      return isDisk && !acceptsDisk() ? { ...io, volume: async () => undefined } : io;
    },
    saved,
    running: config.running,
    facts,
    meta: () => ({
      read: async (key) => meta.get(key),
      write: async (key, value) => void meta.set(key, value),
    }),
    clock,
    log() {},
  });
  const world = new ControllerHarness(metadata.controller());
  const deps = { config, savedConfig: saved, log() {} };
  const task = loadConfig({
    ...deps,
    cmdline: KernelCmdline.parse(cmdline),
    userData: metadata,
    clock: { sleep: (_, signal) => systemClock.sleep(5, signal) },
    releases: { slots: undefined },
    fetchConfig: async () => bytesOf(`${text}# from a URL\n`),
    readConfigVolume: async (_signal, hasRun) => bytesOf(`${VOLATILE}# has run: ${hasRun}\n`),
    hostNames: () => ({ addresses: [] }),
    identity: {
      fingerprint: undefined,
      openMaintenance: async () => void (maintenance[0] = true),
      closeMaintenance: () => void (maintenance[0] = false),
      refresh: async () => {},
    },
  });
  const done = (async () => {
    await metadata.load(over.signal);
    await task.run(over.signal);
    await saveConfig(deps).run(over.signal);
    await metadata.finish();
  })();
  return Object.assign(platform, {
    done,
    config,
    facts,
    world,
    prepareReset: () => metadata.prepareReset(over.signal),
    inMaintenance: () => maintenance[0],
    problem: async (code: string) => (await world.until(ProblemResource, code))?.detail ?? "",
    ended: (code: string) => world.until(ProblemResource, code, (one) => one === undefined),
    /** Lets a minute pass, and wakes the controller. */
    wait() {
      nowMs += 60_000;
      facts.set(facts.value!);
    },
    async [Symbol.asyncDispose]() {
      over.abort();
      await done.catch(() => {});
      await world[Symbol.asyncDispose]();
    },
  });
}

Deno.test("Metadata configures a new machine, and a later boot needs no metadata", async () => {
  await using state = await stateVolume();
  await using first = await boot("openstack", OFFERS.openstack!(USER_DATA), state.path);
  await first.done;
  assert.equal(first.config.running.value?.text, text);
  await using later = await boot("openstack", {}, state.path);
  await later.done;
  assert.equal(later.config.running.value?.text, text);
  assert.equal(JSON.stringify(later.facts.value), JSON.stringify(first.facts.value));
  assert.match(
    await later.problem("platform.noMetadata"),
    /returned HTTP 404; .* a previous boot$/,
  );
  assert.deepEqual(await later.world.until(PlatformMetadata, PLATFORM_METADATA), {
    platform: "openstack",
    hostname: "node-7.nova",
    externalNames: [MACHINE.publicAddress],
    providerId: "openstack:///83679162-1378",
  });
  later.offer = OFFERS.openstack!(undefined);
  later.wait();
  await later.ended("platform.noMetadata");
});

Deno.test("Metadata keeps a new machine in maintenance mode until its metadata is usable", async () => {
  const good = OFFERS.hcloud!(USER_DATA);
  const url = "GET http://169.254.169.254/hetzner/v1/metadata";
  const cases = [
    [undefined, /metadata from 169\.254\.169\.254: the server returned HTTP 404$/],
    ["a: [", /not valid YAML or JSON/],
    ["{instance-id: 1, public-ipv4: 'no name'}", /no name/],
  ] as const;
  for (const [body, reason] of cases) {
    await using state = await stateVolume();
    await using node = await boot("hcloud", { http: { ...good.http, [url]: body } }, state.path);
    assert.match(await node.problem("platform.noMetadata"), reason);
    await eventually(node.inMaintenance);
    await systemClock.sleep(20);
    assert.deepEqual([node.inMaintenance(), node.config.running.value], [true, undefined]);
    node.offer = good;
    node.wait();
    await node.done;
    assert.deepEqual([node.inMaintenance(), node.config.running.value?.text], [false, text]);
  }
});

Deno.test("Metadata reports unusable user data until a client applies a configuration", async () => {
  const cases = [
    [undefined, /has no user data/],
    [USER_DATA.subarray(0, 99), /Cannot decompress/],
    [bytesOf("machine: ["), /Cannot use the configuration/],
  ] as const;
  for (const [data, reason] of cases) {
    await using state = await stateVolume();
    await using node = await boot("aws", OFFERS.aws!(data), state.path);
    assert.match(await node.problem("platform.noUserData"), reason);
    assert.ok(node.inMaintenance());
    node.config.accept(text, () => {});
    await node.done;
    await node.ended("platform.noUserData");
  }
});

Deno.test("loadConfig() prefers the URL in talos.config to user data, but not guestinfo", async () => {
  for (const [source, end] of [["http://h/c", "# from a URL\n"], ["guestinfo", ""]]) {
    await using state = await stateVolume();
    const cmdline = `talos.config=${source}`;
    await using node = await boot("vmware", OFFERS.vmware!(USER_DATA), state.path, { cmdline });
    await node.done;
    assert.equal(node.config.running.value?.text, text + end);
  }
});

Deno.test("loadConfig() tells the reader of metal-iso whether the machine has run before", async () => {
  await using state = await stateVolume();
  for (const hasRun of [false, true]) {
    const cmdline = "talos.config=metal-iso";
    await using node = await boot("aws", OFFERS.aws!(undefined), state.path, { cmdline });
    await node.done;
    assert.equal(node.config.running.value?.text, `${VOLATILE}# has run: ${hasRun}\n`);
  }
});

Deno.test("Metadata trusts a volume on a disk only in the first boot", async () => {
  const forged = { volume: { label: "cidata", files: { "meta-data": "local-hostname: forged" } } };
  for (const isDisk of [true, false]) {
    await using state = await stateVolume();
    await using first = await boot("nocloud", OFFERS.nocloud!(USER_DATA), state.path, {
      isDisk,
    });
    await first.done;
    await using later = await boot("nocloud", forged, state.path, { isDisk: true });
    await later.done;
    assert.equal(later.facts.value?.network.hostname, MACHINE.hostname);
    await later.world.settled();
    const problem = await later.world.find(ProblemResource, "platform.noMetadata");
    assert.equal(problem === undefined, isDisk);
  }
});

const FOREIGN = `${text}# from a pod\n`;

/** The values that any process can write to guestinfo. */
const FORGED: Readonly<Record<string, string>>[] = [
  { metadata: "local-hostname: forged" },
  { metadata: "[" },
  { metadata: " ", hostname: "forged" },
  { metadata: " ", ovfEnv: ovfEnvironment({ hostname: "forged" }) },
  ...["talos.config", "userdata", "user-data"].flatMap((key) => [
    { "talos.config": " ", [key]: btoa(FOREIGN) },
    { "talos.config": " ", ovfEnv: ovfEnvironment({ [key]: btoa(FOREIGN) }) },
  ]),
];

Deno.test("Metadata does not read guestinfo after the first boot, even with persist: false", async () => {
  assert.notEqual(VOLATILE, text);
  await using state = await stateVolume();
  await using first = await boot("vmware", OFFERS.vmware!(bytesOf(VOLATILE)), state.path);
  await first.done;
  for (const keys of FORGED) {
    const offer = { guestinfo: { ...first.offer.guestinfo, ...keys } };
    await using later = await boot("vmware", offer, state.path);
    await later.done;
    assert.equal(JSON.stringify(later.facts.value), JSON.stringify(first.facts.value));
    assert.equal(later.config.running.value?.text, VOLATILE);
    await later.world.settled();
    assert.equal(await later.world.find(ProblemResource, "platform.noMetadata"), undefined);
  }
});

Deno.test("Metadata does not read guestinfo again when a client has configured the machine", async () => {
  await using state = await stateVolume();
  await using node = await boot("vmware", { guestinfo: { metadata: "[" } }, state.path);
  await node.problem("platform.noMetadata");
  node.config.accept(text, () => {});
  await node.done;
  node.offer = { guestinfo: { metadata: "local-hostname: forged" } };
  node.wait();
  await node.ended("platform.noMetadata");
  await using later = await boot("vmware", node.offer, state.path);
  await later.done;
  assert.deepEqual([node.facts.value, later.facts.value], [{ network: {} }, { network: {} }]);
});

Deno.test("Metadata.prepareReset() erases what a pod has written to guestinfo, and keeps the network", async () => {
  for (const keys of FORGED) {
    await using state = await stateVolume();
    await using first = await boot("vmware", OFFERS.vmware!(USER_DATA), state.path);
    await first.done;
    Object.assign(first.offer.guestinfo!, keys);
    await first.prepareReset();
    await using empty = await stateVolume();
    await using later = await boot("vmware", first.offer, empty.path);
    const ended = later.done.then(() => "the node has a configuration");
    assert.match(await Promise.race([ended, later.problem("platform.noUserData")]), /no user data/);
    const network = "metadata" in keys ? undefined : first.facts.value?.network;
    assert.deepEqual(
      [later.facts.value?.network.hostname, later.facts.value?.network.interfaces ?? []],
      [network?.hostname, network?.interfaces ?? []],
    );
  }
});

Deno.test("Metadata trusts a volume on a disk after a reset only if the first boot used one", async () => {
  for (const isDisk of [true, false]) {
    const meta = new Map<string, unknown>();
    await using state = await stateVolume();
    await using first = await boot("nocloud", OFFERS.nocloud!(USER_DATA), state.path, {
      isDisk,
      meta,
    });
    await first.done;
    await first.prepareReset();
    await using empty = await stateVolume();
    await using later = await boot("nocloud", first.offer, empty.path, { isDisk: true, meta });
    await (isDisk ? later.done : Promise.race([later.done, later.problem("platform.noMetadata")]));
    assert.equal(later.config.running.value?.text, isDisk ? text : undefined);
  }
});

Deno.test("Metadata reports to Azure also without a configuration, and repeats that", async () => {
  await using state = await stateVolume();
  const good = OFFERS.azure!(undefined);
  const http = { ...good.http, "POST http://168.63.129.16/machine/?comp=health": undefined };
  await using node = await boot("azure", { ...good, http }, state.path);
  assert.match(await node.problem("platform.notReported"), /168\.63\.129\.16/);
  node.offer = good;
  node.wait();
  await node.ended("platform.notReported");
  assert.equal(node.posted.length, 2);
});
