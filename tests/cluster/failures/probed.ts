/** Failures that pass a simple check, such as a ping, although applications don't work. */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { BRIDGE } from "../../../cmd/talosctl/cluster/containers/network_process.ts";
import { say } from "../../support/served_images.ts";
import { MASTER, WORKER } from "../_cases.ts";
import { type ContainerCluster, eventually } from "../containers.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const NAME_SERVER = "10.0.2.53";
/** Returns NOERROR until it reads a byte from its input, then REFUSED. It exits at the EOF. */
const NAME_SERVER_SCRIPT = `
  import { createSocket } from "node:dgram";
  let status = 0;
  const socket = createSocket("udp4").on("message", (query, { address, port }) => {
    query.writeUint16BE(0x8180 | status, 2);
    socket.send(query, port, address);
  });
  socket.bind(53, "${NAME_SERVER}", () => console.log("ready"));
  for await (const _ of Deno.stdin.readable) status = 5;
  Deno.exit();`;
/** The node needs up to 80 s to notice that a name server keeps refusing. */
const NOTICE_MS = 120_000;

async function assertUnhealthy({ user }: ContainerCluster, waitTimeout: string): Promise<void> {
  const { code, stderr } = await user.run(["health", "--wait-timeout", waitTimeout]);
  say(`health: ${stderr.trim().split("\n").at(-1)}`);
  assert.equal(code, 1, stderr);
}

/** Waits until `status` fails with this problem, and checks that `health` fails, too. */
function failsStatusAndHealth(problem: RegExp): cause.Cause {
  return async (cluster) => {
    await eventually(async () => {
      await sleep(3_000);
      const { code, stdout } = await cluster.user.run(["status"]);
      assert.match(stdout, problem);
      assert.equal(code, 2);
    }, NOTICE_MS);
    await assertUnhealthy(cluster, "10s");
  };
}

const showsNodeCondition: cause.Cause = async (cluster) => {
  const path = 'jsonpath={.status.conditions[?(@.type=="TalosProblem")].reason}';
  const args = ["get", "node", cluster.node(WORKER).name, "-o", path];
  await eventually(
    async () => assert.equal((await cluster.kubectl.print(args)).trim(), "pods.transportBlocked"),
    30_000,
  );
};

const refuseQueries: cause.Cause = async (cluster, undo) => {
  const added = await cluster.inNetwork(["ip", "address", "replace", NAME_SERVER, "dev", BRIDGE]);
  assert.equal(added.code, 0, added.stderr);
  const [program = "", ...args] = await cluster
    .networkCommand([Deno.execPath(), "eval", "--no-config", NAME_SERVER_SCRIPT]);
  const server = new Deno.Command(program, { args, stdin: "piped", stdout: "piped" }).spawn();
  const input = server.stdin.getWriter();
  undo.defer(async () => {
    await input.close();
    await server.status;
  });
  await server.stdout.values().next();
  const patch = JSON.stringify([{
    op: "add",
    path: "/machine/network/nameservers",
    value: [NAME_SERVER],
  }]);
  await cluster.talosctl(WORKER, "patch", "machineconfig", "--patch", patch);
  // Returning to the previous server also shows that the problem doesn't block its fix.
  undo.defer(async () => {
    await cluster.talosctl(WORKER, "apply-config", "-f", cluster.configFile(WORKER));
  });
  await input.write(new Uint8Array(1));
};

const stallEtcd: cause.Cause = async (cluster, undo) => {
  const pids = await cause.findProcesses(cluster, MASTER, /^(\S*\/)?etcd /);
  const script = 'while kill -STOP "$@"; do sleep 7; kill -CONT "$@"; sleep 2; done';
  const args = ["-c", script, "sh", ...pids.map(String)];
  const loop = new Deno.Command("sh", { args, stdout: "null", stderr: "null" }).spawn();
  undo.defer(async () => {
    loop.kill();
    await loop.status;
    for (const pid of pids) Deno.kill(pid, "SIGCONT");
  });
};

export const PROBED_FAILURES: readonly Failure[] = [
  {
    title: "a worker drops TCP and UDP from flannel's tunnel, while ping works",
    code: "pods.transportBlocked",
    cause: cause.inTurn(
      cause.drop(WORKER, "prerouting", 'iifname "flannel.1" meta l4proto { tcp, udp }'),
      (cluster) => assertUnhealthy(cluster, "20s"),
      failsStatusAndHealth(/TCP or UDP is dropped/),
      showsNodeCondition,
    ),
    place: /^10\.0\.2\.16 \[/,
    says: /respond to ping, but not to TCP or UDP.*checksum offload/,
    isSerious: true,
    repair: "outside",
  },
  {
    title: "the name server starts to refuse every query",
    code: "dns.stoppedAnswering",
    cause: cause.inTurn(refuseQueries, failsStatusAndHealth(/stopped resolving names/)),
    says: /10\.0\.2\.53 .*REFUSED.*rate limit/,
    node: WORKER,
    isSerious: true,
    repair: "outside",
  },
  {
    title: "etcd is stopped for 7 s of every 9",
    code: "etcd.stalling",
    cause: cause.inTurn(
      stallEtcd,
      (cluster) => assertUnhealthy(cluster, "45s"),
      failsStatusAndHealth(/etcd is stalling/),
    ),
    says: /reads took up to [6-9]\.\d s/,
    node: MASTER,
    isSerious: true,
    repair: "outside",
  },
];
