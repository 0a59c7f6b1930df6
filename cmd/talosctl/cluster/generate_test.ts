import assert from "node:assert/strict";
import {
  createSecrets,
  generateConfigs,
  type GenerateInput,
  hasNetworkPolicies,
  parseConfig,
  parsePatch,
  validateConfig,
} from "$lib/config/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { policyWarning } from "./containers/network_policies.ts";
import { generate, readGenerated } from "./generate.ts";
import { DEFAULT_NETWORK, planNetwork } from "./network.ts";
import type { NodeState } from "./state.ts";

const NODE: NodeState = {
  name: "c-master-1",
  type: "controlplane",
  address: "127.0.0.2",
  ip: "10.0.2.15",
  uuid: "",
  cpus: 2,
  memoryBytes: 0,
  diskBytes: 0,
};
const NETWORK = planNetwork(DEFAULT_NETWORK);
const ENDPOINT = "https://127.0.0.2:6443";
const PEM = { ca: "-----BEGIN A", crt: "-----BEGIN B", key: "-----BEGIN C" };

Deno.test("generate() allows workloads on a single control plane, and applies the patch", async () => {
  const patch = parsePatch(
    '[{"op": "add", "path": "/machine/registries/config", ' +
      '"value": {"r:5000": {"tls": {"insecureSkipVerify": true}}}}]',
  );
  const options = { name: "c", network: NETWORK, config: { debug: true }, patch };
  const { configs } = await generate(options, [NODE], ENDPOINT, ["pti=auto"]);
  const config = configs.get(NODE.name) ?? "";
  const { raw, errors } = parseConfig(config);
  assert.deepEqual(errors, []);
  assert.equal(raw?.debug, true);
  assert.equal(raw?.cluster?.allowSchedulingOnMasters, true);
  assert.equal(raw?.cluster?.controlPlane?.endpoint, "https://127.0.0.2:6443");
  assert.deepEqual(raw?.machine?.install?.extraKernelArgs, ["pti=auto"]);
  assert.equal(raw?.machine?.registries?.config?.["r:5000"]?.tls?.insecureSkipVerify, true);
});

Deno.test("generate() rejects an invalid patch and names the field", async () => {
  const patch = parsePatch(
    '[{"op": "replace", "path": "/cluster/controlPlane/endpoint", "value": ""}]',
  );
  await assert.rejects(
    generate({ name: "c", network: NETWORK, config: {}, patch }, [NODE], ENDPOINT, []),
    /Cannot use --config-patch: [\s\S]*endpoint/,
  );
});

Deno.test("readGenerated() reads the files of gen config and applies the patch", async () => {
  const folder = await Deno.makeTempDir();
  const secrets = await createSecrets({ now: new Date() });
  const endpoint = "https://k:6443";
  const { controlplane } = generateConfigs({ clusterName: "c", endpoint, secrets });
  await Deno.writeTextFile(`${folder}/controlplane.yaml`, controlplane);
  const talosconfig = addContext(Talosconfig.empty(), "c", contextOf(PEM)).toString();
  await Deno.writeTextFile(`${folder}/talosconfig`, talosconfig);
  const patch = parsePatch('[{"op": "replace", "path": "/debug", "value": true}]');
  const { configs, credentials } = await readGenerated(folder, { patch }, [NODE]);
  assert.equal(configs.get(NODE.name), controlplane.replace("debug: false", "debug: true"));
  assert.deepEqual(credentials, PEM);
  await assert.rejects(
    readGenerated(folder, { patch }, [{ ...NODE, type: "init" }]),
    /Cannot read ".*init.yaml": no such file/,
  );
  await Deno.remove(folder, { recursive: true });
});

Deno.test("readGenerated() refuses control planes of Talos 0.8, which would not start Kubernetes", async () => {
  const folder = await Deno.makeTempDir();
  const secrets = await createSecrets({ now: new Date() });
  const { aggregatorCa: _, serviceAccountKey: __, ...former } = secrets;
  const { controlplane } = generateConfigs({
    clusterName: "c",
    endpoint: ENDPOINT,
    secrets: former,
  });
  await Deno.writeTextFile(`${folder}/controlplane.yaml`, controlplane);
  await assert.rejects(
    readGenerated(folder, { patch: [] }, [NODE]),
    /controlplane\.yaml": cluster\.aggregatorCA or .* without --talos-version$/,
  );
  await Deno.remove(folder, { recursive: true });
});

Deno.test("generate() creates the aggregator CA and the service account key even with --talos-version v0.8", async () => {
  const options = { name: "c", network: NETWORK, config: { talosVersion: "v0.8" }, patch: [] };
  const { configs } = await generate(options, [NODE], ENDPOINT, []);
  const { cluster } = parseConfig(configs.get(NODE.name) ?? "").config!;
  assert.ok(cluster.aggregatorCA?.key && cluster.serviceAccount?.key);
});

Deno.test("generate() gives several machines the same secrets and different names", async () => {
  const worker: NodeState = { ...NODE, name: "c-worker-1", type: "join", address: "127.0.0.3" };
  const options = { name: "c", network: NETWORK, config: {}, patch: [] };
  const { configs } = await generate(options, [NODE, worker], "https://10.0.2.2:7443", []);
  const [master, joining] = [NODE, worker].map(({ name }) => {
    const { config, errors } = parseConfig(configs.get(name) ?? "");
    assert.deepEqual(errors, []);
    assert.equal(config?.machine.network?.hostname, name);
    assert.equal(config?.cluster.controlPlane.endpoint, "https://10.0.2.2:7443");
    return config!;
  });
  assert.ok(master && joining);
  assert.equal(master.cluster.allowSchedulingOnMasters ?? false, false);
  assert.equal(joining.cluster.etcd, undefined);
  assert.equal(joining.machine.type, "worker");
  assert.deepEqual(joining.machine.ca, { crt: master.machine.ca?.crt, key: "" });
  assert.equal(joining.machine.token, master.machine.token);
  assert.equal(joining.cluster.token, master.cluster.token);
  assert.deepEqual(joining.machine.certSANs, ["127.0.0.3"]);
  assert.deepEqual(master.machine.certSANs, ["127.0.0.1", "127.0.0.2"]);
});

Deno.test("generate() sets the housekeeping interval of all kubelets to 30 s", async () => {
  const worker: NodeState = { ...NODE, name: "c-worker-1", type: "join", address: "127.0.0.3" };
  const options = { name: "c", network: NETWORK, config: {}, patch: [] };
  const { configs } = await generate(options, [NODE, worker], "https://10.0.2.2:7443", []);
  for (const text of configs.values()) {
    const { kubelet } = parseConfig(text).config!.machine;
    assert.deepEqual(kubelet?.extraArgs, { "housekeeping-interval": "30s" });
  }
});

Deno.test("generate() gives control planes long time limits, and a single one no leader election", async () => {
  const second: NodeState = { ...NODE, name: "c-master-2", address: "127.0.0.3" };
  const clusterOf = async (nodes: readonly NodeState[]) => {
    const options = { name: "c", network: NETWORK, config: {}, patch: [] };
    const { configs } = await generate(options, nodes, "https://10.0.2.2:7443", []);
    return parseConfig(configs.get(NODE.name) ?? "").config?.cluster;
  };
  const shared = await clusterOf([NODE, second]);
  assert.equal(shared?.etcd?.extraArgs?.["election-timeout"], "5000");
  const alone = await clusterOf([NODE]);
  assert.equal(alone?.etcd?.extraArgs?.["election-timeout"], undefined);
  assert.deepEqual(alone?.apiServer?.extraArgs, { "request-timeout": "5m0s" });
  for (const component of ["controllerManager", "scheduler"] as const) {
    assert.equal(shared?.[component]?.extraArgs?.["leader-elect-lease-duration"], "180s");
    assert.deepEqual(alone?.[component]?.extraArgs, { "leader-elect": "false" });
  }
});

Deno.test("generate() gives the virtual IP only to control planes, and the name servers also to workers", async () => {
  const worker: NodeState = { ...NODE, name: "c-worker-1", type: "join", address: "127.0.0.3" };
  const network = planNetwork({
    cidr: "10.5.0.0/24",
    mtu: 1400,
    nameservers: ["10.5.0.3", "1.1.1.1"],
    useVip: true,
  });
  const node = { ...NODE, ip: "10.5.0.15" };
  const options = { name: "c", network, config: {}, patch: [] };
  const { configs } = await generate(options, [node, worker], "https://10.5.0.50:6443", []);
  const [master, joining] = [node, worker].map(({ name }) => {
    const parsed = parseConfig(configs.get(name) ?? "");
    assert.deepEqual(validateConfig(parsed, { mode: "metal" }).errors, []);
    return parsed.config?.machine.network;
  });
  assert.deepEqual(master?.interfaces, [{
    interface: "eth0",
    cidr: "10.5.0.15/24",
    mtu: 0,
    vip: { ip: "10.5.0.50" },
    routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.2" }],
  }]);
  assert.equal(joining?.interfaces, undefined);
  assert.deepEqual(joining?.nameservers, ["10.5.0.3", "1.1.1.1"]);
});

Deno.test("generate() enforces NetworkPolicies where it can, and otherwise warns", async () => {
  const outcome = async (config: Partial<GenerateInput>, policyFault?: string) => {
    const options = { name: "c", network: NETWORK, config, patch: [], policyFault };
    const text = (await generate(options, [NODE], ENDPOINT, [])).configs.get(NODE.name)!;
    const warns = policyWarning(policyFault, [text]) !== undefined;
    return { enforces: hasNetworkPolicies(parseConfig(text).config!), warns };
  };
  const custom = { cni: { name: "custom", urls: ["https://cni.example/a.yaml"] } };
  assert.deepEqual(await outcome({}), { enforces: true, warns: false });
  assert.deepEqual(await outcome({}, "no nft_queue"), { enforces: false, warns: true });
  assert.deepEqual(await outcome(custom, "no nft_queue"), { enforces: false, warns: false });
  assert.deepEqual(await outcome({ talosVersion: "v0.9" }), { enforces: false, warns: false });
});
