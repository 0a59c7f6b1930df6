/**
 * Tests talosctl with a node in maintenance mode: the real API of apid and the handlers of
 * machined.
 *
 * @module
 */
import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { systemClock } from "$lib/clock/mod.ts";
import { inspectCertificate, selfSignedServer } from "$lib/pki/mod.ts";
import { frameOf, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient } from "$lib/grpc/testing.ts";
import { MAINTENANCE_NAME } from "$lib/role/maintenance.ts";
import { Talosconfig } from "$lib/talosconfig/mod.ts";
import {
  ApplyConfigurationRequestSchema,
  GenerateConfigurationRequestSchema,
  MachineConfig_MachineType as MachineType,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { startMaintenance } from "../../cmd/apid/server.ts";
import { preflightChecks } from "../../cmd/machined/preflight/checks.ts";
import { ConfigChanges } from "../../cmd/machined/trial/changes.ts";
import { maintenanceApi } from "../../cmd/machined/api/config.ts";
import { maintenanceVersion } from "../../cmd/machined/api/machine_service.ts";
import { ConfigStore, SavedConfig } from "../../cmd/machined/config/store.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import type { Screen } from "../../cmd/talosctl/host.ts";
import { testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { Home } from "./spec.ts";

/** Starts a node in maintenance mode, and creates a user with a configuration for it. */
async function setUp({ prepareState = () => Promise.resolve(), otherSystem = "" } = {}) {
  const home = await Home.make();
  const config = new ConfigStore();
  const changes = new ConfigChanges({
    config,
    savedConfig: new SavedConfig(),
    power: { request: () => {} },
    checks: preflightChecks(),
    prepareState,
    log: () => {},
    clock: systemClock,
  });
  const backendSocket = home.at("backend.sock");
  const backend = await serveUnix(backendSocket, (router) => {
    router.service(MachineService, {
      ...maintenanceApi({ config, changes }),
      ...maintenanceVersion({
        version: () => ({ messages: [{ version: { tag: "v1.12.99+v7" } }] }),
      }),
    });
    router.service(NetworkService, {
      interfaces: () => ({ messages: [{ interfaces: [{ name: "lo" }, { name: "eth0" }] }] }),
    });
    router.service(StorageService, {
      disks: () => ({
        messages: [{
          disks: [
            { deviceName: "/dev/sda", size: 8_000_000_000n, model: "SLOW", otherSystem },
            { deviceName: "/dev/vda", size: 6_442_450_944n, model: "", serial: "disk-1" },
          ],
        }],
      }),
    });
  });
  const now = new Date();
  const subject = { commonName: MAINTENANCE_NAME };
  const { crt, key } = await selfSignedServer({ subject, now, lifetimeMs: 3_600_000 });
  const api = await startMaintenance({
    host: "127.0.0.1",
    port: 0,
    backends: { machined: backendSocket, networkd: backendSocket, timed: backendSocket },
    identity: { ca: crt, cert: crt, key },
    log: () => {},
  });
  return {
    home,
    running: () => config.running.value,
    node: `127.0.0.1:${api.port}`,
    connect: () => RawClient.connect({ host: "127.0.0.1", port: api.port, identity: {} }),
    fingerprint: inspectCertificate(crt).fingerprint,
    async [Symbol.asyncDispose]() {
      await api.close();
      await backend.close();
      await home[Symbol.asyncDispose]();
    },
  };
}

/** A terminal whose user types these inputs one after the other. */
function fakeScreen(texts: readonly string[]): Screen & { readonly drawn: string[] } {
  const rest = [...texts];
  const drawn: string[] = [];
  return {
    drawn,
    size: () => ({ columns: 80, rows: 30 }),
    paint: (lines) => void drawn.push(lines.join("\n")),
    draw: (text) => void drawn.push(text),
    key: () => Promise.resolve(rest.shift() ?? "\x03"),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  };
}

Deno.test("talosctl --insecure works in a process that has no CAs at all", async () => {
  await using it = await setUp();
  const { stdout, stderr } = await it.home.spawn(["disks", "--insecure", "-n", it.node]).output();
  assert.equal(new TextDecoder().decode(stderr), "");
  assert.match(new TextDecoder().decode(stdout), /\/dev\/vda/);
});

Deno.test("talosctl apply-config --insecure sends a file to the node with that fingerprint", async () => {
  await using it = await setUp();
  const { text } = await testConfig();
  await Deno.writeTextFile("c.yaml", text);
  const args = ["apply-config", "--insecure", "-n", it.node, "-f", "c.yaml"];
  const wrong = await it.home.run([...args, "--cert-fingerprint", "AAAA"]);
  assert.equal(wrong.code, 1);
  assert.match(wrong.stderr, /does not match any of the pinned fingerprints/);
  assert.equal(it.running(), undefined);
  const right = await it.home.run([...args, "--cert-fingerprint", it.fingerprint]);
  assert.deepEqual(right, {
    code: 0,
    stdout: "",
    stderr: "127.0.0.1: the configuration is accepted\n",
  });
  assert.equal(it.running()?.text, text);
});

Deno.test("talosctl suggests maintenance mode when --insecure is missing, and sends no configuration", async () => {
  await using it = await setUp();
  const target = { endpoints: [it.node], nodes: [it.node] };
  await Deno.writeTextFile("talosconfig", testTalosconfig(await testPki(), target));
  await Deno.writeTextFile("c.yaml", (await testConfig()).text);
  const advice = `talosctl apply-config --insecure --cert-fingerprint FINGERPRINT -n ${it.node}`;
  for (const command of ["apply-config -f c.yaml", "bootstrap", "why", "status", "dmesg"]) {
    const run = await it.home.runVerbatim(["--talosconfig", "talosconfig", ...command.split(" ")]);
    assert.equal(run.code, 1, command);
    assert.match(run.stderr, /may be in maintenance mode/, command);
    assert.ok(run.stderr.includes(`"${advice} --file FILE"`), run.stderr);
    assert.doesNotMatch(run.stderr, /\bCA\b|current date/, command);
    assert.ok(!run.stderr.includes(it.fingerprint));
  }
  assert.equal(it.running(), undefined);
});

Deno.test("talosctl version --insecure shows the release of the node", async () => {
  await using it = await setUp();
  const { stdout } = await it.home.run(["version", "--insecure", "--json", "-n", it.node]);
  assert.equal(JSON.parse(stdout).version.tag, "v7");
});

Deno.test("talosctl disks --insecure lists the disks for an installation", async () => {
  await using it = await setUp();
  const { code, stdout } = await it.home.run(["disks", "--insecure", "-n", it.node]);
  assert.equal(code, 0);
  assert.match(stdout, /\/dev\/sda +SLOW +8\.0 GB\n.*\/dev\/vda +disk-1 +6\.4 GB\n/);
});

Deno.test("talosctl disks --insecure adds a column when a disk holds Talos", async () => {
  await using it = await setUp({ otherSystem: "Talos v1.12.6" });
  const { stdout } = await it.home.run(["disks", "--insecure", "-n", it.node]);
  assert.match(stdout, /SIZE +HOLDS\n.*\/dev\/sda +SLOW +8\.0 GB +Talos v1\.12\.6\n/);
});

for (
  const { flags, says } of [
    { flags: [], says: /needs exactly one address in --nodes, but got 0/ },
    { flags: ["-n", "a,b"], says: /needs exactly one address in --nodes, but got 2/ },
    {
      flags: ["-n", "a", "--dry-run"],
      says: /--dry-run, --try and --confirm cannot be used with --insecure/,
    },
  ]
) {
  Deno.test(`talosctl apply-config --insecure ${flags.join(" ")} is rejected`, async () => {
    await using home = await Home.make();
    await Deno.writeTextFile("c.yaml", "x: 1\n");
    const run = await home.run(["apply-config", "--insecure", "-f", "c.yaml", ...flags]);
    assert.notEqual(run.code, 0);
    assert.match(run.stderr, says);
  });
}

Deno.test("talosctl apply-config --interactive asks for each field and updates the talosconfig", async () => {
  await using it = await setUp();
  const next = "\t";
  const screen = fakeScreen([
    // Submitted at once, so the first required field shows an error.
    "\x1b[A\r",
    "mine",
    // Type, name and endpoint. The default endpoint is replaced.
    `${next}\x15https://10.5.0.1:6443`,
    `${next}${next} ${next} `,
    `${next}${next}node-a`,
    // A custom CNI manifest and a static address.
    `${next}${next} ${next}https://x.example/cni.yaml`,
    `${next}\x1b[C\x1b[C${next}10.5.0.7/24${next}10.5.0.1`,
    `${next}\r`,
  ]);
  const args = ["apply-config", "--insecure", "--interactive", "-n", it.node];
  const run = await it.home.run(args, {}, { screen: () => screen });
  assert.equal(run.code, 0, `${run.stderr}\n${screen.drawn.at(-1)}`);
  assert.match(screen.drawn[1] ?? "", /Cluster name: a value is required/);
  assert.match(screen.drawn[0] ?? "", /\/dev\/sda {2}8\.0 GB {2}SLOW/);
  const { machine, cluster } = it.running()!.config;
  assert.equal(cluster.clusterName, "mine");
  assert.equal(cluster.controlPlane?.endpoint, "https://10.5.0.1:6443");
  assert.equal(cluster.allowSchedulingOnControlPlanes, true);
  assert.equal(machine.type, "controlplane");
  assert.equal(machine.install?.disk, "/dev/vda");
  assert.equal(machine.network?.hostname, "node-a");
  assert.deepEqual(cluster.network?.cni?.urls, ["https://x.example/cni.yaml"]);
  const [eth0] = machine.network?.interfaces ?? [];
  assert.equal(eth0?.cidr, "10.5.0.7/24");
  assert.equal(eth0?.routes?.[0]?.gateway, "10.5.0.1");
  const talosconfig = Talosconfig.parse(await Deno.readTextFile(it.home.at(".talos/config")));
  assert.equal(talosconfig.current, "mine");
  assert.deepEqual(talosconfig.find("mine")?.nodes, [it.node]);
});

Deno.test("talosctl apply-config --interactive shows the node's errors and can be cancelled", async () => {
  await using it = await setUp();
  // Only the node detects this invalid domain.
  const screen = fakeScreen([
    "\tmine",
    "\t".repeat(7),
    "\x15-x-",
    "\x1b[A".repeat(9),
    "\r",
    "\x1b",
  ]);
  const args = ["apply-config", "--insecure", "--interactive", "-n", it.node];
  const run = await it.home.run(args, {}, { screen: () => screen });
  assert.deepEqual([run.code, run.stderr], [0, "nothing was applied\n"]);
  assert.match(screen.drawn.at(-1) ?? "", /"-x-" cannot be the cluster domain/);
  assert.equal(it.running(), undefined);
});

/** Types the name of a cluster and submits the form, then cancels if it is still open. */
const SUBMIT = ["\tmine", "\x1b[A\x1b[A\r", "\x1b"];

Deno.test("talosctl apply-config --interactive applies nothing if it cannot save the credentials", async () => {
  await using it = await setUp();
  const screen = fakeScreen(SUBMIT);
  const args = ["apply-config", "--insecure", "--interactive", "-n", it.node];
  await it.home.run(args, { TALOSCONFIG: "/proc/nowhere/config" }, { screen: () => screen });
  assert.match(screen.drawn.at(-1) ?? "", /Cannot write talosconfig "\/proc\/nowhere\/config"/);
  assert.equal(it.running(), undefined);
});

Deno.test("talosctl apply-config --interactive keeps the talosconfig when the node refuses", async () => {
  await using it = await setUp({ prepareState: () => Promise.reject(new Error("no disk")) });
  const screen = fakeScreen(SUBMIT);
  const old = "context: a\ncontexts:\n  a:\n    endpoints: [x]\n  b:\n    endpoints: [y]\n";
  await Deno.writeTextFile(it.home.at("talosconfig"), old);
  const args = ["apply-config", "--insecure", "--interactive", "-n", it.node];
  const env = { TALOSCONFIG: it.home.at("talosconfig") };
  const run = await it.home.run(args, env, { screen: () => screen });
  assert.match(screen.drawn.at(-1) ?? "", /no disk/);
  assert.equal(run.stderr, "nothing was applied\n");
  const { current, names } = Talosconfig.parse(await Deno.readTextFile(env.TALOSCONFIG));
  assert.deepEqual([current, names], ["a", ["a", "b"]]);
});

Deno.test("maintenance mode rejects ApplyConfiguration and GenerateConfiguration once it has a configuration", async () => {
  const { promise: prepared, resolve: finishPrepare } = Promise.withResolvers<void>();
  const { promise: preparing, resolve: onPrepare } = Promise.withResolvers<void>();
  await using it = await setUp({
    prepareState() {
      onPrepare();
      return prepared;
    },
  });
  const { text } = await testConfig();
  const apply = (configuration: string) => {
    const data = new TextEncoder().encode(configuration);
    const request = create(ApplyConfigurationRequestSchema, { data, immediate: true });
    return frameOf(toBinary(ApplyConfigurationRequestSchema, request));
  };
  await using operator = await it.connect();
  await using otherClient = await it.connect();
  const path = "/machine.MachineService/ApplyConfiguration";
  const accepted = operator.call(path, apply(text));
  await preparing;
  // A configuration with the same CAs and tokens counts as one of the same cluster.
  const foreign = text.replace(/clusterName: .*/, "clusterName: foreign");
  assert.notEqual(foreign, text);
  const replaced = otherClient.call(path, apply(foreign));
  await new Promise((resolve) => setTimeout(resolve, 200));
  finishPrepare();
  const { status: answer } = await accepted;
  assert.equal(answer?.code, 0, answer?.message);
  const generate = toBinary(
    GenerateConfigurationRequestSchema,
    create(GenerateConfigurationRequestSchema, {
      configVersion: "v1alpha1",
      clusterConfig: { name: "x", controlPlane: { endpoint: "https://10.5.0.1:6443" } },
      machineConfig: { type: MachineType.TYPE_CONTROL_PLANE },
    }),
  );
  const generated = await otherClient.call(
    "/machine.MachineService/GenerateConfiguration",
    frameOf(generate),
  );
  for (const { status, messages } of [await replaced, generated]) {
    assert.equal(status?.code, Code.FailedPrecondition, status?.message);
    assert.match(status.message, /this node is already configured/);
    assert.deepEqual(messages, []);
  }
  assert.equal(it.running()?.text, text);
});
