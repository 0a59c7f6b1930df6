/** Changes that are harmless on one node and harmful on all, or that harm only the user's pods. */
import assert from "node:assert/strict";
import { containerdSettings, report, secondsSince } from "./_cases.ts";
import {
  HOST_PORT_SERVER,
  mounting,
  nodePortService,
  untilAnswering,
  workerFirewall,
} from "./_published.ts";
import {
  BREAKS_SLOW_PROBE,
  CALLS_WEB,
  type Shop,
  type ShopObject,
  shopObject,
  slowlyProbed,
  webServer,
  workload,
} from "./_shop.ts";

export interface HarmfulRun {
  readonly title: string;
  readonly folder: "all" | "control-plane" | "worker";
  /** The harmful patch, and the one that it replaces. */
  readonly patch: object;
  readonly before?: object;
  /** They are ready before the run. */
  readonly existing?: readonly ShopObject[];
  /** They have to start after it. */
  readonly fresh?: readonly ShopObject[];
  /** Addresses with ports that answer from outside of the cluster, before the run and after it. */
  readonly reachable?: readonly string[];
  /** A pattern that the cause has to match. */
  readonly cause?: RegExp;
  /** Whether to wait until the trials of the nodes require the pods of `existing`. */
  readonly isRequiredByTrial?: boolean;
  /** The undo has to start within 20 seconds of the first line that matches. */
  readonly undoesAfter?: RegExp;
  /** How often to run it in a row. Default: 1. */
  readonly times?: number;
  /** The number of control planes. Default: 1. */
  readonly masters?: 3;
}

const kubeletFlags = (extraArgs: object) => ({ machine: { kubelet: { extraArgs } } });

export const SCHEDULER_PROFILE = {
  cluster: { scheduler: { config: { profiles: [{ schedulerName: "bin-packing" }] } } },
};

const QUOTA = shopObject("v1", "ResourceQuota", "compute", {
  spec: { hard: { "requests.cpu": "100", "requests.memory": "100Gi" } },
});

const ALIAS = {
  source: "/var/volumes",
  destination: "/var/alias",
  type: "bind",
  options: ["bind", "rshared", "rw"],
};

const SECOND_RUNTIME = containerdSettings(
  '[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.second]',
  'runtime_type = "io.containerd.runc.v2"',
  // A node in a container gives its own runtime these options.
  'options = { NoNewKeyring = true, BinaryName = "/usr/bin/runc-no-limits" }',
);

export const HARMFUL_RUNS: readonly HarmfulRun[] = [
  {
    title: "a taint that evicts all pods",
    folder: "all",
    patch: { machine: { nodeTaints: { dedicated: "storage:NoExecute" } } },
    cause: /no node could run the pods for .*shop\/web.*--skip-workload-check/,
    times: 3,
  },
  {
    title: "a scheduler without the default profile",
    folder: "control-plane",
    patch: SCHEDULER_PROFILE,
    cause: /pods\.notScheduled/,
    times: 3,
    masters: 3,
  },
  {
    title: "the removal of a file that a DaemonSet reads",
    folder: "worker",
    before: {
      machine: {
        files: [{ path: "/var/agent/key", op: "create", permissions: 0o644, content: "1" }],
      },
    },
    patch: {},
    existing: [workload("agent", {
      kind: "DaemonSet",
      probe: "test -s /host/agent/key",
      pod: { volumes: [{ name: "host", hostPath: { path: "/var" } }] },
      container: { volumeMounts: [{ name: "host", mountPath: "/host" }] },
    })],
    cause: /^test-worker-1: .*agent-\w+[^]*--skip-workload-check/,
  },
  {
    title: "a limit of pods that leaves too little room in total",
    folder: "worker",
    patch: kubeletFlags({ "max-pods": "10" }),
    existing: [workload("shards", { replicas: 18 })],
  },
  {
    title: "the same zone for all workers",
    folder: "worker",
    patch: { machine: { nodeLabels: { "topology.kubernetes.io/zone": "zone-a" } } },
    existing: [spreadOverZones("quorum")],
    cause: /no node could run some of the pods for Deployment shop\/quorum/,
  },
  {
    title: "a firewall that closes each replica of a service on the hosts",
    folder: "worker",
    patch: {
      machine: {
        network: {
          firewall: {
            rules: [{
              name: "cache-for-pods-only",
              portSelector: { ports: ["8081"], protocol: "tcp" },
              ingress: [{ subnet: "10.244.0.0/16" }],
            }],
          },
        },
      },
    },
    existing: [
      workload("cache", {
        kind: "DaemonSet",
        script: webServer("8081"),
        pod: { hostNetwork: true },
      }),
      workload("reader", {
        probe: ["10.0.2.16", "10.0.2.17"].map((ip) => `timeout 1 wget -qO- http://${ip}:8081/`)
          .join(" || "),
        pod: {
          hostNetwork: true,
          nodeSelector: { "kubernetes.io/hostname": "test-master-1" },
          tolerations: [{ operator: "Exists" }],
        },
      }),
    ],
  },
  // https://github.com/kubernetes/kubernetes/issues/27973
  {
    title: "an API server that gives pods no tokens",
    folder: "control-plane",
    patch: {
      cluster: {
        apiServer: {
          extraArgs: {
            "enable-admission-plugins": "NodeRestriction",
            "disable-admission-plugins": "ServiceAccount",
          },
        },
      },
    },
    fresh: [
      workload("operator", {
        probe: "test -s /var/run/secrets/kubernetes.io/serviceaccount/token",
      }),
    ],
    cause: /^test-master-1: .*new pods do not get a service account token/,
    masters: 3,
  },
  {
    title: "a list of allowed sysctls that is replaced instead of extended",
    folder: "worker",
    before: kubeletFlags({ "allowed-unsafe-sysctls": "net.ipv4.tcp_tw_reuse" }),
    patch: kubeletFlags({ "allowed-unsafe-sysctls": "net.ipv4.tcp_max_syn_backlog" }),
    existing: [workload("edge", {
      kind: "DaemonSet",
      pod: { securityContext: { sysctls: [{ name: "net.ipv4.tcp_tw_reuse", value: "1" }] } },
    })],
    cause:
      /pod shop\/edge-\w+ sets the sysctl net\.ipv4\.tcp_tw_reuse, which this change no longer/,
  },
  {
    title: "node ports only in a network without nodes",
    folder: "control-plane",
    patch: { cluster: { proxy: { extraArgs: { "nodeport-addresses": "192.168.0.0/16" } } } },
    existing: [
      shopObject("v1", "Service", "web-public", {
        spec: {
          type: "NodePort",
          selector: { app: "web" },
          ports: [{ port: 80, targetPort: 8080, nodePort: 30080 }],
        },
      }),
      workload("balancer", {
        probe: "timeout 2 wget -qO /dev/null http://$HOST_IP:30080/",
        container: {
          env: [{ name: "HOST_IP", valueFrom: { fieldRef: { fieldPath: "status.hostIP" } } }],
        },
      }),
    ],
  },
  {
    title: "no IPv6 for an agent that listens on ::1",
    folder: "all",
    patch: {
      machine: {
        sysctls: {
          "net.ipv6.conf.all.disable_ipv6": "1",
          "net.ipv6.conf.default.disable_ipv6": "1",
        },
      },
    },
    existing: [workload("loopback", {
      kind: "DaemonSet",
      script: webServer("[::1]:8082"),
      probe: 'timeout 2 wget -qO- "http://[::1]:8082/"',
      pod: { hostNetwork: true },
    })],
  },
  {
    title: "a DNS cache for pods that is not installed",
    folder: "all",
    patch: { machine: { kubelet: { clusterDNS: ["169.254.20.10"] } } },
    fresh: [workload("second-client", { probe: CALLS_WEB })],
  },
  {
    title: "a manifest with a quota that demands requests",
    folder: "control-plane",
    patch: { cluster: { inlineManifests: [{ name: "quota", contents: JSON.stringify(QUOTA) }] } },
    masters: 3,
  },
  {
    title: "a firewall for workers that lacks the node port of the application",
    folder: "worker",
    patch: workerFirewall(),
    existing: [nodePortService("web-public", 30080)],
    reachable: ["10.0.2.16:30080", "10.0.2.17:30080"],
    cause: /^Service shop\/web-public would no longer .* at 10\.0\.2\.16:30080 [^]*NetworkRule/,
  },
  {
    title: "a firewall for workers that lacks a host port",
    folder: "worker",
    patch: workerFirewall(),
    existing: [HOST_PORT_SERVER],
    reachable: ["10.0.2.16:8085", "10.0.2.17:8085"],
    cause: /^DaemonSet shop\/edge-proxy would no longer be reachable at 10\.0\.2\.16:8085 /,
  },
  {
    title: "a setting of kube-proxy that closes node ports which no pod calls",
    folder: "control-plane",
    patch: { cluster: { proxy: { extraArgs: { "nodeport-addresses": "192.168.0.0/16" } } } },
    existing: [nodePortService("web-public", 30080)],
    reachable: ["10.0.2.15:30080", "10.0.2.16:30080", "10.0.2.17:30080"],
    cause: /^Service shop\/web-public is no longer reachable at /,
    // In a new cluster, the first lines add that the API server has only just started.
    undoesAfter: /is no longer reachable(?!.*, and an API server)/,
  },
  {
    title: "a sysctl that breaks a slow probe, which the first node sees",
    folder: "worker",
    patch: BREAKS_SLOW_PROBE,
    existing: [slowlyProbed("slow")],
    isRequiredByTrial: true,
    cause: /^test-worker-1: the change was rolled back: pod shop\/slow-\w+ is no longer ready/,
  },
  {
    title: "a sysctl that breaks a slow probe, which only the last check sees",
    folder: "worker",
    patch: BREAKS_SLOW_PROBE,
    existing: [slowlyProbed("young")],
    cause: /DaemonSet shop\/young has \d of 2 pods ready/,
  },
  {
    title: "the removal of a file that only the next container would miss",
    folder: "worker",
    before: {
      machine: {
        files: [{ path: "/var/agent/agent.conf", op: "create", permissions: 0o644, content: "1" }],
      },
    },
    patch: {},
    existing: [mounting("file-user", { path: "/var/agent/agent.conf", type: "File" })],
    cause: /pod shop\/file-user-\w+ mounts \/var\/agent\/agent\.conf, which this change deletes/,
  },
  {
    title: "the removal of a mount through which the kubelet finds a subPath",
    folder: "worker",
    before: { machine: { kubelet: { extraMounts: [ALIAS] } } },
    patch: {},
    existing: [mounting("alias-user", { path: ALIAS.destination }, "cache")],
    cause: /pod shop\/alias-user-\w+ needs \/var\/alias in machine\.kubelet\.extraMounts/,
  },
  {
    title: "the removal of the runtime of a RuntimeClass",
    folder: "worker",
    before: { machine: { files: SECOND_RUNTIME } },
    patch: {},
    existing: [
      shopObject("node.k8s.io/v1", "RuntimeClass", "second", { handler: "second" }),
      workload("sandboxed", { kind: "DaemonSet", pod: { runtimeClassName: "second" } }),
    ],
    cause: /pod shop\/sandboxed-\w+ uses the runtime second, which this change removes/,
  },
];

/** Returns two replicas that need two zones. */
function spreadOverZones(name: string): ShopObject {
  const rule = {
    topologyKey: "topology.kubernetes.io/zone",
    labelSelector: { matchLabels: { app: name } },
  };
  const podAntiAffinity = { requiredDuringSchedulingIgnoredDuringExecution: [rule] };
  return workload(name, { replicas: 2, pod: { affinity: { podAntiAffinity } } });
}

/**
 * Runs `sync` with a harmful patch, and prints the result.
 *
 * @throws {Error} if the run is done, or the application does not work after the printed commands
 */
export async function runHarmful(shop: Shop, row: HarmfulRun): Promise<void> {
  const { title, folder, existing = [], reachable = [], times = 1 } = row;
  const name = `${folder}/row.yaml`;
  {
    using _file = shop.operator.write(name, row.before ?? {});
    if (row.before) await shop.operator.sync();
    await using _objects = await shop.apply(existing);
    await shop.untilReady(existing);
    await untilAnswering(shop, reachable);
    if (row.isRequiredByTrial) await shop.untilRequired();
    shop.operator.write(name, row.patch);
    for (let round = 1; round <= times; round++) {
      const startMs = performance.now();
      const { end, summary, cause, commands } = await shop.sync();
      const isRight = end !== "done" && (row.cause?.test(cause) ?? true);
      const line = report(isRight, title, `${end} after ${secondsSince(startMs)} s`, cause);
      if (row.undoesAfter) await assertPromptUndo(shop, row.undoesAfter);
      if (end === "stopped") await shop.follow(commands);
      assert.ok(end !== "stopped" || summary === "nothing was changed", summary);
      assert.ok(isRight, line);
      await untilAnswering(shop, reachable, 5_000);
      await shop.works(existing, row.fresh);
    }
  }
  await shop.untilGone(existing);
  // The folder is as before the row, and the nodes must get back to that without a flag.
  await shop.operator.sync();
}

async function assertPromptUndo({ operator }: Shop, symptom: RegExp): Promise<void> {
  const lines = await operator.lastLines();
  const secondOf = (pattern: RegExp) => lines.find(({ text }) => pattern.test(text))?.second ?? NaN;
  const seconds = secondOf(/undoing the rollout/) - secondOf(symptom);
  assert.ok(seconds < 20, `the undo started after ${seconds} s`);
}

/** Checks that a run finds a refusal by Pod Security at its first API server, and advises well. */
export async function refuseRestricted(shop: Shop): Promise<void> {
  const label = (change: string) =>
    shop.kubectl("label", "ns", "shop", `pod-security.kubernetes.io/enforce${change}`);
  const configuration = { defaults: { enforce: "restricted" } };
  const apiServer = { admissionControl: [{ name: "PodSecurity", configuration }] };
  using _file = shop.operator.write("control-plane/row.yaml", { cluster: { apiServer } });
  await using stack = new AsyncDisposableStack();
  await label("-");
  stack.defer(async () => void await label("=privileged"));
  const { end, cause, steps, text } = await shop.sync();
  assert.equal(end, "undone", text);
  assert.equal(steps.filter(({ state }) => state !== "notStarted").length, 1);
  assert.match(
    cause,
    /shop\/\w+ cannot create new pods: “violates PodSecurity[^…]*”\n.* with a pod-security/,
  );
  assert.doesNotMatch(text, /talos-probe/);
  await shop.works();
}
