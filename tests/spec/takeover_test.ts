/** Tests add-on ownership and the takeover from Talos against a real API server. */
// @size ci
import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import type { MachineConfig, PlannedChange } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { addMember, removeMember } from "$lib/etcd/mod.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { belongsToTalos, fieldAt, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { TalosBinding } from "../../cmd/machined/kubernetes/approval/talos_binding.ts";
import { UserManifest } from "../../cmd/machined/kubernetes/manifests/apply.ts";
import { blockedChanges } from "../../cmd/machined/kubernetes/manifests/blocked_changes.ts";
import { bootstrapToken } from "../../cmd/machined/kubernetes/manifests/cluster.ts";
import { blockedByOwners } from "../../cmd/machined/kubernetes/manifests/host.ts";
import {
  type AddonCluster,
  applyTakeover,
  finishTakeover,
  restoreTakeover,
  takeoverStatus,
} from "../../cmd/machined/kubernetes/manifests/takeover.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { ManifestEffect } from "../../cmd/machined/trial/manifest_effect.ts";
import { configMap, object, secret } from "./manifest_cluster.ts";
import { TakeoverCluster } from "./takeover_cluster.ts";

const { signal } = new AbortController();
const POD = ".spec.template.spec";
const DNS = `${POD}.containers[name="coredns"]`;
const ALL = ["kube-flannel", "kube-proxy", "coredns"];

async function run<T>(
  cluster: TakeoverCluster,
  phase: (cluster: AddonCluster, signal: AbortSignal) => Promise<T>,
): Promise<T> {
  using opened = cluster.open();
  return await phase(opened, signal);
}

/**
 * etcd derives a member's ID from its peer URL and the current second, and refuses the ID of a
 * removed member. So each member gets its own port.
 */
let nextPeerPort = 2380;

/** Adds an etcd member until the disposal. */
async function otherMember({ plane }: TakeoverCluster): Promise<AsyncDisposable> {
  using etcd = plane.etcdClient();
  const peerUrl = `https://127.0.0.9:${nextPeerPort++}`;
  const { member } = await addMember(etcd, peerUrl, { learner: true });
  return {
    async [Symbol.asyncDispose]() {
      using etcd = plane.etcdClient();
      await removeMember(etcd, member.id);
    },
  };
}

/** Returns why a control plane refuses these settings. */
async function refusal(cluster: TakeoverCluster, settings: object, afterTakeover = false) {
  const { config: running } = await testConfig();
  const next = { ...running, cluster: { ...running.cluster, ...settings } } as MachineConfig;
  const terms = { isImmediate: true, afterTakeover };
  const open = () => Promise.resolve(cluster.open());
  return (await blockedByOwners(open, { running, next }, terms)).join("\n");
}

function patchContainer(cluster: TakeoverCluster, workload: KubeObject, fields: object) {
  const containers = [{ name: workload.metadata.name, ...fields }];
  return cluster.patch(workload, { spec: { template: { spec: { containers } } } }, "strategic");
}

async function talosOwned(cluster: TakeoverCluster): Promise<string[]> {
  const objects = await Promise.all(cluster.ours.map((one) => cluster.read(one)));
  return objects.filter(belongsToTalos).map((one) => `${one?.kind} ${one?.metadata.name}`);
}

const NEW_IMAGE = { coreDNS: { image: "example.org/dns:2" } };
const NEW_FLAG = { proxy: { extraArgs: { v: "3" } } };

/** The only two changes that flannel 0.13 to 0.28 makes, both to the status of its own Node. */
const FLANNEL_PATCHES = [
  { metadata: { annotations: { "flannel.alpha.coreos.com/backend-type": "vxlan" } } },
  { status: { conditions: [{ type: "NetworkUnavailable", status: "False" }] } },
];

const CASES: Record<string, (cluster: TakeoverCluster) => Promise<void>> = {
  async "before the takeover, Talos' flannel can update its Node but not label it"(cluster) {
    const metadata = { labels: { "kubernetes.io/os": "linux" } };
    for (const name of ["own", "other"]) {
      await cluster.create(object("v1", "Node", name, { metadata }));
    }
    using flannel = await cluster.flannelClient("own");
    const patch = (name: string, change: object) =>
      flannel.patch(TYPES.nodes, { name, subresource: "status" }, change, { kind: "strategic" });
    const setRole = () => {
      const labels = { "node-role.kubernetes.io/control-plane": crypto.randomUUID() };
      return patch("own", { metadata: { labels } });
    };
    // The API server takes a moment to notice that roles and policies have changed.
    await eventually(setRole);
    await cluster.applyOnNode(...cluster.ours);
    await eventually(() => assert.rejects(setRole, /flannel may not change the labels/));
    for (const change of FLANNEL_PATCHES) {
      await patch("own", change);
      await assert.rejects(patch("other", change), /flannel may only change its own node/);
    }
  },

  async "a node doesn't change Talos' add-ons"(cluster) {
    const read = () => Promise.all(cluster.shared.map((one) => cluster.read(one)));
    const before = await read();
    assert.deepEqual(await cluster.applyOnNode(...cluster.ours), []);
    assert.deepEqual(await read(), before);
  },

  async "only a bootstrap token without our group is completed"(cluster) {
    const [token] = bootstrapToken(cluster.plane.sources.root) as [KubeObject];
    await cluster.createLikeTalos(token);
    const before = await cluster.read(token);
    await cluster.applyOnNode(token);
    assert.deepEqual(await cluster.read(token), before);
    await cluster.patch(token, { data: { "auth-extra-groups": null } });
    await cluster.applyOnNode(token);
    assert.deepEqual((await cluster.read(token))?.["data"], token["data"]);
  },

  async "a Talos member blocks changes, the takeover and the binding's removal"(cluster) {
    const roleRef = { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: "view" };
    const name = "system-bootstrap-approve-node-client-csr";
    const binding = object("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", name, { roleRef });
    await cluster.createLikeTalos(binding);
    const removeBinding = () =>
      run(
        cluster,
        ({ kube, etcd, identify }) =>
          new TalosBinding(identify).tryRemove(kube, () => etcd, signal),
      );
    {
      await using _ = await otherMember(cluster);
      assert.match(
        await refusal(cluster, NEW_IMAGE, true),
        /coredns"\]\.image in .* runs Talos; /,
      );
      await assert.rejects(run(cluster, applyTakeover), /runs Talos/);
      assert.match(await removeBinding() ?? "", /runs Talos/);
      cluster.otherMembers = "unknown";
      assert.match(await removeBinding() ?? "", /may be running Talos/);
      assert.ok(await cluster.read(binding));
    }
    assert.equal(await removeBinding(), undefined);
    assert.equal(await cluster.read(binding), undefined);
  },

  async "a member of ours doesn't block the takeover after it is switched off"(cluster) {
    await using _ = await otherMember(cluster);
    for (const system of ["ours", "unknown"] as const) {
      cluster.otherMembers = system;
      assert.equal((await run(cluster, takeoverStatus)).obstacle, "");
    }
  },

  async "before the takeover, only changes that Talos' objects lack are refused"(cluster) {
    assert.match(await refusal(cluster, NEW_IMAGE), /run "talosctl takeover" first$/);
    assert.match(await refusal(cluster, NEW_FLAG), /command in DaemonSet kube-system\/kube-proxy /);
    assert.equal(await refusal(cluster, NEW_FLAG, true), "");
    for (
      const settings of [
        { coreDNS: { image: "talos/coredns" } },
        { coreDNS: { disabled: true } },
        { controlPlane: { endpoint: "https://example.org:6443" } },
      ]
    ) assert.equal(await refusal(cluster, settings), "", JSON.stringify(settings));
  },

  async "the takeover leaves the same objects as a new cluster has"(cluster) {
    assert.deepEqual((await run(cluster, takeoverStatus)).names, ALL);
    assert.deepEqual(await run(cluster, applyTakeover), []);
    await run(cluster, finishTakeover);
    assert.deepEqual((await run(cluster, takeoverStatus)).names, []);
    const content = async () =>
      (await cluster.copies()).map((copy) =>
        [".metadata.labels", ".spec", ".data", ".rules"].map((path) => fieldAt(copy, path))
      );
    const takenOver = await content();
    for (const one of cluster.ours) await cluster.delete(one);
    await cluster.applyOnNode(...cluster.ours);
    assert.deepEqual(takenOver, await content());
  },

  async "settings take effect after the takeover, also after Talos' upgrade-k8s"(cluster) {
    const containers = [{ name: "coredns", image: "talos/newer" }];
    const deployment = cluster.object("Deployment", "coredns");
    const type = (await cluster.kube.typeOf("apps/v1", "Deployment"))!;
    const upgrade = { kind: "strategic", manager: "talosctl-linux-amd64" } as const;
    const patch = { spec: { template: { spec: { containers } } } };
    await cluster.kube.patch(type, deployment.metadata, patch, upgrade);
    await run(cluster, applyTakeover);
    assert.equal(await refusal(cluster, { ...NEW_IMAGE, ...NEW_FLAG }), "");
    cluster.config = { ...cluster.config, coreDNSImage: "new" };
    assert.deepEqual(await cluster.applyOnNode(...cluster.ours), []);
    assert.equal(await cluster.field("Deployment", "coredns", `${DNS}.image`), "new");
    assert.deepEqual(await talosOwned(cluster), []);
  },

  async "Talos 1.13's objects are left alone, taken over and restored, too"(cluster) {
    await cluster.resetWithInventory();
    const before = await cluster.copies();
    await cluster.applyOnNode(...cluster.ours);
    assert.deepEqual(await cluster.copies(), before);
    assert.deepEqual(await run(cluster, applyTakeover), []);
    assert.deepEqual(await talosOwned(cluster), []);
    const image = await cluster.field("Deployment", "coredns", `${DNS}.image`);
    assert.equal(image, cluster.config.coreDNSImage);
    await run(cluster, restoreTakeover);
    assert.deepEqual(await cluster.copies(), before);
  },

  async "the takeover and later applies keep the user's edits"(cluster) {
    const dns = cluster.object("Deployment", "coredns");
    const tolerations = [{ key: "mine", operator: "Exists" }];
    await cluster.patch(cluster.object("ConfigMap", "coredns"), { data: { Corefile: "mine" } });
    await cluster.patch(dns, { spec: { replicas: 5, template: { spec: { tolerations } } } });
    const env = [{ name: "TUNING", value: "2" }];
    await patchContainer(cluster, dns, { env, resources: { limits: null } });
    const command = ["kube-proxy", "--metrics-bind-address=$(POD_IP)"];
    await patchContainer(cluster, cluster.object("DaemonSet", "kube-proxy"), { command });
    const kept = await run(cluster, applyTakeover);
    assert.ok(kept.includes("ConfigMap kube-system/coredns keeps .data.Corefile"), kept.join());
    await cluster.applyOnNode(...cluster.ours);
    const live = await cluster.read(dns);
    const paths = [".spec.replicas", `${POD}.tolerations`, `${DNS}.env`, `${DNS}.resources.limits`];
    assert.deepEqual(paths.map((path) => fieldAt(live, path)), [5, tolerations, env, undefined]);
    assert.equal(fieldAt(live, `${DNS}.image`), cluster.config.coreDNSImage);
    assert.equal(await cluster.field("ConfigMap", "coredns", ".data.Corefile"), "mine");
    const proxy = `${POD}.containers[name="kube-proxy"]`;
    assert.ok(await cluster.field("DaemonSet", "kube-proxy", `${proxy}.env[name="POD_IP"]`));
    assert.match(
      await refusal(cluster, NEW_FLAG),
      /command in .* because another client has edited/,
    );
    assert.equal(await refusal(cluster, NEW_IMAGE), "");
  },

  async "the status names what a takeover changes, except for edits that it keeps"(cluster) {
    const proxy = cluster.object("DaemonSet", "kube-proxy");
    const command = ["/usr/local/bin/kube-proxy", "--proxy-mode=iptables"];
    const containers = [{ name: "kube-proxy", image: "talos/kube-proxy", command }];
    const { selector, template } = proxy["spec"] as { selector: object; template: object };
    await cluster.delete(proxy);
    await cluster.createLikeTalos({
      ...proxy,
      spec: { selector, template: { ...template, spec: { containers } } },
    });
    const changes = async () => (await run(cluster, takeoverStatus)).changes.join("\n");
    const before = await changes();
    for (const name of ALL) {
      assert.match(before, new RegExp(`^${name}: changes the image from talos/${name} to `, "m"));
    }
    assert.match(before, /^kube-proxy: removes --proxy-mode=iptables from the command$/m);
    assert.match(before, /^kube-proxy: adds .*--proxy-mode=nftables to the command$/m);
    assert.match(before, /^kube-flannel: removes the container install$/m);
    assert.match(before, /^coredns: changes the pods' tolerations(, env)?$/m);
    assert.match(before, /^replaces Corefile in ConfigMap coredns$/m);

    await patchContainer(cluster, cluster.object("Deployment", "coredns"), { image: "mine" });
    await cluster.patch(cluster.object("ConfigMap", "coredns"), { data: { Corefile: "mine" } });
    assert.doesNotMatch(await changes(), /coredns: changes the image|Corefile/);
  },

  async "a repeated takeover is restored exactly, including the fields' owners"(cluster) {
    await cluster.patch(cluster.object("Deployment", "coredns"), { spec: { replicas: 5 } });
    const before = await cluster.copies();
    const { changes } = await run(cluster, takeoverStatus);
    await run(cluster, applyTakeover);
    const status = { names: ALL, obstacle: "", interrupted: true, changes: [] };
    assert.deepEqual(await run(cluster, takeoverStatus), status);
    await run(cluster, applyTakeover);
    await run(cluster, restoreTakeover);
    await cluster.applyOnNode(...cluster.ours);
    assert.deepEqual(await cluster.copies(), before);
    await run(cluster, finishTakeover);
    assert.deepEqual(await run(cluster, takeoverStatus), {
      ...status,
      interrupted: false,
      changes,
    });
    await run(cluster, applyTakeover);
    assert.deepEqual(await talosOwned(cluster), []);
  },

  async "the takeover skips the user's manifests and a CNI with flannel's names"(cluster) {
    cluster.userObjects = [cluster.object("ConfigMap", "coredns")];
    const subjects = [{ kind: "ServiceAccount", name: "flannel", namespace: "custom" }];
    await cluster.patch(cluster.object("ClusterRoleBinding", "flannel"), { subjects });
    await run(cluster, applyTakeover);
    assert.deepEqual(await talosOwned(cluster), [
      "ClusterRole flannel",
      "ClusterRoleBinding flannel",
      "ServiceAccount flannel",
      "ConfigMap kube-flannel-cfg",
      "DaemonSet kube-flannel",
      "ConfigMap coredns",
    ]);
  },

  async "Talos' dual-stack DNS Service keeps both addresses"(cluster) {
    const service = cluster.object("Service", "kube-dns");
    const clusterIPs = [cluster.config.dnsServiceIP, "fd00:96::a"];
    const families = { ipFamilies: ["IPv4", "IPv6"], ipFamilyPolicy: "RequireDualStack" };
    await cluster.delete(service);
    const spec = { ...service["spec"] as object, clusterIPs, ...families };
    await cluster.createLikeTalos({ ...service, spec });
    cluster.config = { ...cluster.config, dnsServiceIPv6: "fd00:96::a" };
    await run(cluster, applyTakeover);
    await cluster.applyOnNode(...cluster.ours);
    assert.deepEqual(await cluster.field("Service", "kube-dns", ".spec.clusterIPs"), clusterIPs);
    assert.deepEqual(await talosOwned(cluster), []);
  },

  async "a manifest's change is reported only if its own field is held back"(cluster) {
    const blocked = async (before: KubeObject, after: KubeObject) => {
      const find = () =>
        run(
          cluster,
          (opened) => blockedChanges(opened, { before: [before], after: [after] }, signal),
        );
      const lines = await find();
      await cluster.applyOnNode(after);
      assert.deepEqual(await find(), lines);
      await cluster.applyOnNode(before);
      return lines.join();
    };
    const first = secret("held", { a: "1", b: "1" });
    await cluster.applyOnNode(first);
    await cluster.patch(first, { stringData: { a: "rotated" } });
    assert.equal(await blocked(first, secret("held", { a: "1", b: "2" })), "");
    assert.match(await blocked(first, secret("held", { a: "2", b: "1" })), /change \.data\.a in /);
    assert.equal(await blocked(first, secret("held", { a: "rotated", b: "1" })), "");
    const inline = configMap("inline", { a: "1", b: "1" });
    await cluster.createLikeTalos(inline);
    const line = await blocked(inline, configMap("inline", { a: "1", c: "1" }));
    assert.match(line, /\.data\.b, \.data\.c in .* because Talos created the object; /);
  },

  async "a trial fails when a new manifest conflicts with an existing object"(cluster) {
    await cluster.create(configMap("older", { a: "mine" }));
    await using world = new ControllerHarness([]);
    const host = { runtime: { state: world.state }, config: { running: {} } } as never;
    const trial = new ManifestEffect(host, () => Promise.resolve(cluster.open()));
    const plan = [{ path: ["cluster", "extraManifests", 0] }] as unknown as PlannedChange[];
    await trial.measure(plan, false);
    const check = () => trial.regressions({ services: ["etcd"], node: "a" }, signal);
    await world.put(UserManifest, "fits", [configMap("older", { b: "1" })]);
    assert.deepEqual(await check(), []);
    await world.put(UserManifest, "fits", [configMap("older", { a: "1" })]);
    const [regression] = await check();
    assert.match(regression?.text ?? "", /^cannot change \.data\.a in ConfigMap default\/older /);
    assert.ok(regression?.isFinal);
  },

  async "a trial waits for the API server, and fails if Talos' add-on ignores the change"(cluster) {
    const { config } = await testConfig();
    const running = { value: { config } };
    let isBusy = true;
    const open = () =>
      isBusy ? Promise.reject(new Error("timed out")) : Promise.resolve(cluster.open());
    const trial = new ManifestEffect({ config: { running } } as never, open);
    await trial.measure([], false);
    const check = () => trial.regressions({ services: ["etcd"], node: "a" }, signal);
    assert.deepEqual(await check(), []);
    running.value = { config: { ...config, cluster: { ...config.cluster, ...NEW_IMAGE } } };
    const [waiting] = await check();
    assert.match(waiting?.text ?? "", /cannot check the manifests: timed out/);
    assert.ok(!waiting?.isFinal);
    isBusy = false;
    const [regression] = await check();
    assert.match(regression?.text ?? "", /\.image in .* because Talos still manages the object/);
    assert.ok(regression?.isFinal);
    await run(cluster, applyTakeover);
    assert.deepEqual(await check(), []);
  },
};

testsWith("etcd", "kube-apiserver")("the add-ons have one owner", async (test) => {
  const dualStack = { "service-cluster-ip-range": "10.96.0.0/12,fd00:96::/112" };
  await using plane = await RealControlPlane.start(dualStack);
  using cluster = new TakeoverCluster(plane);
  for (const [title, check] of Object.entries(CASES)) {
    await test.step(title, async () => {
      await cluster.reset();
      await check(cluster);
    });
  }
});
