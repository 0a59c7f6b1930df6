/**
 * Tests a node from power-on to power-off: it boots the signed image, responds to a Python client,
 * reboots and shuts down. The cases that need no kernel are in tests/cluster/api_test.ts.
 */
// @size quick
import assert from "node:assert/strict";
import { credentialOptions } from "../api/credentials.ts";
import { allPass, pythonClient, pythonMissing } from "../api/python.ts";
import { bootTest, lacksModules } from "../support/boot_test_case.ts";
import {
  BOOT_MS,
  builtManifest,
  CLUSTER_SERVICES,
  EVENT_MS,
  type Node,
  startNode,
  textOf,
  until,
} from "../support/node.ts";

/** Services that run on every machine. */
const OWN_SERVICES = [
  "apid",
  "containerd",
  "cri",
  "machined",
  "networkd",
  "routerd",
  "timed",
  "trustd",
  "udevd",
];

const decoder = new TextDecoder();
let node: Node;
let directory: string;
/**
 * State of a `dmesg` stream that stays open during the tests. `over` is set when the stream ends.
 */
const follow = { text: "", over: undefined as unknown, stop: new AbortController() };

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "node-test-" });
});

Deno.test.afterAll(async () => {
  follow.stop.abort();
  await node?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

function read(path: string): Promise<string> {
  return textOf(node.machine.read({ path }, { timeoutMs: EVENT_MS }));
}

async function followKernelLog(): Promise<void> {
  try {
    for await (
      const { bytes } of node.machine.dmesg({ follow: true }, { signal: follow.stop.signal })
    ) follow.text += decoder.decode(bytes);
    follow.over = "the stream ended";
  } catch (error) {
    follow.over = error;
  }
}

bootTest("a node boots the signed image and responds over mutual TLS", async () => {
  node = await startNode();
  const seconds = await node.ready();
  Deno.stderr.writeSync(new TextEncoder().encode(`API answers after ${seconds.toFixed(1)} s\n`));
  followKernelLog();
}, { startsMachine: true });

bootTest(
  "the node runs the kernel of the image's manifest, not that of the host",
  async () => {
    const manifest = await builtManifest();
    const { messages } = await node.machine.version({});
    assert.equal(messages[0]?.version?.tag, manifest.version);
    assert.ok(messages[0]?.version?.sha.includes(manifest.verity.rootHash), "root hash in version");
    const bootId = "/proc/sys/kernel/random/boot_id";
    assert.notEqual(await read(bootId), await Deno.readTextFile(bootId));
    const kernel = await read("/proc/version");
    assert.ok(kernel.includes(manifest.kernel), kernel);
    assert.notEqual(kernel, await Deno.readTextFile("/proc/version"));
    await until(async () => {
      assert.ok(follow.text.includes(manifest.verity.rootHash), "root hash in the kernel log");
      await Promise.resolve();
    }, EVENT_MS);
  },
);

bootTest("PID 1 is machined, its services are running, and the boot sequence ends", async () => {
  const { messages } = await node.machine.processes({}, { timeoutMs: EVENT_MS });
  const first = messages[0]?.processes.find(({ pid }) => pid === 1);
  assert.equal(first?.args, "machined");
  await until(
    async () => {
      const services = (await node.machine.serviceList({})).messages[0]?.services ?? [];
      const ids = services.map(({ id }) => id);
      assert.deepEqual(ids, [...OWN_SERVICES, ...CLUSTER_SERVICES].toSorted());
      for (const { id, state, health } of services) {
        if (CLUSTER_SERVICES.includes(id)) continue;
        assert.equal(state, "Running", id);
        if (id !== "machined") assert.equal(health?.healthy, true, id);
      }
    },
    BOOT_MS,
    node.vm,
  );
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS);
});

bootTest(
  "the root filesystem is read-only, apid runs without privileges, and the kernel is hardened",
  async () => {
    const mounts = await read("/proc/mounts");
    assert.match(mounts, /^\/dev\/dm-0 \/ squashfs ro,/m);
    assert.match(mounts, /^\S+ \/usr\/bin\/(deno|talos-node) rootfs ro,/m);
    const { messages } = await node.machine.processes({}, { timeoutMs: EVENT_MS });
    const pid = messages[0]?.processes.find(({ args }) => args === "apid")?.pid;
    const status = await read(`/proc/${pid}/status`);
    assert.match(status, /^CapEff:\t0{16}$/m);
    assert.match(status, /^CapBnd:\t0{16}$/m);
    assert.match(status, /^NoNewPrivs:\t1$/m);
    assert.doesNotMatch(status, /^Uid:\t0\t/m);
    assert.equal((await read("/proc/sys/kernel/kptr_restrict")).trim(), "2");
  },
);

bootTest("the kernel loads only signed modules", async () => {
  assert.equal(await read("/sys/module/module/parameters/sig_enforce"), "Y\n");
}, { unless: lacksModules() });

if (lacksModules()) {
  bootTest("the kernel cannot load modules, and has started the watchdog", async () => {
    await assert.rejects(read("/proc/modules"), /no such file/i);
    const output = await node.vm.console();
    assert.match(output, /hardware watchdog is active/);
    assert.doesNotMatch(output, /unsigned kernel modules|problem hardware\.|WARNING: CPU/);
  });
}

bootTest("the watchdog has its usual timeout again after machined has loaded", async () => {
  assert.equal(await read("/sys/class/watchdog/watchdog0/timeout"), "60\n");
}, { unless: lacksModules() && "the hardened kernel has no CONFIG_WATCHDOG_SYSFS" });

bootTest("the default kernel arguments take effect, also for modules", async () => {
  assert.equal(await read("/sys/module/nvme_core/parameters/io_timeout"), "4294967295\n");
  assert.equal(await read("/sys/devices/system/memory/auto_online_blocks"), "online\n");
  assert.match(await read("/proc/cmdline"), /panic_on_rcu_stall=1/);
  assert.equal(await read("/proc/sys/kernel/panic_on_rcu_stall"), "0\n");
});

bootTest("grpcio calls every method of the node, and cannot read special files", async () => {
  const client = await pythonClient();
  const credentials = await credentialOptions(directory, node.ca.crt, node.admin);
  const options = ["--endpoint", `${node.address}:50000`, ...credentials];
  allPass(await client.run("calls", options), 25);
  const paths = ["etc/os-release", "/proc/kmsg", "/proc/1/mem", "/proc/kcore", "/dev/watchdog"];
  allPass(await client.run("files", [...options, ...paths.flatMap((path) => ["--path", path])]), 3);
}, { unless: pythonMissing() });

bootTest("a stream of the kernel log delivers new lines", async () => {
  assert.equal(follow.over, undefined, "the stream is open");
  const before = follow.text.length;
  // The restart logs a line, which must arrive on the stream.
  await node.machine.serviceRestart({ id: "timed" });
  await until(async () => assert.ok(follow.text.length > before, "the stream delivers"), EVENT_MS);
});

bootTest("reboot runs the reboot sequence, and the node returns with a new boot ID", async () => {
  const path = "/proc/sys/kernel/random/boot_id";
  const before = await read(path);
  follow.stop.abort();
  const from = (await node.vm.console()).length;
  await node.machine.reboot({});
  await node.vm.until(/reboot sequence: done/, EVENT_MS, from);
  await node.vm.until(/Run \/init as init process/, BOOT_MS, from);
  await until(async () => assert.notEqual(await read(path), before), BOOT_MS, node.vm);
}, { startsMachine: true });

bootTest("shutdown powers off the machine", async () => {
  await node.machine.shutdown({});
  await node.vm.off(EVENT_MS);
});
