/** Tests `sync --new` with a machine that moves to a static address, on loopback. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { selfSignedServer, tlsKey } from "$lib/pki/mod.ts";
import { MAINTENANCE_NAME } from "$lib/role/maintenance.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { TestNode, testPki } from "../../cmd/talosctl/testing/cluster.ts";
import { freeAddress } from "../support/node.ts";
import { LyingCluster, Machine } from "./lying_cluster.ts";

/** A cluster whose folder lists the worker `new`, which still waits at `dhcpAddress`. */
async function setUp() {
  await using all = new AsyncDisposableStack();
  const cluster = all.use(await LyingCluster.start());
  const machine = new Machine("new", "worker");
  await cluster.writeFolder([cluster.first, cluster.second, cluster.worker, machine]);
  await setStaticAddress(machine.address);
  const dhcpAddress = freeAddress();
  const received: string[] = [];
  const configured = Promise.withResolvers<string>();
  const waiting = await TestNode.start(
    await testPki(),
    (router) => {
      const state = () => ({ machineType: received.length > 0 ? "worker" : "" });
      router.service(InspectService, { problems: () => ({ messages: [{ state: state() }] }) });
      router.service(MachineService, {
        applyConfiguration({ data }) {
          const text = Buffer.from(data).toString();
          received.push(text);
          configured.resolve(text);
          return { messages: [{}] };
        },
      });
    },
    dhcpAddress,
    APID_PORT,
    "maintenance",
  );
  all.use(waiting);
  const opened = all.move();
  return {
    cluster,
    machine,
    dhcpAddress,
    received,
    configured: configured.promise,
    run: (command: string) => cluster.home.run(command.split(" ")),
    /** Starts a node with this configuration at the static address. */
    async arrive(config: string) {
      machine.config = config;
      await cluster.startWorker(machine);
      cluster.nodes.push({
        name: "new",
        address: machine.address,
        controlPlane: false,
        ready: true,
      });
    },
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}

async function setStaticAddress(address: string): Promise<void> {
  const interfaces = [{ interface: "eth0", cidr: `${address}/24` }];
  await Deno.mkdir("node/new", { recursive: true });
  await Deno.writeTextFile(
    "node/new/ip.yaml",
    JSON.stringify({ machine: { network: { interfaces } } }),
  );
}

Deno.test("talosctl sync follows a new machine to its static address, and can be repeated", async () => {
  await using it = await setUp();
  const folder = await Deno.readTextFile("topf.yaml");
  const command = `sync --yes --timeout 1m --new new@${it.dhcpAddress}`;
  const arrival = it.configured.then(it.arrive);
  const { code, stdout, stderr } = await it.run(command);
  assert.equal(code, 0, stderr);
  await arrival;
  assert.match(stdout, RegExp(`at ${it.dhcpAddress} .*, and move it to ${it.machine.address}\n`));
  assert.equal(await Deno.readTextFile("topf.yaml"), folder);
  const again = await it.run(command);
  assert.equal(again.code, 0, again.stderr);
  assert.equal(it.received.length, 1);
});

Deno.test("talosctl sync stops if another node appears at the static address", async () => {
  await using it = await setUp();
  const arrival = it.configured.then(() => it.arrive(it.cluster.worker.config));
  const { stderr } = await it.run(`sync --yes --timeout 1m --new new@${it.dhcpAddress}`);
  assert.match(stderr, /is not the machine that was just configured[^]*\nStopped: /);
  await arrival;
});

Deno.test("talosctl sync stops if the machine never reaches its static address", async () => {
  await using it = await setUp();
  const { stderr } = await it.run(`sync --yes --timeout 3s --new new@${it.dhcpAddress}`);
  assert.match(stderr, /did not respond at \S+ within 3s; check the address on its console/);
  assert.match(stderr, /\nStopped: /);
});

Deno.test("talosctl sync refuses a static address that a node already has", async () => {
  await using it = await setUp();
  await it.arrive(it.cluster.worker.config);
  const { stderr } = await it.run(`sync --yes --force --new new@${it.dhcpAddress}`);
  assert.match(stderr, /new: another machine already responds at [^]*nothing was changed/);
  assert.deepEqual(it.received, []);
  assert.ok(!it.machine.takeMethods().includes("Check"));
});

Deno.test("talosctl sync refuses a move with a wrong fingerprint, address or patch", async () => {
  await using it = await setUp();
  const refuses = async (value: string, reason: RegExp) => {
    const { code, stderr } = await it.run(`plan --new ${value}`);
    assert.match(stderr, reason);
    assert.equal(code, 1);
  };
  await refuses(`new@${it.dhcpAddress}=${"A".repeat(43)}=`, /does not match any of the pinned/);
  await refuses("new", /connection refused; .* use --new new@ADDRESS/);
  await refuses(`new=${it.dhcpAddress}`, /expected HOST@ADDRESS/);
  await refuses("new@10.0.0.0/24", /is not a single machine's address/);
  await refuses(`new@${it.dhcpAddress},w@${it.dhcpAddress}`, /new and w are both at/);
  await setStaticAddress("192.0.2.5");
  await refuses(`new@${it.dhcpAddress}`, /does not set the static address/);
});

Deno.test("talosctl plan warns if a patch moves a new machine away from its ip", async () => {
  await using it = await setUp();
  const folder = await Deno.readTextFile("topf.yaml");
  await Deno.writeTextFile("topf.yaml", folder.replace(it.machine.address, it.dhcpAddress));
  const { stdout } = await it.run("plan --new new");
  assert.ok(stdout.includes(`set "ip: ${it.machine.address}"`), stdout);
  assert.ok(stdout.includes(`use --new new@${it.dhcpAddress}`), stdout);
});

Deno.test("talosctl plan suggests --new for a machine with the certificate of maintenance mode", async () => {
  await using it = await setUp();
  await it.cluster.writeFolder([new Machine("cp", "control-plane")]);
  const [{ ip }] = JSON.parse(await Deno.readTextFile("topf.yaml")).nodes;
  const subject = { commonName: MAINTENANCE_NAME };
  const { crt, key } = await selfSignedServer({ subject, now: new Date(), lifetimeMs: 3_600_000 });
  await using _machine = Deno.serve(
    { hostname: ip, port: APID_PORT, cert: crt, key: tlsKey(key), onListen() {} },
    () => new Response(),
  );
  await Deno.remove("node", { recursive: true });
  const { stderr } = await it.run("plan");
  assert.match(stderr, /cp: the machine at \S+ may be in maintenance mode.* --new cp=FINGERPRINT/);
  assert.doesNotMatch(stderr, /secrets|\bCA\b/);
});
