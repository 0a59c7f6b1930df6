/** The preflight checks protect a patch for one node, and don't block a repair. */
// @size long
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { createCluster, MASTER, tryChange, WORKER } from "./_cases.ts";
import { type ContainerCluster, containerTest } from "./containers.ts";

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Patches the worker through the control plane. */
function patchWorker(machine: object, ...flags: string[]) {
  const target = ["-e", cluster.node(MASTER).address, "-n", WORKER];
  return cluster.user.run([...target, "patch", "mc", "-p", JSON.stringify({ machine }), ...flags]);
}

containerTest("patch refuses a taint that strands a Deployment, also in a dry run", async () => {
  cluster = await createCluster();
  const labels = { app: "pinned" };
  await cluster.kubectl.apply({
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "pinned" },
    spec: {
      selector: { matchLabels: labels },
      template: {
        metadata: { labels },
        spec: {
          nodeSelector: { "kubernetes.io/hostname": cluster.node(WORKER).name },
          containers: [{ name: "pause", image: IMAGES.pause }],
        },
      },
    },
  });
  await cluster.kubectl.print(["rollout", "status", "deployment/pinned", "--timeout=2m"]);
  for (const flags of [["--dry-run"], []]) {
    const { code, stderr } = await patchWorker({ nodeTaints: { a: "b:NoExecute" } }, ...flags);
    assert.match(stderr, /no node could run the pods for .*Deployment default\/pinned/);
    assert.equal(code, 1);
  }
}, { size: "long", startsMachine: true });

containerTest("patch refuses the control plane's host name for a worker", async () => {
  const { code, stderr } = await patchWorker({ network: { hostname: cluster.node(MASTER).name } });
  assert.match(stderr, /would get the name \S+, which 10\.0\.2\.15 already uses; .* --force/);
  assert.equal(code, 1);
}, { size: "long" });

containerTest("a worker applies a patch within 15 s while the control plane is down", async () => {
  const files = [{ path: "/var/note", op: "create", content: "1" }];
  assert.equal((await patchWorker({ files })).code, 0);
  await cluster.setLink(MASTER, false);
  const changes = {
    "machine.nodeLabels": { rack: "1" },
    "machine.sysctls": { "net.core.somaxconn": "4097" },
    "machine.files": [],
  };
  for (const [field, value] of Object.entries(changes)) {
    const verdict = await tryChange(cluster, {
      title: "",
      node: WORKER,
      field,
      value,
      replaces: true,
    });
    say(`${field}: ${verdict.seconds} s`);
    assert.equal(verdict.result, "kept", verdict.output);
    assert.match(verdict.output, /cannot (tell|check) (wh|how)|the trial does not check/);
    assert.ok(verdict.seconds <= 15, `${verdict.seconds} s\n${verdict.output}`);
  }
}, { size: "long" });
