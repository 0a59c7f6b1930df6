import assert from "node:assert/strict";
import type { ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { testConfig } from "../../testing.ts";
import { kubeletCas } from "../kubelet/pods.ts";
import { controlPlaneConfigs } from "./config.ts";
import {
  apiServerFlags,
  apiServerPod,
  controllerManagerFlags,
  controllerManagerPod,
  schedulerFlags,
  schedulerPod,
} from "./pods.ts";

interface Pod {
  readonly containers: readonly { readonly securityContext: { readonly capabilities: unknown } }[];
}

Deno.test("apiServerPod() allows the capability that the public image of kube-apiserver needs", async () => {
  const { config } = await testConfig("controlplane");
  const all = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const versions = { config: "1", secrets: "1" };
  const capabilities = ({ spec }: Record<string, unknown>) =>
    (spec as Pod).containers[0]?.securityContext.capabilities;
  assert.deepEqual(capabilities(apiServerPod(all["kube-apiserver"], versions)), {
    drop: ["ALL"],
    add: ["NET_BIND_SERVICE"],
  });
  const manager = controllerManagerPod(all["kube-controller-manager"], versions);
  assert.deepEqual(capabilities(manager), { drop: ["ALL"] });
});

Deno.test("apiServerFlags() leaves out defaults that conflict with flags of the user", async () => {
  const { config } = await testConfig("controlplane");
  const all = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const flags = apiServerFlags({
    ...all["kube-apiserver"],
    extraArgs: {
      "disable-admission-plugins": "PodSecurity,DefaultStorageClass",
      "enable-admission-plugins": "AlwaysPullImages",
      "authorization-config": "/etc/kubernetes/auth/config.yaml",
    },
  });
  assert.match(flags["enable-admission-plugins"] ?? "", /ServiceAccount.*,AlwaysPullImages$/);
  assert.doesNotMatch(flags["enable-admission-plugins"] ?? "", /PodSecurity|DefaultStorageClass/);
  assert.equal(flags["authorization-mode"], undefined);
  assert.equal(apiServerFlags(all["kube-apiserver"])["authorization-mode"], "Node,RBAC");
});

Deno.test("apiServerPod() adds the audiences, proxies and token keys of the user to those of the cluster", async () => {
  const { config } = await testConfig("controlplane");
  const all = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const extraArgs = {
    "api-audiences": "vault",
    "requestheader-allowed-names": "gateway",
    "service-account-key-file": "/etc/kubernetes/former/sa.pub",
    "service-account-issuer": "https://issuer.example.org,https://former.example.org",
  };
  const versions = { config: "1", secrets: "1" };
  const { spec } = apiServerPod({ ...all["kube-apiserver"], extraArgs }, versions);
  const [container] = (spec as { containers: { command: string[] }[] }).containers;
  const flags = Object.keys(extraArgs).map((flag) => `--${flag}=`);
  const given = container?.command.filter((arg) => flags.some((flag) => arg.startsWith(flag)));
  assert.deepEqual(given, [
    "--api-audiences=https://10.5.0.1:6443,vault",
    "--requestheader-allowed-names=front-proxy-client,gateway",
    "--service-account-issuer=https://issuer.example.org",
    "--service-account-issuer=https://former.example.org",
    "--service-account-key-file=/system/secrets/kubernetes/kube-apiserver/service-account.pub",
    "--service-account-key-file=/etc/kubernetes/former/sa.pub",
  ]);
});

Deno.test("kubeletCas() has the cluster's CA, and the kubelet's certificate if there is one", async () => {
  const files = new Map([["/etc/kubernetes/pki/ca.crt", "cluster"]]);
  const read = (path: string) => {
    const text = files.get(path);
    return text === undefined ? Promise.reject(new Deno.errors.NotFound()) : Promise.resolve(text);
  };
  assert.equal(await kubeletCas(read), "cluster");
  files.set("/var/lib/kubelet/pki/kubelet-server.crt", "own");
  assert.equal(await kubeletCas(read), "own\ncluster");
});

Deno.test("schedulerPod() points the liveness probe at the address and port of the scheduler", async () => {
  const { config } = await testConfig("controlplane");
  const all = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const place = (extraArgs: Readonly<Record<string, string>>) => {
    const versions = { config: "1", secrets: "1" };
    const pod = schedulerPod({ ...all["kube-scheduler"], extraArgs }, versions);
    const { containers } = pod.spec as {
      containers: { livenessProbe?: { httpGet: { host: string; port: number } } }[];
    };
    const probe = containers[0]?.livenessProbe?.httpGet;
    return probe && `${probe.host}:${probe.port}`;
  };
  assert.equal(place({}), "127.0.0.1:10259");
  assert.equal(place({ "bind-address": "0.0.0.0" }), "127.0.0.1:10259");
  assert.equal(place({ "bind-address": "10.8.0.11", "secure-port": "10359" }), "10.8.0.11:10359");
  assert.equal(place({ "secure-port": "0" }), undefined);
});

Deno.test("the flags of the control plane are as strict as those of Talos 1.12", async () => {
  const all = controlPlaneConfigs((await testConfig()).config) as ControlPlaneConfigs;
  const api = apiServerFlags(all["kube-apiserver"]);
  assert.partialDeepStrictEqual(api, {
    "authorization-mode": "Node,RBAC",
    "profiling": "false",
    "requestheader-allowed-names": "front-proxy-client",
    "tls-min-version": "VersionTLS12",
  });
  for (const suite of String(api["tls-cipher-suites"]).split(",")) {
    assert.match(suite, /^TLS_ECDHE_.*_(GCM|POLY1305)/);
  }
  const local = {
    "bind-address": "127.0.0.1",
    "profiling": "false",
    "tls-min-version": "VersionTLS13",
  };
  assert.partialDeepStrictEqual(controllerManagerFlags(all["kube-controller-manager"]), local);
  assert.partialDeepStrictEqual(schedulerFlags(all["kube-scheduler"]), local);
});
