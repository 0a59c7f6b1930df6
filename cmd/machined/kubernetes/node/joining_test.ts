import assert from "node:assert/strict";
import type { Pass } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { freePort } from "$lib/etcd/testing.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { createCa, hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { type Problem, problemId, problemRemedy } from "$lib/problems/mod.ts";
import {
  ACTIVE_CONFIG,
  type ApiServerConfig,
  KubernetesControlPlaneConfig,
  ProblemChecks,
  ProblemResource,
  StaticPod,
} from "$lib/resources/mod.ts";
import { putControlPlane, testConfig, withCluster } from "../../testing.ts";
import { withFlag } from "../kubelet/service.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { ApiReadiness } from "../endpoint/api_readiness.ts";
import { joiningCheck, joiningProblems } from "./joining.ts";

const TOKEN = "abcdef.0123456789abcdef";

function makeCa(): Promise<PemPair> {
  const subject = { organization: ["kubernetes"] };
  return createCa({ kind: "ecdsa-p256", subject, now: new Date() });
}

/** A fake API server that accepts one token. With `node`, it returns that to every client. */
async function apiServer(
  ca: PemPair,
  { now = new Date(), name = "127.0.0.1", node }: { now?: Date; name?: string; node?: object } = {},
): Promise<{ endpoint: string; clientPorts: Set<number> } & AsyncDisposable> {
  const clientPorts = new Set<number>();
  const lifetimeMs = hoursMs(1);
  const leaf = { ca, sans: sans([name]), now, lifetimeMs };
  const { crt, key } = await issueServerLeaf(leaf);
  const server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: crt, key: tlsKey(key), onListen: () => {} },
    ({ headers }, { remoteAddr }) => {
      clientPorts.add(remoteAddr.port);
      if (node) return Response.json(node);
      const known = headers.get("authorization") === `Bearer ${TOKEN}`;
      return new Response("{}", { status: known ? 200 : 401 });
    },
  );
  return {
    endpoint: `https://127.0.0.1:${server.addr.port}`,
    clientPorts,
    [Symbol.asyncDispose]: () => server.shutdown(),
  };
}

async function check(url: string, ca: PemPair, token = TOKEN): Promise<string> {
  using http = new SecureHttp({ url, ca: ca.crt });
  const problems = await joiningProblems(http, { name: "a", token }, AbortSignal.timeout(60_000));
  return problems.map(({ code }) => code).join();
}

Deno.test("joiningProblems() tells a rejected token from a missing approval", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  assert.equal(await check(server.endpoint, ca), "kubelet.notApproved");
  assert.equal(
    await check(server.endpoint, ca, "abcdef.ffffffffffffffff"),
    "kubelet.tokenRejected",
  );
});

Deno.test("joiningProblems() reports a certificate of another CA", async () => {
  await using server = await apiServer(await makeCa());
  assert.equal(await check(server.endpoint, await makeCa()), "endpoint.untrusted");
});

Deno.test("joiningProblems() reports the clock if the certificate is expired or not valid yet", async () => {
  const subject = { organization: ["k"] };
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject,
    now: new Date(Date.now() - hoursMs(100)),
  });
  for (const hours of [-100, 100]) {
    await using server = await apiServer(ca, { now: new Date(Date.now() + hoursMs(hours)) });
    assert.equal(await check(server.endpoint, ca), "time.wrongClock");
  }
});

Deno.test("joiningProblems() reports a certificate that lacks the endpoint", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca, { name: "10.5.0.1" });
  assert.equal(await check(server.endpoint, ca), "endpoint.wrongName");
});

Deno.test("joiningProblems() reports an endpoint at which nothing listens", async () => {
  assert.equal(await check("https://127.0.0.1:1", await makeCa()), "endpoint.unreachable");
});

/** Returns the problems of a kubelet that has joined. */
async function joinedProblems(url: string, ca: PemPair): Promise<Problem[]> {
  using http = new SecureHttp({ url, ca: ca.crt });
  return await joiningProblems(http, { name: "a" }, AbortSignal.timeout(60_000));
}

Deno.test("joiningProblems() blames the certificate if a kubelet that has joined gets 401", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  const problems = await joinedProblems(server.endpoint, ca);
  assert.deepEqual(problems.map(problemId), ["kubelet.certificateRejected"]);
});

const NO_CNI = "container runtime network not ready: NetworkReady=false " +
  "reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not initialized";

Deno.test("joiningProblems() reports the conditions of the Node", async () => {
  const ca = await makeCa();
  for (
    const [type, status, message, ...ids] of [
      ["Ready", "True", "kubelet is posting ready status"],
      ["Ready", "False", NO_CNI, "node.noPodNetwork"],
      ["Ready", "False", "container runtime is down", "node.notReady"],
      ["Ready", "Unknown", "Kubelet stopped posting node status.", "node.notReady"],
      ["DiskPressure", "False", "kubelet has no disk pressure"],
      ["DiskPressure", "Unknown", "Kubelet stopped posting node status."],
      ["DiskPressure", "True", "kubelet has disk pressure", "node.pressure/DiskPressure"],
    ]
  ) {
    const node = { status: { conditions: [{ type, status, message }] } };
    await using server = await apiServer(ca, { node });
    assert.deepEqual((await joinedProblems(server.endpoint, ca)).map(problemId), ids, message);
  }
});

Deno.test("joiningProblems() names a command that shows the use of the scarce resource", async () => {
  const ca = await makeCa();
  const conditions = ["DiskPressure", "MemoryPressure", "PIDPressure"]
    .map((type) => ({ type, status: "True" }));
  await using server = await apiServer(ca, { node: { status: { conditions } } });
  const remedies = (await joinedProblems(server.endpoint, ca)).map(problemRemedy);
  assert.deepEqual(remedies.map((text) => text.split('"')[1]), [
    "talosctl usage /var",
    "talosctl stats -k",
    "talosctl processes",
  ]);
});

Deno.test("joiningCheck() blames the API server of a control plane, and not the endpoint", async () => {
  await using world = new ControllerHarness([]);
  using readiness = new ApiReadiness(world.state, { local: () => assert.fail() });
  await putControlPlane(world);
  const own = await world.find(KubernetesControlPlaneConfig, "kube-apiserver") as ApiServerConfig;
  await world.put(KubernetesControlPlaneConfig, "kube-apiserver", {
    ...own,
    localPort: freePort(),
  });
  await world.put(MachineConfigResource, ACTIVE_CONFIG, await testConfig("controlplane"));
  await world.put(StaticPod, "kube-apiserver", { kind: "Pod" });
  world.engine.register(new ProblemChecks().controller(joiningCheck({
    checkOwnApiServer: (signal) => readiness.checkOwn(signal),
    apiServer: { readRequests: () => assert.fail(), isFrozen: () => assert.fail() },
    kubeletTarget: () => assert.fail(),
    nodeName: () => "a",
  })));
  const problem = await world.until(ProblemResource, "apiserver.notReady");
  assert.match(problem?.detail ?? "", /127\.0\.0\.1.*refused/);
  assert.equal((await world.state.list(ProblemResource)).length, 1);
});

Deno.test("joiningCheck() opens a new connection for each check", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  const controlPlane = { endpoint: server.endpoint };
  const config = withCluster(await testConfig("join"), { ca, controlPlane });
  const pass = { find: async (kind: unknown) => kind === MachineConfigResource && config };
  const { find } = joiningCheck({
    checkOwnApiServer: () => assert.fail(),
    apiServer: { readRequests: () => assert.fail(), isFrozen: () => assert.fail() },
    kubeletTarget: async () => undefined,
    nodeName: () => "a",
  });
  const run = () => find(pass as unknown as Pass, AbortSignal.timeout(60_000));
  await run();
  await run();
  assert.equal(server.clientPorts.size, 2);
});

Deno.test("withFlag() names the configured flag that the error of the kubelet mentions", async () => {
  const { config } = await testConfig();
  const kubelet = { ...config.machine.kubelet, extraArgs: { "node-ip": "10.9.0.1" } };
  const machine = { ...config.machine, kubelet } as typeof config.machine;
  const error = new Error('container kubelet exited with code 1: bad --node-ip "10.9.0.1"');
  assert.equal(
    (withFlag(error, { machine }) as Error).message,
    `${error.message}; fix "node-ip" in machine.kubelet.extraArgs with ` +
      '"talosctl edit machineconfig"',
  );
  assert.equal(withFlag(error, config), error);
});
