/** Tests that `why` reports failing user pods, including where and why they fail. */
// @size long
import assert from "node:assert/strict";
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
