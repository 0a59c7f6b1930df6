/** A pod calls the machine API, and a node sends its logs. Both tests use one cluster. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing/skip.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { LogServer, RSYSLOGD } from "../../cmd/machined/logging/testing.ts";
import { installClient, PROGRAM } from "../api/talos_client.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";
const HOST = "10.0.2.2";
/** The client needs this program, but no library. */
const LOADER = "/lib64/ld-linux-x86-64.so.2";
const LIMIT_MS = 120_000;
const NEEDS = { size: "long", unless: lacksProgram(RSYSLOGD) ?? await installClient() } as const;

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

function patch(node: string, machine: object): Promise<string> {
  return cluster.talosctl(node, "patch", "machineconfig", "--patch", JSON.stringify({ machine }));
}

containerTest("a cluster starts with a worker", async () => {
  cluster = await ContainerCluster.create({ name: "access", workers: 1 });
}, { ...NEEDS, startsMachine: true });

containerTest("a pod calls talos.default with its ServiceAccount's roles", async () => {
  const { kubectl } = cluster;
  const kubernetesTalosAPIAccess = {
    enabled: true,
    allowedRoles: ["os:reader", "os:etcd:backup"],
    allowedKubernetesNamespaces: ["kube-system"],
  };
  await patch(CONTROL_PLANE, { features: { kubernetesTalosAPIAccess } });
  const metadata = { namespace: "kube-system", name: "reader" };
  const account = { apiVersion: "talos.dev/v1alpha1", kind: "ServiceAccount", metadata };
  await eventually(() => kubectl.apply({ ...account, spec: { roles: ["os:reader"] } }), LIMIT_MS);
  await Deno.copyFile(PROGRAM, join(cluster.path(WORKER, "var"), "talosctl"));
  await Deno.copyFile(LOADER, join(cluster.path(WORKER, "var"), "loader"));
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata,
    spec: {
      containers: [{
        name: "client",
        image: IMAGES.pause,
        volumeMounts: [
          { name: "client", mountPath: "/talosctl" },
          { name: "loader", mountPath: LOADER },
          { name: "config", mountPath: "/var/run/secrets/talos.dev" },
        ],
      }],
      volumes: [
        { name: "client", hostPath: { path: "/var/talosctl" } },
        { name: "loader", hostPath: { path: "/var/loader" } },
        { name: "config", secret: { secretName: metadata.name } },
      ],
    },
  });
  const inPod = (command: string) =>
    kubectl.print([
      "exec",
      "-n",
      "kube-system",
      "reader",
      "--",
      "/talosctl",
      ...command.split(" "),
    ]);
  await eventually(
    async () => assert.match(await inPod(`services -n ${CONTROL_PLANE}`), /etcd +Running/),
    LIMIT_MS,
  ).catch(async (cause) => {
    const objects = await kubectl.print(["get", "tsa,pods,svc,endpointslices", "-A"]);
    const log = await cluster.talosctl(CONTROL_PLANE, "logs", "controller-runtime", "--tail", "20");
    throw new Error(objects + log, { cause });
  });
  assert.match(await inPod(`services -n ${WORKER}`), /kubelet +Running/);
  await assert.rejects(inPod(`reboot --wait=false -n ${WORKER}`), /PermissionDenied/);
  await kubectl.print(["delete", "tsa", "-n", "kube-system", "reader"]);
  await eventually(
    () => assert.rejects(kubectl.get("secret", "-n", "kube-system", "reader"), /NotFound/),
    LIMIT_MS,
  );
}, NEEDS);

containerTest("rsyslog gets the kubelet's logs, including those from an outage", async () => {
  await using server = new LogServer();
  const destinations = [{ endpoint: `tcp://${HOST}:${server.port}`, extraTags: { rack: "7" } }];
  await patch(WORKER, { logging: { destinations } });
  await cluster.talosctl(WORKER, "service", "kubelet", "restart");
  const problems = () => cluster.talosctl(WORKER, "get", "problems");
  await eventually(async () => assert.match(await problems(), /logging\.unreachable/), LIMIT_MS);
  server.start(HOST, await cluster.networkCommand([]));
  await eventually(async () => {
    const lines = server.messages()
      .filter((one) => one["talos-service"] === "kubelet" && one.rack === "7");
    assert.match(lines.map(({ msg }) => msg).join("\n"), /Started kubelet/);
    assert.doesNotMatch(await problems(), /logging/);
  }, LIMIT_MS);
}, NEEDS);
