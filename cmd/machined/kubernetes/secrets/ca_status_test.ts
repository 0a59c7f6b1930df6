import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { createCa, inspectCertificate, issueLeaf, NO_SANS, type PemPair } from "$lib/pki/mod.ts";
import { ETCD_RESTART } from "$lib/resources/mod.ts";
import { testConfig } from "../../testing.ts";
import { KUBELET_KUBECONFIG } from "../../etcd/access.ts";
import { ETCD_PKI_DIR } from "../../etcd/data.ts";
import { acceptedCas } from "../../identity/names.ts";
import { secretPath } from "../control_plane/pods.ts";
import { apiServerKeys, controlPlaneKeys, kubernetesCas, machineCas } from "./ca_status.ts";
import { encodeKubeconfig } from "./pki.ts";

const now = new Date();
const lifetimeMs = 3_600_000;

function leafOf(ca: PemPair): Promise<PemPair> {
  return issueLeaf({
    ca,
    kind: "ecdsa-p256",
    subject: { commonName: "node" },
    sans: NO_SANS,
    usages: ["serverAuth", "clientAuth"],
    now,
    lifetimeMs,
  });
}

/** A configuration in the middle of a rotation: `to` signs, the previous CAs are still accepted. */
async function rotated(kind: "controlplane" | "join") {
  const { config } = await testConfig(kind);
  const { config: { machine, cluster } } = await testConfig("controlplane");
  const to = await createCa({ kind: "ecdsa-p256", subject: { organization: ["next"] }, now });
  const next: MachineConfig = {
    ...config,
    machine: { ...config.machine, ca: to, acceptedCAs: [{ crt: machine.ca!.crt }] },
    cluster: { ...config.cluster, ca: to, acceptedCAs: [{ crt: cluster.ca!.crt }] },
  };
  return { next, to, former: { machine: machine.ca!, cluster: cluster.ca! } };
}

const fingerprint = ({ crt }: PemPair) => inspectCertificate(crt).fingerprint;

Deno.test("machineCas() waits until apid accepts the CAs, and has a certificate of the current CA", async () => {
  const { next, to, former } = await rotated("join");
  const accepted = [fingerprint(to), fingerprint(former.machine)];
  const statusWith = async (ca: string, signer: PemPair) => {
    const { crt: cert, key } = await leafOf(signer);
    return await machineCas(next, { mode: "node", identity: { ca, cert, key } });
  };
  assert.deepEqual(await machineCas(next, undefined), {
    signedBy: "",
    accepted,
    waitingFor: "the Talos API certificate",
  });
  const ca = acceptedCas(next.machine);
  assert.equal((await statusWith(former.machine.crt, former.machine)).waitingFor, "apid");
  assert.deepEqual(await statusWith(ca, former.machine), {
    signedBy: accepted[1],
    accepted,
    waitingFor: "a certificate from the current CA",
  });
  assert.deepEqual(await statusWith(ca, to), { signedBy: accepted[0], accepted, waitingFor: "" });
});

Deno.test("kubernetesCas() waits for the kubelet, and on control planes for new pods and the API server", async () => {
  const { next, to, former } = await rotated("controlplane");
  const ca = acceptedCas(next.cluster);
  const files = new Map<string, string>();
  const read = (path: string) => {
    const text = files.get(path);
    return text === undefined ? Promise.reject(new Deno.errors.NotFound()) : Promise.resolve(text);
  };
  const pods = new Map<string, Record<string, unknown>>();
  const writtenMs = Date.UTC(2026, 0, 1) + 300;
  const rewritten = new Map<string, number>();
  let isServing = false;
  const deps = {
    read,
    modifiedMs: (path: string) => Promise.resolve(rewritten.get(path) ?? writtenMs),
    checkReady({ url }: { readonly url: string }) {
      assert.equal(url, "https://127.0.0.1:6443");
      return isServing ? Promise.resolve() : Promise.reject(new Error("no response"));
    },
  };
  const waitingFor = async () =>
    (await kubernetesCas(next, pods, deps, new AbortController().signal)).waitingFor;
  const kubeconfig = async (ca: string, signer: PemPair) => {
    const { crt, key } = await leafOf(signer);
    files.set("kubelet.pem", crt + key);
    const text = encodeKubeconfig({
      cluster: "test",
      server: "https://10.5.0.1:6443",
      ca,
      client: { crt, key },
    });
    files.set(
      KUBELET_KUBECONFIG,
      text.replace(/client-certificate-data: .*/, "client-certificate: kubelet.pem"),
    );
  };
  const start = (component: string, ms: number) =>
    pods.set(`kube-system/${component}-node`, {
      conditions: [{ type: "Ready", status: "True" }],
      containerStatuses: [{ state: { running: { startedAt: new Date(ms).toISOString() } } }],
    });
  assert.equal(await waitingFor(), "the kubelet's certificate");
  await kubeconfig(former.cluster.crt, former.cluster);
  assert.equal(await waitingFor(), "the kubelet");
  await kubeconfig(ca, former.cluster);
  assert.equal(await waitingFor(), "kube-apiserver");
  const components = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
  for (const component of components) start(component, writtenMs - 5_000);
  for (const [name, text] of Object.entries(apiServerKeys(next))) {
    files.set(secretPath("kube-apiserver", name), text);
  }
  assert.equal(await waitingFor(), "kube-apiserver");
  for (const component of components) start(component, writtenMs - 300);
  assert.equal(await waitingFor(), "kube-apiserver");
  isServing = true;
  assert.equal(await waitingFor(), "a certificate from the current CA");
  await kubeconfig(ca, to);
  assert.equal(await waitingFor(), "");
  // The scheduler does not restart for a new key of service accounts.
  const laterMs = writtenMs + 60_000;
  rewritten.set(secretPath("kube-apiserver", "service-account.pub"), laterMs);
  rewritten.set(secretPath("kube-controller-manager", "service-account.key"), laterMs);
  start("kube-apiserver", laterMs);
  assert.equal(await waitingFor(), "kube-controller-manager");
  start("kube-controller-manager", laterMs);
  assert.equal(await waitingFor(), "");
  files.set(secretPath("kube-apiserver", "service-account.pub"), "");
  assert.equal(await waitingFor(), "kube-apiserver");
});

Deno.test("controlPlaneKeys() waits until etcd has restarted with its CAs, and is signed by the first", async () => {
  const { config } = await testConfig("controlplane");
  const former = config.cluster.etcd!.ca;
  const to = await createCa({ kind: "ecdsa-p256", subject: { organization: ["next"] }, now });
  const etcd = { ca: { ...to, crt: to.crt + former.crt } };
  const next = { ...config, cluster: { ...config.cluster, etcd } };
  const waitingFor = async (ca: string, signer: PemPair, isEtcdHealthy: boolean) => {
    const files: Record<string, string> = { [`${ETCD_PKI_DIR}/ca.crt`]: ca };
    files[`${ETCD_PKI_DIR}/peer.crt`] = (await leafOf(signer)).crt;
    const statuses = await controlPlaneKeys(next, { waitingFor: "", isEtcdHealthy }, {
      read: (path) => Promise.resolve(files[path] ?? ""),
      podTokens: () => Promise.resolve({}),
    });
    return statuses["etcd"]?.waitingFor;
  };
  const both = former.crt + to.crt;
  assert.equal(await waitingFor(former.crt, former, true), ETCD_RESTART);
  assert.equal(await waitingFor(both, former, false), "etcd");
  assert.equal(await waitingFor(both, former, true), "a certificate from the current CA");
  assert.equal(await waitingFor(both, to, true), "");
});
