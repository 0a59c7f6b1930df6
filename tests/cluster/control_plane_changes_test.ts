/** Tests a sequence of control plane changes that depend on each other. */
// @size long
import assert from "node:assert/strict";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { why } from "./_why.ts";

const NODE = "10.0.2.15";
const LONG = { size: "long" } as const;
const WRONG_API_SERVER = { "authentication-token-webhook-config-file": "/missing" };
const WRONG_PROXY = {
  extraArgs: { "metrics-bind-address": "192.0.2.1:10249", "bind-address-hard-fail": "true" },
};

let cluster: ContainerCluster;
let token: string;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Sets a value without any flag. Returns the output of talosctl, and whether the value stays. */
async function set(path: string, value: unknown) {
  const { address } = cluster.node(NODE);
  const saved = () => Deno.readTextFile(`${cluster.path(NODE, "state")}/config.yaml`);
  const before = await saved();
  const patch = JSON.stringify([{ op: "add", path, value }]);
  const args = ["-e", address, "-n", address, "patch", "machineconfig", "-p", patch];
  const { code, stderr } = await cluster.user.run(args);
  assert.equal(code, await saved() === before ? 1 : 0, stderr);
  return { isKept: code === 0, stderr };
}

/** Follows the remedy of a change that is refused for the tokens of running pods. */
async function keepTokensValid(path: string, value: unknown): Promise<void> {
  const { stderr } = await set(path, value);
  const flags = [...stderr.matchAll(/"([\w-]+): (\S+)"/g)].map(([, flag, text]) => [flag, text]);
  assert.equal(flags.length, 2, stderr);
  assert.ok((await set("/cluster/apiServer/extraArgs", Object.fromEntries(flags))).isKept);
}

containerTest("a control plane becomes Ready", async () => {
  cluster = await ContainerCluster.create();
  token = (await cluster.kubectl.print(["create", "token", "default"])).trim();
}, { ...LONG, startsMachine: true });

containerTest(
  "the node undoes a wrong change while a rollback restarts the API server",
  async () => {
    assert.ok(!(await set("/cluster/apiServer/extraArgs", WRONG_API_SERVER)).isKept);
    const { stderr } = await set("/cluster/proxy", WRONG_PROXY);
    assert.match(stderr, /rolled back: .*kube-proxy.*192\.0\.2\.1/);
  },
  LONG,
);

containerTest("the node undoes a wrong endpoint, and keeps a valid one", async () => {
  const path = "/cluster/controlPlane/endpoint";
  const valid = "https://localhost:6443";
  await keepTokensValid(path, valid);
  assert.match(
    (await set(path, "https://10.0.2.2:6444")).stderr,
    /rolled back: .*10\.0\.2\.2:6444/,
  );
  const { isKept, stderr } = await set(path, valid);
  assert.ok(isKept, stderr);
  // Without waiting: the verdict has to come after the start of the program.
  assert.ok((await cluster.talosctl(NODE, "processes")).includes(`=${valid}`));
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
  assert.equal(await cluster.boots(NODE), 1);
}, LONG);

containerTest("a token from before the new endpoint is still accepted", async () => {
  const review = { apiVersion: "authentication.k8s.io/v1", kind: "TokenReview", spec: { token } };
  const args = ["create", "-f", "-", "-o", "jsonpath={.status.authenticated}"];
  assert.equal((await cluster.kubectl.run(args, JSON.stringify(review))).stdout, "true");
}, LONG);

containerTest("the node recreates deleted add-ons, unless they are disabled", async () => {
  const kubectl = (...args: string[]) => cluster.kubectl.print(["-n", "kube-system", ...args]);
  const addons = [
    "daemonset.apps/kube-flannel",
    "daemonset.apps/kube-proxy",
    "deployment.apps/coredns",
  ];
  assert.ok((await set("/cluster/coreDNS", { disabled: true })).isKept);
  // With the Service left, `why` would report that it has no pods.
  await kubectl("delete", "service/kube-dns", ...addons);
  await eventually(async () => {
    const { causes, history } = await why(cluster);
    assert.deepEqual(causes, []);
    assert.deepEqual(history.map(({ code, subject }) => `${code}/${subject}`).toSorted(), [
      "addon.recreated/kube-flannel",
      "addon.recreated/kube-proxy",
    ]);
    assert.match(history.map(({ remedy }) => remedy).join(), /"disabled: true" in cluster\.proxy/);
  });
  const present = await kubectl("get", "daemonsets,deployments", "-o", "name");
  assert.deepEqual(present.trim().split("\n"), addons.slice(0, 2));
}, LONG);
