/** Tests that each check in the list runs. The checks' own tests cover the details. */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { applyPatch, createSecrets, credentialsOf, kubernetesImages } from "$lib/config/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import type { ApplyMode } from "../config/state.ts";
import { ConfigStore } from "../config/store.ts";
import type { Machine } from "../machine.ts";
import { NOOP_SAVED_CONFIG, testConfig } from "../testing.ts";
import { ConfigChanges, type ConfigChangesDeps } from "../trial/changes.ts";
import { preflightChecks } from "./checks.ts";
import { standInMachine } from "./testing.ts";

interface Case {
  /** The running configuration, or null in maintenance mode. Default: `CONTROL_PLANE`. */
  readonly running?: string | null;
  /** Default: `CONTROL_PLANE`. */
  readonly next?: string;
  /** Default: `auto`. */
  readonly mode?: ApplyMode;
  /** A configuration whose secrets the node has replaced. */
  readonly replaced?: string;
  readonly deps?: Partial<ConfigChangesDeps>;
  /** Replaces parts of the stand-in machine. */
  readonly machine?: object;
  /** Matches one line of the result, which starts with `warning:` or `refused:`. */
  readonly wanted: RegExp;
}

const { text: CONTROL_PLANE } = await testConfig();
const { text: WORKER } = await testConfig("join");
const secrets = await createSecrets({ now: new Date() });
const { text: OTHER_CLUSTER } = await testConfig("controlplane", { secrets });

/** Returns a configuration with these values, which are keyed by JSON pointer. */
function withValues(values: Record<string, unknown>, text = CONTROL_PLANE): string {
  const operations = Object.entries(values)
    .map(([path, value]) => ({ op: "add" as const, path, value }));
  return applyPatch(text, operations);
}

/** Returns the parts of a machine whose etcd data has this storage version. */
function memberWith(version: string) {
  return { etcd: { data: { holdsMember: async () => true, storageVersion: async () => version } } };
}

const DISKS = [{ device: "/dev/sdb", partitions: [{ mountpoint: "/var/data" }] }];
const NO_STATE = { ...NOOP_SAVED_CONFIG, available: false, fault: "STATE is damaged" };
const OLD_TOKEN = withValues({ "/machine/token": "abcdef.0123456789abcdef" });
const LINKS = { eth1: { kind: "", linkState: true } };
const LINK_CONFIG = "---\n{apiVersion: v1alpha1, kind: LinkConfig, name: eth0}\n";
const OLD_KUBE = { version: () => Promise.resolve("v1.35.4"), [Symbol.dispose]() {} };
const SANDBOX = { state: PodSandboxState.SANDBOX_READY, annotations: {} };
const PROBLEM: Problem = { code: "config.fileRefused", subject: "/a", detail: "no such file" };
const WITH_POD = withValues({
  "/machine/pods": [{
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "agent" },
    spec: {
      volumes: [{ name: "v", hostPath: { path: "/var/a" } }],
      containers: [{ name: "a", image: "a", volumeMounts: [{ name: "v", mountPath: "/a" }] }],
    },
  }],
});

/** One case for each entry of the list, in the same order. */
const CASES: Readonly<Record<string, Case>> = {
  "a change that cannot be rolled back": {
    next: withValues({ "/machine/disks": DISKS }),
    wanted: /^warning: machine\.disks: .* cannot be undone/,
  },
  "a disabled add-on": {
    next: withValues({ "/cluster/proxy/disabled": true }),
    wanted: /^warning: cluster\.proxy\.disabled: .* keep running/,
  },
  "a disabled API": {
    next: withValues({ "/cluster/apiServer/extraArgs": { "runtime-config": "batch/v1=false" } }),
    wanted: /^warning: \S+runtime-config: this change turns off batch\/v1;/,
  },
  "a change that a reboot would lose": {
    deps: { savedConfig: NO_STATE },
    wanted: /^warning: the change is only in memory/,
  },
  "a network interface that no document configures": {
    next: CONTROL_PLANE + LINK_CONFIG,
    machine: { runtime: { network: { value: { links: LINKS } } } },
    wanted: /^warning: no document configures interface eth1/,
  },
  "a kubelet that is newer than the API server": {
    // The running configuration is a control plane's, since a worker reads the host's kubeconfig.
    next: withValues({ "/machine/kubelet/image": kubernetesImages("1.36.8").kubelet }, WORKER),
    machine: {
      etcd: {
        access: { kube: () => Promise.resolve(OLD_KUBE) },
        data: { holdsMember: () => Promise.resolve(false) },
      },
    },
    wanted: /^warning: machine\.kubelet\.image: .* newer than the API server/,
  },
  "a reboot during a reset": {
    mode: "reboot",
    deps: { power: { work: "reset", request() {} } },
    wanted: /^refused: .* would interrupt the running reset/,
  },
  "a secret that was rotated": {
    replaced: OLD_TOKEN,
    next: OLD_TOKEN,
    wanted: /^refused: .* have since been rotated .*: machine\.token;/,
  },
  "an unreadable STATE in maintenance mode": {
    running: null,
    deps: { savedConfig: NO_STATE },
    wanted: /^refused: STATE is damaged$/,
  },
  "another cluster's configuration": {
    next: OTHER_CLUSTER,
    wanted: /^refused: this configuration is for another cluster/,
  },
  "an etcd member that would become a worker": {
    next: WORKER,
    machine: { etcd: { data: { holdsMember: () => Promise.resolve(true) } } },
    wanted: /^refused: Cannot make this control plane node a worker/,
  },
  "an etcd that is older than the member's data": {
    running: withValues({ "/cluster/etcd/image": "example.org/etcd:v3.7.1" }),
    machine: memberWith("3.7"),
    wanted: /^refused: Cannot downgrade etcd: .* "image: registry\.k8s\.io\/etcd:3\.7\./,
  },
  "a missing secret": {
    next: withValues({ "/cluster/serviceAccount/key": "" }),
    wanted: /^refused: cluster secrets are missing: cluster\.serviceAccount\.key;/,
  },
  "a staged configuration in maintenance mode": {
    running: null,
    mode: "onReboot",
    wanted: /^refused: a node in maintenance mode cannot stage/,
  },
  "a reboot while a release is on trial": {
    mode: "reboot",
    deps: { releases: { onTrial: true } },
    wanted: /^refused: .* the new release is on trial/,
  },
  "an unknown extension": {
    next: withValues({ "/machine/install/extensions": [{ image: "example.org/unknown:1" }] }),
    wanted: /^refused: .* does not include the extension "unknown"/,
  },
  "an add-on whose owner cannot be read": {
    next: withValues({ "/cluster/coreDNS": { image: "example.org/dns:2" } }),
    wanted: /^warning: cannot tell whether Kubernetes would accept the change/,
  },
  "an API server that is older than the other components": {
    next: withValues({ "/cluster/apiServer/image": kubernetesImages("1.36.8").apiServer }),
    wanted: /^refused: Cannot use these Kubernetes versions/,
  },
  "a problem that would fail the trial": {
    next: withValues({ "/debug": true }),
    machine: {
      settings: { predict: ({ debug }: { debug: boolean }) => debug ? [PROBLEM] : [] },
    },
    wanted: /^refused: .* it would be rolled back/,
  },
  "a deleted file that a pod mounts": {
    running: withValues(
      { "/machine/files": [{ path: "/var/a", op: "create", content: "a" }] },
      WITH_POD,
    ),
    next: WITH_POD,
    wanted: /^refused: .* static pod agent mounts \/var\/a/,
  },
  "a pod limit that cannot be compared with the running pods": {
    next: withValues({ "/machine/kubelet/extraConfig": { maxPods: 2 } }),
    machine: {
      containers: { cri: { listPodSandbox: () => Promise.resolve({ items: [SANDBOX] }) } },
    },
    wanted: /^warning: cannot tell whether the pods fit into the kubelet's new limits/,
  },
  "an eviction threshold that is already crossed": {
    next: withValues({
      "/machine/kubelet/extraConfig": {
        evictionSoft: { "pid.available": "100000000" },
        evictionSoftGracePeriod: { "pid.available": "1m" },
      },
    }),
    wanted: /^refused: .* pid\.available<100000000 is already crossed/,
  },
};

/** Returns the warnings and the refusal with which a node responds. */
async function resultLines(one: Case): Promise<string[]> {
  const { running = CONTROL_PLANE, next = CONTROL_PLANE, mode = "auto", replaced } = one;
  const config = new ConfigStore();
  if (replaced) {
    const earlier = config.accept(replaced, () => {});
    await config.replaced.add(NOOP_SAVED_CONFIG, credentialsOf(earlier.config));
  }
  if (running !== null) config.accept(running, () => {});
  const machine = { ...standInMachine(config), ...one.machine } as Machine;
  const changes = new ConfigChanges({
    config,
    clock: systemClock,
    savedConfig: NOOP_SAVED_CONFIG,
    checks: preflightChecks(machine),
    prepareState: () => Promise.resolve(),
    power: { request() {} },
    log() {},
    ...one.deps,
  });
  const { warnings, refusal } = await changes.check(new TextEncoder().encode(next), mode);
  return [...warnings.map((line) => `warning: ${line}`), ...refusal ? [`refused: ${refusal}`] : []];
}

for (const [title, one] of Object.entries(CASES)) {
  Deno.test(`preflightChecks() reports ${title}`, async () => {
    const lines = await resultLines(one);
    assert.ok(lines.some((line) => one.wanted.test(line)), `got ${JSON.stringify(lines)}`);
  });
}

/** Returns a configuration that encrypts STATE with these passphrases, after a `nodeID` key. */
function withStateKeys(...passphrases: string[]): string {
  const keys = [{ nodeID: {} }, ...passphrases.map((passphrase) => ({ static: { passphrase } }))]
    .map((key, slot) => ({ slot, ...key }));
  return withValues({ "/machine/systemDiskEncryption": { state: { provider: "luks2", keys } } });
}

Deno.test("preflightChecks() refuses a static key for STATE only if the request adds it", async () => {
  const stored = withStateKeys("hidden-a");
  const labeled = withValues({ "/machine/nodeLabels": { a: "b" } }, stored);
  // The stand-in machine has no disks, so it would refuse all encryption.
  const deps = { checks: preflightChecks() };
  const cases = [
    [null, stored, true],
    [withStateKeys(), stored, true],
    [stored, withStateKeys("hidden-b"), true],
    [stored, labeled, false],
    [stored, withStateKeys(), false],
  ] as const;
  for (const [running, next, isRefused] of cases) {
    const text = (await resultLines({ running, next, deps, wanted: /./ })).join("\n");
    if (isRefused) assert.match(text, /^refused: .*state\.keys\[1\].* plain text/m);
    else assert.doesNotMatch(text, /^refused/m);
    assert.doesNotMatch(text, /hidden/);
  }
});

Deno.test("preflightChecks() has as many entries as this file has cases", () => {
  assert.equal(preflightChecks().length, Object.keys(CASES).length);
});
