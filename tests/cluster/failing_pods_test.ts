/** Tests that `why` reports failing user pods, including where and why they fail. */
// @size long
import assert from "node:assert/strict";
import { type Pod, podReady, restartCount } from "$lib/kube/mod.ts";
import { TOOLS } from "../addons/images.ts";
import { describe, listCauses } from "./_cases.ts";
import { sharedShop, WORKERS, workload } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";

const onShop = sharedShop();

function mounting(volume: object) {
  return {
    pod: { volumes: [{ name: "data", ...volume }] },
    container: { volumeMounts: [{ name: "data", mountPath: "/data" }] },
  };
}

/** They fail at the same time, because each is confirmed only after a minute. */
const FAILING = [
  [
    workload("agent", {
      kind: "DaemonSet",
      ...mounting({ hostPath: { path: "/var/agent/key", type: "File" } }),
    }),
    /^10\.0\.2\.19 .*hostPath type check failed.*differs from .* in machine\.files/,
  ],
  [
    workload("exits", { script: "echo 'cannot open the database'; exit 3" }),
    /exits with code 3: cannot open the database/,
  ],
  [workload("typo", { container: { image: `${TOOLS}-typo` } }), /latest-typo/],
  [workload("unmounted", mounting({ secret: { secretName: "tls" } })), /secret "tls" not found/],
  [
    workload("unplaced", { pod: { nodeSelector: { gpu: "yes" } } }),
    /didn't match Pod's node affinity/,
  ],
  [
    workload("refused", { pod: { serviceAccountName: "robot" } }),
    /serviceaccount "robot" not found/,
  ],
] as const;

containerTest(
  "why quotes the cause of each failing workload, and status counts them",
  onShop(async (shop) => {
    const { cluster, operator } = shop;
    const files = [{ path: "/var/agent/key", op: "create", permissions: 0o644, content: "1" }];
    using _file = operator.write(`node/${WORKERS[0]}/key.yaml`, { machine: { files } });
    await operator.sync();
    await using _objects = await shop.apply(FAILING.map(([object]) => object));
    await eventually(async () => {
      const causes = await listCauses(cluster);
      for (const [{ metadata: { name } }, pattern] of FAILING) {
        const cause = causes.find(({ subject }) => subject.endsWith(` shop/${name}`));
        assert.ok(cause, `${name} is missing in: ${causes.map(describe).join("\n")}`);
        assert.match(describe(cause), pattern);
        const kind = name === "agent"
          ? ["workload.failsOnNode", false]
          : ["workload.failing", true];
        assert.deepEqual([cause.code, cause.minor], kind);
        assert.ok(cause.confirmed, `${name} is still new`);
      }
    }, 150_000);
    assert.match(
      await operator.expect(2, "why", "--all"),
      /^Deployment shop\/exits is failing: “.*cannot open the database” \[workload\.failing\]$/m,
    );
    assert.match(await operator.expect(2, "status"), /\b6 workloads or other objects are failing/);
  }, 3),
  { size: "long" },
);

/** The first exits once when the test tells it to, and the second after every start. */
const RESTARTING = [
  workload("speaker", {
    kind: "DaemonSet",
    script: "if rm /data/crash; then sleep 40; exit 1; fi; exec sleep 86400",
    ...mounting({ emptyDir: {} }),
  }),
  workload("leaks", { script: "sleep 20; exit 1", pod: { nodeName: WORKERS[1] } }),
];

containerTest(
  "why reports a restart loop between two crashes, but not a single crash after reboots",
  onShop(async (shop) => {
    const { cluster } = shop;
    await using _objects = await shop.apply(RESTARTING);
    await shop.untilReady(RESTARTING);
    const findPod = async (app: string, node: string): Promise<Pod> => {
      const selectors = ["-l", `app=${app}`, "--field-selector", `spec.nodeName=${node}`];
      return JSON.parse(await shop.kubectl("get", "pods", ...selectors, "-o", "json")).items[0];
    };
    const untilRestarted = (app: string, node: string, restarts: number) =>
      eventually(async () => {
        const pod = await findPod(app, node);
        assert.ok(podReady(pod) && restartCount(pod) >= restarts, JSON.stringify(pod.status));
      }, 240_000);
    const causesOf = async (app: string) =>
      (await listCauses(cluster)).filter(({ subject }) => subject.endsWith(` shop/${app}`));

    await cluster.talosctl(WORKERS[0], "reboot", "--wait=false");
    await untilRestarted("speaker", WORKERS[0], 1);
    const { metadata } = await findPod("speaker", WORKERS[0]);
    await eventually(() => shop.kubectl("exec", metadata.name, "--", "touch", "/data/crash"));
    await cluster.talosctl(WORKERS[0], "reboot", "--wait=false");
    await untilRestarted("speaker", WORKERS[0], 3);
    assert.deepEqual((await causesOf("speaker")).map(describe), []);

    await eventually(async () => {
      await untilRestarted("leaks", WORKERS[1], 3);
      const causes = await causesOf("leaks");
      assert.ok(podReady(await findPod("leaks", WORKERS[1])), "the container has exited again");
      assert.match(causes.map(describe).join(), /exits with code 1/);
    }, 300_000);
  }, 3),
  { size: "long" },
);
