/**
 * Tests a cluster with one control plane node: its start, as described in "Control Plane" of the
 * documentation, and its workloads. Each test continues with the cluster of the previous one.
 */
// @size all, long
import assert from "node:assert/strict";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { createClient } from "@connectrpc/connect";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { splitImageName } from "../../mkimage/oci/image.ts";
import { RegistryClient } from "../../mkimage/registry/client.ts";
import type { Needs } from "../support/boot_test_case.ts";
import {
  bootstrap,
  type Cluster,
  clusterTest,
  NODE_NAME,
  startCluster,
  untilHealthy,
} from "../support/kubernetes.ts";
import { forwardPort, openPorts, plaintextResponse, tlsVersion } from "../support/listeners.ts";
import { BOOT_MS, builtManifest, textOf } from "../support/node.ts";
import { NfsServer } from "../support/nfs_server.ts";
import {
  containersOf,
  respondingPods,
  testMounts,
  untilWorkloadReady,
  volumeObjects,
  WORKLOAD,
} from "../support/workload.ts";

const STATIC_PODS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const MANIFESTS = [
  "00-kubelet-bootstrapping-token",
  "01-csr-node-bootstrap",
  "01-csr-renewal-role-binding",
  "01-node-deletion",
  "01-node-probes",
  "05-flannel",
  "10-kube-proxy",
  "11-core-dns",
  "11-core-dns-svc",
  "11-kube-config-in-cluster",
  "12-kubernetes-version",
];

/** Directory of the kubelet's static pods. */
const MANIFESTS_PATH = "/etc/kubernetes/manifests";

let cluster: Cluster;
let nfs: NfsServer | undefined;

/** Declares a cluster test that by default runs for every value of `TEST_SIZE`. */
function releaseTest(name: string, fn: () => Promise<void>, needs: Needs = {}): void {
  clusterTest(name, fn, { size: "every", ...needs });
}

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
  await nfs?.[Symbol.asyncDispose]();
});

/** Returns the cells of a table without its header. */
function rows(table: string): string[][] {
  return table.trimEnd().split("\n").slice(1).map((line) => line.trim().split(/ {2,}/));
}

/** Returns the IDs that `talosctl get` lists. */
async function ids(kind: string): Promise<string[]> {
  return rows(await cluster.talosctl.print(["get", kind])).map((row) => row[3] ?? "");
}

/**
 * Returns the time of a service's first event that matches `pattern`, as Unix time in milliseconds.
 */
async function eventTime(id: string, pattern: RegExp): Promise<number> {
  const { messages } = await cluster.node.machine.serviceList({});
  const events = messages[0]?.services.find((service) => service.id === id)?.events?.events ?? [];
  const event = events.find(({ msg, state }) => pattern.test(`${state}: ${msg}`));
  assert.ok(event?.ts, `${id} never logged ${pattern}: ${events.map(({ msg }) => msg).join("; ")}`);
  return Number(event.ts.seconds) * 1000 + event.ts.nanos / 1e6;
}

// deno-lint-ignore no-explicit-any
function condition(object: any, type: string): { status: string; at: number } {
  // deno-lint-ignore no-explicit-any
  const found = object.status.conditions.find((one: any) => one.type === type);
  return { status: found?.status, at: Date.parse(found?.lastTransitionTime) };
}

releaseTest("before the bootstrap, etcd waits and the kubelet is running", async () => {
  cluster = await startCluster({ images: ["agnhost"], hasVolumeDisk: true });
  await cluster.node.ready();
  await cluster.until(async () => {
    const services = rows(await cluster.talosctl.print(["services"]));
    const state = (id: string) => services.find((row) => row[1] === id)?.slice(2, 4).join(" ");
    assert.equal(state("etcd"), "Preparing ?");
    assert.equal(state("kubelet"), "Running OK");
  }, BOOT_MS);
  assert.deepEqual(await ids("staticpods"), []);
}, { startsMachine: true });

releaseTest("the cluster is healthy after the bootstrap, checked from outside", async () => {
  await bootstrap(cluster);
  const output = await untilHealthy(cluster);
  assert.match(output, /waiting for coredns to report ready: OK/);
}, { startsMachine: true });

releaseTest("the cluster is healthy, checked by the node itself", async () => {
  const { code, stdout, stderr } = await cluster.talosctl.run([
    ...["health", "--verbose", "--control-plane-nodes", "10.0.2.15"],
  ]);
  assert.equal(code, 0, stderr);
  assert.match(stdout + stderr, /waiting for coredns to report ready: OK/);
});

releaseTest("the boot steps run in the documented order", async () => {
  const { kubectl, node } = cluster;
  const registered = await kubectl.get("node", NODE_NAME);
  const { items: [dns] } = await kubectl.get("-n", "kube-system", "pods", "-l", "k8s-app=kube-dns");
  const { items: tokens } = await kubectl.get(
    ...["-n", "kube-system", "secrets", "--field-selector", "type=bootstrap.kubernetes.io/token"],
  );
  const modified: Record<string, number> = {};
  for await (const { relativeName, modified: at } of node.machine.list({ root: MANIFESTS_PATH })) {
    modified[relativeName] = Number(at) * 1000;
  }
  const apiServer = ["kube-apiserver is started", modified["talos-kube-apiserver.yaml"]!] as const;
  const scheduled = ["pods are scheduled", condition(dns, "PodScheduled").at] as const;
  const second = (at: number) => Math.floor(at / 1000);
  for (
    const steps of [
      [
        ["the kubelet runs", await eventTime("kubelet", /^Running/)],
        ["etcd is healthy", await eventTime("etcd", /Health check passed/)],
        apiServer,
        ["kube-scheduler is started", modified["talos-kube-scheduler.yaml"]!],
        ["the join token is created", Date.parse(tokens[0].metadata.creationTimestamp)],
        scheduled,
        ["DNS answers", condition(dns, "Ready").at],
      ],
      // The kubelet has a client certificate from the start, so the node does not need the
      // bootstrap token.
      [
        apiServer,
        ["the node is registered", Date.parse(registered.metadata.creationTimestamp)],
        scheduled,
      ],
    ] as const
  ) {
    for (const [i, [what, at]] of steps.entries()) {
      const [before, earlier] = steps[Math.max(0, i - 1)]!;
      assert.ok(
        second(earlier) <= second(at),
        `${what} (${at}) came before ${before} (${earlier})`,
      );
    }
  }
});

releaseTest("resources list the manifests, the static pods and their status", async () => {
  const { talosctl } = cluster;
  assert.deepEqual(await ids("manifests"), MANIFESTS);
  assert.deepEqual(await ids("sp"), STATIC_PODS);
  // On a busy host, a readiness probe can fail once.
  await cluster.until(async () => {
    const statuses = rows(await talosctl.print(["get", "staticpodstatus"]));
    assert.deepEqual(
      statuses.map((row) => [row[3], row[5]]),
      STATIC_PODS.map((name) => [`kube-system/${name}-${NODE_NAME}`, "True"]),
    );
  });
  const applied = await talosctl.print(["get", "manifeststatus", "-o", "yaml"]);
  for (const id of MANIFESTS) assert.ok(applied.includes(`- ${id}\n`), id);
});

releaseTest(
  "every kube-system pod runs the image digest that the registry serves, and none crashes repeatedly",
  async () => {
    const { kubectl, served: { registry } } = cluster;
    using client = new RegistryClient(registry.endpoint, registry.ca);
    const { items } = await kubectl.get("-n", "kube-system", "pods");
    assert.equal(items.length, 7);
    for (const { metadata, status } of items) {
      for (const { image, imageID, restartCount } of status.containerStatuses) {
        const { host, repository, tag } = splitImageName(image);
        const digest = await client.digestOf(repository, tag);
        assert.equal(imageID, `${host}/${repository}@${digest}`, metadata.name);
        // On a busy host, a liveness probe can restart a container once.
        assert.ok(restartCount < 2, `${metadata.name} was restarted ${restartCount} times`);
      }
    }
  },
);

releaseTest("the Node object has the kernel and the release of the image's manifest", async () => {
  const { kernel, version } = await builtManifest();
  const { status: { nodeInfo } } = await cluster.kubectl.get("node", NODE_NAME);
  assert.equal(nodeInfo.kernelVersion, kernel);
  assert.equal(nodeInfo.osImage, `Talos (${version})`);
  assert.equal(nodeInfo.kubeletVersion, `v${KUBERNETES_VERSION}`);
  assert.match(nodeInfo.containerRuntimeVersion, /^containerd:\/\/v?2\.3\./);
});

/** Skips validation: an emulated API server needs over a minute for its OpenAPI document. */
function apply(items: readonly unknown[]): Promise<void> {
  const args = ["apply", "--server-side", "--validate=false", "-f", "-"];
  const list = JSON.stringify({ apiVersion: "v1", kind: "List", items });
  return cluster.until(async () => void await cluster.kubectl.print(args, list));
}

releaseTest("a pod reaches a Deployment through the name of its Service", async () => {
  await apply(WORKLOAD);
  await untilWorkloadReady(cluster);
  await cluster.until(async () => {
    const { items } = await cluster.kubectl.get("pods", "-l", "app=web");
    // deno-lint-ignore no-explicit-any
    const names = items.map((pod: any) => pod.metadata.name).toSorted();
    assert.equal(names.length, 2);
    assert.deepEqual(
      (await respondingPods(cluster, "web.default.svc.cluster.local")).toSorted(),
      names,
    );
  });
});

releaseTest("kubectl shows the log of a pod and runs a program in it", async () => {
  const { kubectl } = cluster;
  await cluster.until(async () => {
    assert.match(await kubectl.print(["logs", "-l", "app=web"]), /GET \/hostname/);
    const suffixes = await kubectl.print(["exec", "client", "--", "/agnhost", "dns-suffix"]);
    assert.match(suffixes, /default\.svc\.cluster\.local/);
  });
});

function read(path: string): Promise<string> {
  return textOf(cluster.node.machine.read({ path }));
}

releaseTest("all ports that are open to the network use TLS", async () => {
  const { node } = cluster;
  const ports = openPorts(await read("/proc/net/tcp"), await read("/proc/net/tcp6"));
  assert.deepEqual(ports, [2379, 2380, 6443, 10250, 50000, 50001]);
  for (const port of ports) {
    if (![6443, 50000].includes(port)) await forwardPort(node, port);
    assert.match(await tlsVersion(node.address, port), /^TLSv1\.[23]$/, `${port}`);
    const answer = await plaintextResponse(node.address, port);
    assert.doesNotMatch(answer, /^HTTP\/1\.[01] [23]/, `${port} without TLS: ${answer}`);
  }
});

releaseTest("the registry uses TLS", async () => {
  const { port } = cluster.served.registry;
  assert.match(await tlsVersion("127.0.0.1", port), /^TLSv1\.[23]$/);
  const TLS_ALERT = 21;
  assert.equal((await plaintextResponse("127.0.0.1", port)).charCodeAt(0), TLS_ALERT);
});

releaseTest(
  "the Talos API and the Kubernetes API reject each other's certificates",
  async () => {
    const { node, kubectl } = cluster;
    const access = accessOf(await Deno.readTextFile(kubectl.kubeconfig));
    const url = `https://${node.address}:6443/api/v1/nodes`;
    for (
      const [{ crt, key }, status] of [[access.client, 200], [node.admin, 401]] as const
    ) {
      using client = Deno.createHttpClient({ caCerts: [access.ca], cert: crt, key: tlsKey(key) });
      const answer = await fetch(url, { client });
      await answer.body?.cancel();
      assert.equal(answer.status, status);
    }
    const transport = tlsTransport({
      host: node.address,
      port: 50000,
      ca: node.ca.crt,
      timeoutMs: 60_000,
      cert: access.client.crt,
      key: access.client.key,
    });
    await assert.rejects(createClient(MachineService, transport).version({}));
    transport.close();
  },
);

/** Changes the running configuration. */
async function patch(path: string, value: unknown): Promise<void> {
  const operations = JSON.stringify([{ op: "add", path, value }]);
  await cluster.talosctl.print(["patch", "mc", "--immediate", "-p", operations]);
}

releaseTest("an argument of the API server changes only its own pod", async () => {
  const { talosctl, kubectl } = cluster;
  const versions = async () => {
    const table = rows(await talosctl.print(["get", "sp"]));
    return Object.fromEntries(table.map((row) => [row[3]!, Number(row[4])]));
  };
  const before = await versions();
  await patch("/cluster/apiServer/extraArgs", { "event-ttl": "47m" });
  await cluster.until(async () => {
    const pod = await kubectl.get("-n", "kube-system", "pod", `kube-apiserver-${NODE_NAME}`);
    assert.ok(pod.spec.containers[0].command.includes("--event-ttl=47m"));
    assert.equal(condition(pod, "Ready").status, "True");
  });
  const pids = await cluster.node.machine.processes({});
  const running = pids.messages[0]?.processes.some(({ args }) => args.includes("--event-ttl=47m"));
  assert.ok(running, "no process has the argument");
  const { "kube-apiserver": bumped, ...others } = await versions();
  const { "kube-apiserver": first, ...same } = before;
  assert.ok(bumped! > first!);
  assert.deepEqual(others, same);
}, { size: "long" });

releaseTest(
  "a change of the bootstrap token restarts the kubelet, and pods keep running",
  async () => {
    const { node, kubectl } = cluster;
    const pid = async () => {
      const { messages } = await node.machine.containers({
        namespace: "system",
        driver: ContainerDriver.CONTAINERD,
      });
      return messages[0]?.containers.find(({ id }) => id === "kubelet")?.pid ?? 0;
    };
    const before = await pid();
    const started = await containersOf(cluster);
    await patch("/cluster/token", "abcdef.0123456789abcdef");
    await cluster.until(async () => {
      const now = await pid();
      assert.ok(now > 0 && now !== before);
    });
    await untilHealthy(cluster);
    await kubectl.get("-n", "kube-system", "secret", "bootstrap-token-abcdef");
    assert.deepEqual(await containersOf(cluster), started);
  },
  { size: "long" },
);

/** Returns the ID and the name of each etcd member. */
async function members(): Promise<string[][]> {
  return rows(await cluster.talosctl.print(["etcd", "members"])).map((row) => row.slice(0, 3));
}

/** Returns the UIDs of objects, which a reboot must not change. */
async function uids(): Promise<Record<string, string>> {
  const { items } = await cluster.kubectl.get("-A", "nodes,namespaces,deployments,services,pods");
  // deno-lint-ignore no-explicit-any
  return Object.fromEntries(items.map(({ kind, metadata }: any) => [
    `${kind} ${metadata.namespace} ${metadata.name}`,
    // Mirror pods of static pods get a new UID.
    kind === "Pod" && metadata.namespace === "kube-system" ? "" : metadata.uid,
  ]));
}

/** Waits until the node has deleted the objects with which it probes a change. */
async function uidsAfterProbes(): Promise<Record<string, string>> {
  let found = {};
  await cluster.until(async () => {
    found = await uids();
    assert.doesNotMatch(Object.keys(found).join(), /talos-probe/);
  }, BOOT_MS);
  return found;
}

releaseTest("a pod mounts a blank disk as an ext4 volume, and an NFS volume", async () => {
  nfs = new NfsServer();
  await apply(volumeObjects(nfs.port));
  await cluster.until(async () => {
    const ready = ["--for=condition=Ready", "--timeout=30s"];
    await cluster.kubectl.print(["wait", "-n", "kube-system", "pod/volumes", ...ready]);
  });
  for (const directory of ["ext4", "nfs", "plugins"]) {
    const output = await testMounts(cluster, `--new_file_0644=/${directory}/kept`);
    assert.match(output, /mount-tester new file/);
  }
  const mounts = await read("/proc/mounts");
  assert.match(mounts, /^\/dev\/vdb \S+ ext4 rw/m);
  assert.match(mounts, /^10\.0\.2\.2:\/volume \S+ nfs rw/m);
  assert.match(nfs.content("kept") ?? "", /mount-tester new file/);
}, { size: "long" });

releaseTest("a second bootstrap is rejected", async () => {
  const { code, stderr } = await cluster.talosctl.run(["bootstrap"]);
  assert.equal(code, 1);
  assert.match(stderr, /this node already has etcd data/);
});

releaseTest(
  "etcd and the workload are back after a reboot that changes the machine type to init",
  async () => {
    const { node, talosctl } = cluster;
    const before = await members();
    const objects = await uidsAfterProbes();
    cluster.config = cluster.config.replace(/^( +type: )controlplane/m, "$1init");
    const from = (await node.vm.console()).length;
    await talosctl.print(["reboot", "--wait=false"]);
    await node.vm.until(/reboot sequence: done/, BOOT_MS, from);
    await node.ready();
    await cluster.until(async () => assert.match(await talosctl.print(["get", "mt"]), /\binit\b/));
    await untilHealthy(cluster);
    assert.deepEqual(await members(), before);
    await cluster.until(async () => {
      const responding = await respondingPods(cluster, "web.default.svc.cluster.local");
      assert.equal(responding.length, 2);
    });
    assert.deepEqual(await uidsAfterProbes(), objects);
  },
  { size: "long" },
);

releaseTest(
  "after the reboot both volumes have their data, and a file added to /opt/cni/bin is gone",
  async () => {
    // Fails at once if an earlier test did not create the pod.
    await cluster.kubectl.get("-n", "kube-system", "pod", "volumes");
    await cluster.until(async () => {
      for (const directory of ["ext4", "nfs"]) {
        const output = await testMounts(cluster, `--file_content=/${directory}/kept`);
        assert.match(output, /mount-tester new file/);
      }
    });
    const plugins: string[] = [];
    for await (const { relativeName } of cluster.node.machine.list({ root: "/opt/cni/bin" })) {
      plugins.push(relativeName);
    }
    assert.ok(plugins.includes("flannel"), plugins.join(" "));
    assert.ok(!plugins.includes("kept"), plugins.join(" "));
  },
  { size: "long" },
);
