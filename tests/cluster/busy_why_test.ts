/** Tests that routine cluster activity causes no false alarms or long change lists in `why`. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { isSerious } from "$lib/diagnosis/mod.ts";
import { keepDeploying, repeat } from "./_busy.ts";
import { describe } from "./_cases.ts";
import { createDatabase, podTemplate } from "./_operator.ts";
import { Shop, shopObject, workload } from "./_shop.ts";
import { why } from "./_why.ts";
import { containerTest } from "./containers.ts";

const CALLS = 20;
const MAX_CHANGES = 5;
const MANAGER = "--field-manager=busy-controller";
const ROLES = Array.from({ length: 2 * MAX_CHANGES }, (_, number) => `role-${number}`);

/** These look like failures, but aren't. */
const LOOK_ALIKES = [
  shopObject("batch/v1", "CronJob", "report", {
    spec: {
      schedule: "* * * * *",
      jobTemplate: { spec: { template: podTemplate("report", { script: "sleep 3" }, "Never") } },
    },
  }),
  shopObject("v1", "Service", "peers", { spec: { clusterIP: "None", selector: { app: "none" } } }),
  shopObject("storage.k8s.io/v1", "StorageClass", "local", {
    provisioner: "kubernetes.io/no-provisioner",
    volumeBindingMode: "WaitForFirstConsumer",
  }),
  shopObject("v1", "PersistentVolumeClaim", "unused", {
    spec: {
      storageClassName: "local",
      accessModes: ["ReadWriteOnce"],
      resources: { requests: { storage: "1Gi" } },
    },
  }),
];

/** Edits what controllers edit: their state, the annotations of Nodes, and a role. */
async function editObjects({ cluster: { kubectl } }: Shop): Promise<void> {
  const beat = `busy.example/beat=${Date.now()}`;
  const data = JSON.stringify({ data: { beat } });
  await kubectl.print(["-n", "kube-system", "patch", "configmap/busy", "-p", data, MANAGER]);
  await kubectl.print(["annotate", "nodes", "--all", "--overwrite", beat, MANAGER]);
  await kubectl.print(["label", "clusterrole/busy", "--overwrite", beat, MANAGER]);
}

containerTest("why exits with 0 and lists few changes while a cluster is busy", async () => {
  await using shop = await Shop.start({ workers: 1 });
  const { kubectl } = shop.cluster;
  await kubectl.print(["-n", "kube-system", "create", "configmap", "busy"]);
  // The edits of these roles are more changes than fit under "Before".
  for (const role of ["busy", ...ROLES]) {
    await kubectl.print(["create", "clusterrole", role, "--verb=get", "--resource=pods"]);
  }
  await using _lookAlikes = await shop.apply(LOOK_ALIKES);
  await using _database = await createDatabase(shop, {});
  await systemClock.sleep(1_000);
  await kubectl.print(["label", "clusterroles", ...ROLES, "edited=true"]);
  await editObjects(shop);
  // It gives each call something with the lines "Before". It has never worked, so it is minor.
  await using _waiting = await shop.apply([workload("waiting", { probe: "false" })]);
  await using _deploying = await keepDeploying(shop, 7_000);
  await using _editing = repeat(1_000, () => editObjects(shop));
  let mostChanges = 0;
  for (let call = 0; call < CALLS; call++) {
    await systemClock.sleep(2_000);
    // This also checks that the exit status is 0 without a serious cause.
    const { causes } = await why(shop.cluster);
    assert.deepEqual(causes.filter(isSerious).map(describe), []);
    for (const { subject, changes } of causes) {
      assert.doesNotMatch(subject, /^(CronJob|Job|Database|Service|PersistentVolumeClaim) /);
      mostChanges = Math.max(mostChanges, changes.length);
      const text = changes.map(({ description }) => description).join();
      assert.doesNotMatch(text, /configmap\/busy|node\//);
    }
  }
  assert.equal(mostChanges, MAX_CHANGES);
}, { size: "long", startsMachine: true });
