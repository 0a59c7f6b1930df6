/** Correct changes that close ports, or remove files and mounts, and that a run has to keep. */
import assert from "node:assert/strict";
import { allow, savedConfig } from "./_cases.ts";
import {
  HOST_PORT_SERVER,
  mounting,
  nodePortService,
  untilAnswering,
  workerFirewall,
} from "./_published.ts";
import { BREAKS_SLOW_PROBE, type Shop, type ShopObject, slowlyProbed, WORKERS } from "./_shop.ts";
import { eventually } from "./containers.ts";

export interface ValidRun {
  readonly title: string;
  /** The patch for the workers, and the one that it replaces. */
  readonly patch: object;
  readonly before?: object;
  /** They are ready before the run. */
  readonly existing: readonly ShopObject[];
  /** Addresses with ports that answer before the run. */
  readonly reachable?: readonly string[];
  readonly flags?: readonly string[];
  /** Whether the namespace of the application is exempt. */
  readonly isExempt?: boolean;
  /** The arguments of kubectl for a change that the user makes after the first step. */
  readonly meanwhile?: readonly string[];
  /** Patterns for the output of the run, which begins with its plan. */
  readonly prints?: readonly RegExp[];
  /** A pattern that the output must not match. */
  readonly omits?: RegExp;
  /** Whether to wait until the trials of the nodes require the pods of `existing`. */
  readonly isRequiredByTrial?: boolean;
}

const PUBLIC = nodePortService("web-public", 30080);
const FILE = { path: "/var/agent/agent.conf", op: "create", permissions: 0o644, content: "1" };
const FILE_USER = mounting("file-user", { path: FILE.path, type: "File" });
const MOUNT = { source: "/var/agent", destination: "/var/agent", type: "bind", options: ["bind"] };

/** With this timing, a pod stays ready for 20 minutes while its probe fails. */
const TOLERANT = { periodSeconds: 2, failureThreshold: 600 };
/** A script that succeeds the first time, and then fails every other time. */
const FLAPS = "if rm /failed; then false; else touch /failed; fi";

export const VALID_RUNS: readonly ValidRun[] = [
  {
    title: "a warning for a pod that stays ready although its probe keeps failing",
    patch: BREAKS_SLOW_PROBE,
    existing: [slowlyProbed("tolerant", TOLERANT)],
    prints: [/warning: .*shop\/tolerant.* is still ready, but one of its probes is failing/],
  },
  {
    title: "the usual watch for a pod whose probe was already flapping",
    patch: { machine: { sysctls: { "net.ipv4.tcp_synack_retries": "4" } } },
    existing: [slowlyProbed("flapping", TOLERANT, FLAPS)],
    isRequiredByTrial: true,
    omits: /probes is failing/,
  },
  {
    title: "a firewall that keeps the ports of the application for the office or for all hosts",
    patch: workerFirewall(
      allow("tcp", ["30080"], ["192.168.1.0/24"]),
      allow("tcp", ["8085"], ["0.0.0.0/0"]),
    ),
    existing: [
      nodePortService("web-public", 30080, { externalIPs: ["203.0.113.80"] }),
      nodePortService("web-udp", 0, { ports: [{ port: 53, protocol: "UDP", nodePort: 30053 }] }),
      HOST_PORT_SERVER,
    ],
    reachable: ["10.0.2.16:30080", "10.0.2.16:8085"],
    prints: [
      /hosts outside 192\.168\.1\.0\/24 will lose .* TCP node port 30080 \(Service shop\/web-/,
      /all hosts will lose .* UDP node port 30053 \(Service shop\/web-udp\) on test-worker-1, /,
      /not checked: load balancer addresses: 203\.0\.113\.80:80 \(Service shop\/web-/,
    ],
  },
  {
    title: "a closed port and a deleted file of a pod, after --skip-workload-check",
    before: { machine: { files: [FILE] } },
    patch: workerFirewall(),
    existing: [PUBLIC, FILE_USER],
    reachable: ["10.0.2.16:30080"],
    flags: ["--skip-workload-check"],
    prints: [
      /all hosts will lose access to TCP node port 30080/,
      /warning: pod shop\/file-user-\w+ mounts/,
    ],
  },
  {
    title: "a closed port and a deleted file of a pod in an exempt namespace",
    before: { machine: { files: [FILE] } },
    patch: workerFirewall(),
    existing: [PUBLIC, FILE_USER],
    reachable: ["10.0.2.16:30080"],
    isExempt: true,
  },
  {
    title: "a sysctl while the user gives a Service a wrong target port",
    patch: { machine: { sysctls: { "net.ipv4.tcp_synack_retries": "4" } } },
    existing: [PUBLIC],
    reachable: ["10.0.2.16:30080"],
    meanwhile: [
      "patch",
      "service/web-public",
      "-p",
      '{"spec":{"ports":[{"port":80,"targetPort":9}]}}',
    ],
  },
  {
    title:
      "the removal of a file beside those of a pod, and of a mount that the kubelet has anyway",
    before: { machine: { files: [FILE], kubelet: { extraMounts: [MOUNT] } } },
    patch: {},
    existing: [mounting("directory-user", { path: "/var/agent", type: "Directory" })],
    prints: [
      /warning: pod shop\/directory-user-\w+ mounts the directory containing \S+\/agent\.conf/,
    ],
  },
];

/** @throws {Error} unless `sync` is done with the patch of a row */
export async function runValid(shop: Shop, row: ValidRun): Promise<void> {
  const { existing, reachable = [], flags = [], prints = [] } = row;
  const name = "worker/row.yaml";
  {
    using _file = shop.operator.write(name, row.before ?? {});
    if (row.before) await shop.operator.sync();
    await using stack = new AsyncDisposableStack();
    stack.use(await shop.apply(existing));
    await shop.untilReady(existing);
    await untilAnswering(shop, reachable);
    if (row.isRequiredByTrial) await shop.untilRequired();
    if (row.isExempt) {
      await shop.kubectl("label", "namespace", "shop", "talos.dev/workload-check=false");
      stack.defer(async () => {
        await shop.kubectl("label", "namespace", "shop", "talos.dev/workload-check-");
      });
    }
    shop.operator.write(name, row.patch);
    const [{ end, text }] = await Promise.all([
      shop.sync(...flags),
      row.meanwhile && changeMeanwhile(shop, row.meanwhile),
    ]);
    assert.equal(end, "done", text);
    // With `-o json`, the plan is on the standard error, too.
    for (const pattern of prints) assert.match(text, pattern);
    if (row.omits) assert.doesNotMatch(text, row.omits);
    await shop.works();
  }
  await shop.untilGone(existing);
  await shop.operator.sync();
}

/** Runs kubectl as soon as the first worker has another configuration. */
async function changeMeanwhile(shop: Shop, args: readonly string[]): Promise<void> {
  const before = await savedConfig(shop.cluster, WORKERS[0]);
  await eventually(async () =>
    assert.notEqual(await savedConfig(shop.cluster, WORKERS[0]), before)
  );
  await shop.kubectl(...args);
}
