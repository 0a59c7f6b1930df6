/**
 * Tests the replacement of the CAs in a cluster with one control plane and one worker, while a pod responds
 * to probes.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { createCsr, createKey } from "$lib/pki/mod.ts";
import { AGNHOST, clusterTest } from "./kubernetes.ts";
import { KERNEL_FLAGS } from "./node.ts";
import { eventually, MASTERS, SeveralMachines } from "./several_machines.ts";

const SOON_MS = 15 * 60_000;
const [MASTER] = MASTERS;
const PORT = 8080;

let directory: string;
let cluster: SeveralMachines;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "ca-rotation-" });
});

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns a pod on a node. It is in kube-system, where Pod Security allows a probe to set `host`. */
function pod(name: string, nodeName: string, livenessProbe?: object): object {
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace: "kube-system" },
    spec: {
      nodeName,
      containers: [{
        name,
        image: AGNHOST,
        args: ["netexec", `--http-port=${PORT}`],
        ...(livenessProbe ? { livenessProbe } : {}),
      }],
    },
  };
}

async function restartsOf(name: string): Promise<number> {
  const { status } = await cluster.kubectl.get("-n", "kube-system", "pod", name);
  assert.equal(status.phase, "Running");
  return status.containerStatuses[0].restartCount;
}

clusterTest("a control plane and a worker become Ready", async () => {
  cluster = await SeveralMachines.create(directory, {
    name: "rotation",
    masters: 1,
    workers: 1,
    images: ["agnhost"],
    flags: KERNEL_FLAGS,
  });
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
}, { startsMachine: true });

clusterTest(
  "a kubelet CSR from a bootstrap token is approved for an unused name, but not for an existing node",
  async () => {
    const [master, worker] = cluster.names;
    const names = [master!, worker!, "free"];
    for (const name of names) {
      const subject = { organization: ["system:nodes"], commonName: `system:node:${name}` };
      const csr = await createCsr({ key: await createKey("ecdsa-p256"), subject });
      await cluster.kubectl.print(
        [
          ...["create", "-f", "-", "--as", "system:bootstrap:abcdef"],
          ...["--as-group", "system:bootstrappers", "--as-group", "system:bootstrappers:nodes"],
        ],
        JSON.stringify({
          apiVersion: "certificates.k8s.io/v1",
          kind: "CertificateSigningRequest",
          metadata: { name: `attack-${name}` },
          spec: {
            signerName: "kubernetes.io/kube-apiserver-client-kubelet",
            usages: ["digital signature", "client auth"],
            request: btoa(csr),
          },
        }),
      );
    }
    const isApproved = async (name: string) => {
      const { status } = await cluster.kubectl.get("csr", `attack-${name}`);
      return (status.conditions ?? []).some(({ type }: { type: string }) => type === "Approved");
    };
    await eventually(async () => assert.ok(await isApproved("free")), SOON_MS);
    assert.deepEqual([await isApproved(master!), await isApproved(worker!)], [false, false]);
  },
);

clusterTest(
  "rotate-ca replaces both CAs while a pod responds, and old certificates are rejected",
  async () => {
    const { kubectl, user } = cluster;
    const [master, worker] = cluster.names;
    await kubectl.apply(pod("web", worker!));
    let host = "";
    await eventually(async () => {
      await restartsOf("web");
      host = (await kubectl.get("-n", "kube-system", "pod", "web")).status.podIP;
    }, SOON_MS);
    // Both kubelets probe the pod continuously. A container whose probes fail is restarted.
    const livenessProbe = {
      httpGet: { host, port: PORT, path: "/healthz" },
      periodSeconds: 1,
      timeoutSeconds: 10,
      failureThreshold: 3,
    };
    await kubectl.apply(
      pod("from-worker", worker!, livenessProbe),
      pod("from-master", master!, livenessProbe),
    );
    await eventually(async () => {
      for (const name of ["from-worker", "from-master"]) await restartsOf(name);
    }, SOON_MS);

    const talosconfig = join(user.home, "talosconfig");
    const former = {
      talosconfig: await user.file("former-talosconfig", await Deno.readTextFile(talosconfig)),
      kubeconfig: await user.file("former-kubeconfig", await Deno.readTextFile(kubectl.kubeconfig)),
    };
    const secrets = join(user.home, "new-secrets.yaml");
    const rotate = ["rotate-ca", "--with-secrets", secrets, "--wait-timeout", "30m"];
    assert.match(await user.print(rotate), /nothing was changed/);
    await assert.rejects(Deno.stat(secrets), Deno.errors.NotFound);
    await user.print([...rotate, "--dry-run=false"]);
    assert.match(
      await user.print([...rotate, "--dry-run=false"]),
      /nothing to do[^]*nothing to do/,
    );

    const status = await user.print([
      "-n",
      cluster.addresses.join(),
      "get",
      "castatus",
      "-o",
      "json",
    ]);
    const specs = status.trim().split(/\n(?=\{)/).map((one) => JSON.parse(one).spec);
    assert.equal(specs.length, 4);
    for (const { signedBy, accepted, waitingFor } of specs) {
      assert.deepEqual([accepted, waitingFor], [[signedBy], ""]);
    }
    const refused = await user.run(["--talosconfig", former.talosconfig, "-n", MASTER, "version"]);
    assert.notEqual(refused.code, 0);
    const kubectlRefused = await kubectl.run(["--kubeconfig", former.kubeconfig, "get", "nodes"]);
    assert.notEqual(kubectlRefused.code, 0);

    await user.print(["-n", MASTER, "kubeconfig", "--force", kubectl.kubeconfig]);
    await eventually(
      async () => assert.deepEqual(await cluster.readyNodes(), cluster.names),
      SOON_MS,
    );
    for (const name of ["web", "from-worker", "from-master"]) {
      assert.equal(await restartsOf(name), 0, name);
    }
    // The API server reads logs from the kubelets of both nodes.
    for (const name of ["web", "from-master"]) {
      await kubectl.print(["-n", "kube-system", "logs", name]);
    }
  },
);
