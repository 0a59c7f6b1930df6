/**
 * Tests a node from power-on to power-off: it boots the signed image, responds to a Python client, renews its
 * certificate while a stream is open, reboots and shuts down.
 */
import assert from "node:assert/strict";
import { connect } from "node:tls";
import { Code } from "@connectrpc/connect";
import { hasRole, METHOD_ROLES, rolesOfOrganizations } from "$lib/access/mod.ts";
import { frameOf } from "$lib/grpc/mod.ts";
import { RawClient } from "$lib/grpc/testing.ts";
import {
  encodePem,
  hoursMs,
  inspectCertificate,
  issueClientLeaf,
  type PemPair,
  tlsKey,
} from "$lib/pki/mod.ts";
import { badCredentials, credentialOptions } from "../api/credentials.ts";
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

/** Lifetime of this node's certificates. They are renewed after half of it. */
const CERTIFICATE_SECONDS = 60;
/** Interval of checking the certificate with a new connection. */
const POLL_MS = 5_000;
const RENEWALS = 3;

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
/** State of a `dmesg` stream that stays open during the tests. `over` is set when the stream ends. */
const follow = { text: "", over: undefined as unknown, stop: new AbortController() };
const fingerprints = new Set<string>();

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

/** Returns the fingerprint of the server certificate on a new connection. */
function fingerprint(): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({
      host: node.address,
      port: 50000,
      ca: node.ca.crt,
      cert: node.admin.crt,
      key: tlsKey(node.admin.key),
      ALPNProtocols: ["h2"],
    }, () => {
      const { raw } = socket.getPeerCertificate();
      socket.destroy();
      resolve(inspectCertificate(encodePem("CERTIFICATE", raw)).fingerprint);
    });
    socket.on("error", reject);
    socket.setTimeout(2 * POLL_MS, () => socket.destroy(new Error("no answer")));
  });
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

/** Collects the certificates of new connections while other tests run. */
async function followCertificates(): Promise<void> {
  while (!follow.stop.signal.aborted) {
    await fingerprint().then((seen) => fingerprints.add(seen), () => {});
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/**
 * Calls every method with this client certificate. Returns the status codes, undefined without a response.
 * The requests are malformed, so that no method has an effect.
 */
async function callAll(pair?: PemPair): Promise<Map<string, number | undefined>> {
  const identity = {
    ca: node.ca.crt,
    ...pair ? { cert: pair.crt, key: tlsKey(pair.key) } : {},
  };
  const codes = new Map<string, number | undefined>();
  const to = { host: node.address, port: 50000, identity };
  await using raw = await RawClient.connect(to).catch(() => undefined);
  await Promise.all(
    Object.keys(METHOD_ROLES).map(async (path) => {
      try {
        codes.set(path, (await raw?.call(path, frameOf(Uint8Array.of(0x0f))))?.status?.code);
      } catch {
        // The node has closed the connection.
        codes.set(path, undefined);
      }
    }),
  );
  return codes;
}

/** Returns the options of the Python client for this node. */
async function clientOptions(
  pair = node.admin as typeof node.admin | undefined,
): Promise<string[]> {
  const credentials = await credentialOptions(directory, node.ca.crt, pair);
  return ["--endpoint", `${node.address}:50000`, ...credentials];
}

bootTest("a node boots the signed image and responds over mutual TLS", async () => {
  node = await startNode({ arguments: [`talos.api.certlife=${CERTIFICATE_SECONDS}`] });
  const seconds = await node.ready();
  Deno.stderr.writeSync(new TextEncoder().encode(`API answers after ${seconds.toFixed(1)} s\n`));
  followKernelLog();
  followCertificates();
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

bootTest("the default kernel arguments take effect, also for modules", async () => {
  assert.equal(await read("/sys/module/nvme_core/parameters/io_timeout"), "4294967295\n");
  assert.equal(await read("/sys/devices/system/memory/auto_online_blocks"), "online\n");
  assert.match(await read("/proc/cmdline"), /panic_on_rcu_stall=1/);
  assert.equal(await read("/proc/sys/kernel/panic_on_rcu_stall"), "0\n");
});

const python = { unless: pythonMissing() };

bootTest("grpcio calls every method of the node", async () => {
  const client = await pythonClient();
  allPass(await client.run("calls", await clientOptions()), 25);
}, python);

bootTest("grpcio gets an error for one dead node of two, and for unknown methods", async () => {
  const client = await pythonClient();
  const nodes = ["--node", "127.0.0.1", "--dead", "127.0.0.1:1"];
  allPass(await client.run("nodes", [...await clientOptions(), ...nodes]), 9);
  allPass(await client.run("unknown", await clientOptions()), 5);
}, python);

bootTest("grpcio cannot read special files or use an invalid certificate", async () => {
  const client = await pythonClient();
  const paths = ["etc/os-release", "/proc/kmsg", "/proc/1/mem", "/proc/kcore", "/dev/watchdog"];
  const files = [...await clientOptions(), ...paths.flatMap((path) => ["--path", path])];
  allPass(await client.run("files", files), 3);
  for (const { label, pair } of await badCredentials(node.ca)) {
    if (label !== "no certificate" && label !== "another CA") continue;
    const credentials = await credentialOptions(directory, node.ca.crt, pair);
    const options = ["--endpoint", `${node.address}:50000`, ...credentials, "--label", label];
    allPass(await client.run("refused", options), 25);
  }
}, python);

bootTest("each certificate may call the methods of its roles, and no others", async () => {
  const now = new Date();
  const lifetimeMs = hoursMs(1);
  for (
    const organization of [
      ...[[], ["os:admin"], ["os:operator"], ["os:reader"], ["os:etcd:backup"]],
      ...[["os:impersonator"], ["example"]],
    ]
  ) {
    const pair = await issueClientLeaf({ ca: node.ca, subject: { organization }, now, lifetimeMs });
    const roles = rolesOfOrganizations(organization);
    // A busy machine may take too long for a connection.
    await until(async () => {
      const answers = await callAll(pair);
      for (const [path, needed] of Object.entries(METHOD_ROLES)) {
        const code = answers.get(path);
        const denied = code === Code.PermissionDenied;
        assert.notEqual(code, undefined, `${path} as [${organization}]`);
        assert.equal(denied, !hasRole(roles, needed), `${path} as [${organization}]`);
      }
    }, EVENT_MS);
  }
  for (const { label, pair } of await badCredentials(node.ca)) {
    const answered = [...await callAll(pair)].filter(([, code]) => code !== undefined);
    assert.deepEqual(answered, [], label);
  }
});

bootTest(
  "the audit log records the address, roles and certificate of a client that read a file",
  async () => {
    const text = await textOf(
      node.machine.logs({ namespace: "system", id: "audit", tailLines: -1 }),
    );
    assert.match(
      text,
      /MachineService\/Read result=OK address=\S+ roles=os:admin certificate=\S{95}\n/,
    );
  },
);

bootTest(`a stream stays open during ${RENEWALS} renewals of the certificate`, async () => {
  const deadlineMs = (RENEWALS + 1) * CERTIFICATE_SECONDS * 1_000;
  await until(
    async () => assert.ok(fingerprints.size > RENEWALS, `${fingerprints.size - 1} renewals`),
    deadlineMs,
    node.vm,
  );
  assert.equal(follow.over, undefined, "the stream is open");
  const before = follow.text.length;
  // The restart logs a line, which must arrive on the stream.
  await node.machine.serviceRestart({ id: "timed" });
  await until(async () => {
    assert.ok(follow.text.length > before, "the stream delivers");
    await Promise.resolve();
  }, EVENT_MS);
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
