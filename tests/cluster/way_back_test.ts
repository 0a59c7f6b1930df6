/**
 * Tests downgrading Kubernetes, and undoing upgrades and manifest changes.
 *
 * The lower minor version is the real one. The lower patch version is the newest programs under an
 * older tag.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import {
  KUBERNETES_RELEASES,
  KUBERNETES_VERSION,
  kubernetesImages,
  minorOfImage,
} from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import type { RunResult } from "../../cmd/talosctl/rollout/result.ts";
import { CURL, curlImage } from "../addons/images.ts";
import { Shop, shopObject, workload } from "./_shop.ts";
import { Witness } from "./_witness.ts";
import { containerTest, eventually } from "./containers.ts";
import { HARMFUL_RUNS, runHarmful } from "./harmful_runs.ts";

const MASTER = "test-master-1";
const WORKER = "test-worker-1";
const NEW = KUBERNETES_VERSION;
const MINOR = minorOfImage(`:v${NEW}`)!;
const LOWER_PATCH = `1.${MINOR}.0`;
const LOWER_MINOR = KUBERNETES_RELEASES.at(-2)!.version;
const TOO_OLD = `1.${MINOR - 2}.4`;

let shared: { readonly shop: Shop; readonly witness: Witness } | undefined;

Deno.test.afterAll(async () => {
  await shared?.witness[Symbol.asyncDispose]();
  await shared?.shop[Symbol.asyncDispose]();
});

function setVersion({ cluster, operator }: Shop, version: string): void {
  const text = Deno.readTextFileSync(join(cluster.folder, "topf.yaml"));
  operator.write("topf.yaml", text.replace(/(kubernetesVersion:).*/, `$1 ${version}`));
}

/** Declares a test that begins with this version, on the cluster of the previous test if any. */
function testFrom(version: string, title: string, test: (shop: Shop) => Promise<void>): void {
  containerTest(title, async () => {
    if (shared) {
      setVersion(shared.shop, version);
      await shared.shop.operator.sync(["--downgrade"]);
    } else {
      await using work = await tempDir();
      const shop = await Shop.start({
        built: [await curlImage(work.path)],
        blank: true,
        workers: 1,
        flags: ["--kubernetes-version", version],
        images: [`:v${LOWER_MINOR}`],
        alias: (name) => name.replace(`:v${NEW}`, `:v${LOWER_PATCH}`),
      });
      shared = { shop, witness: await Witness.start(shop) };
    }
    await test(shared.shop);
    await shared.witness.check();
  }, { size: "long" });
}

/** Checks the images of the control plane, of kube-proxy, and of both kubelets. */
async function assertVersion({ cluster }: Shop, version: string): Promise<void> {
  const images = await cluster.kubectl.print([
    ...["-n", "kube-system", "get", "pods", "-o", "jsonpath={.items[*].spec.containers[0].image}"],
  ]);
  const found = images.split(/\s+/).filter((image) => image.includes("/kube-"));
  for (const name of cluster.names) {
    found.push(await cluster.talosctl(name, "read", "/var/lib/kubelet/last-image"));
  }
  assert.deepEqual(found.map((image) => image.trim().split(":v").at(-1)), Array(7).fill(version));
}

function stepsOf({ steps }: RunResult): string[] {
  return steps.map(({ action, host }) => `${action} ${host}`);
}

const DOWNGRADE_STEPS = [
  `downgrade kubelet on ${WORKER}`,
  ...["kubelet", "kube-proxy", "kube-scheduler", "kube-controller-manager", "kube-apiserver"]
    .map((component) => `downgrade ${component} on ${MASTER}`),
];

testFrom(NEW, "plan and a node refuse an API server two minor versions lower", async (shop) => {
  const { cluster, operator } = shop;
  await cluster.kubectl.get("-n", "kube-system", "configmap", `talos-kubernetes-1.${MINOR}`);
  const reason = new RegExp(`has run Kubernetes 1\\.${MINOR}, .* as far as 1\\.${MINOR - 1}`);
  setVersion(shop, TOO_OLD);
  assert.match(await operator.expect(1, "plan", "--downgrade"), reason);
  const patch = { cluster: { apiServer: { image: kubernetesImages(TOO_OLD).apiServer } } };
  const words = ["patch", "machineconfig", "-p", JSON.stringify(patch)];
  await assert.rejects(cluster.talosctl(MASTER, ...words), reason);
});

testFrom(NEW, "sync refuses a downgrade while there is an object of a new kind", async (shop) => {
  const spec = { taint: { key: "example.com/broken", effect: "NoSchedule" } };
  const rule = shopObject("resource.k8s.io/v1", "DeviceTaintRule", "broken", { spec });
  await using _rule = await shop.apply([rule]);
  setVersion(shop, LOWER_MINOR);
  const { end, summary, cause } = await shop.sync("--downgrade");
  assert.deepEqual([end, summary], ["stopped", "nothing was changed"]);
  assert.deepEqual(cause.match(/\w+ objects: .\w+/g), ["DeviceTaintRule objects: “broken"]);
});

testFrom(NEW, "a downgrade is undone if new pods would lack a field", async (shop) => {
  const sources = [{ clusterTrustBundle: { name: "ca", path: "ca.crt", optional: true } }];
  const trusting = workload("trusting", {
    pod: { volumes: [{ name: "ca", projected: { sources } }] },
  });
  await using _trusting = await shop.apply([trusting]);
  await shop.untilReady([trusting]);
  setVersion(shop, LOWER_MINOR);
  const result = await shop.sync("--downgrade");
  assert.equal(result.end, "undone", result.text);
  assert.match(result.cause, /Deployment shop\/trusting would lose .*clusterTrustBundle/);
  await eventually(() => assertVersion(shop, NEW), 30_000);
});

testFrom(NEW, "an undone rollout deletes its quota, and keeps an older object", async (shop) => {
  const older = shopObject("v1", "ConfigMap", "older", { data: { a: "1" } });
  await using _older = await shop.apply([older]);
  const row = HARMFUL_RUNS.find(({ title }) => title.includes("quota"))!;
  const patch = structuredClone(row.patch) as { cluster: { inlineManifests: object[] } };
  patch.cluster.inlineManifests.push({ name: "older", contents: JSON.stringify(older) });
  await runHarmful(shop, { ...row, patch });
  assert.doesNotMatch(await shop.kubectl("get", "resourcequotas", "-o", "name"), /compute/);
  assert.equal(await shop.kubectl("get", "configmap", "older", "-o", "jsonpath={.data.a}"), "1");
});

testFrom(NEW, "sync lowers a patch version only with --downgrade, kubelets first", async (shop) => {
  setVersion(shop, LOWER_PATCH);
  using _label = shop.operator.write("worker/row.yaml", { machine: { nodeLabels: { a: "b" } } });
  const refused = await shop.sync();
  assert.equal(refused.summary, "nothing was changed");
  assert.ok(refused.cause.includes(`runs ${NEW}; set that version, or add --downgrade`));
  const result = await shop.sync("--downgrade");
  assert.equal(result.end, "done", result.text);
  assert.deepEqual(stepsOf(result), [...DOWNGRADE_STEPS, `configure ${WORKER}`]);
  await assertVersion(shop, LOWER_PATCH);
  await shop.operator.expect(0, "plan");
});

testFrom(LOWER_PATCH, "sync goes back by a minor version although it is killed", async (shop) => {
  setVersion(shop, LOWER_MINOR);
  const { operator } = shop;
  const kills = operator.kills;
  await operator.run(["sync", "--yes", "--downgrade"], 1_000, /downgrading kube-scheduler/);
  assert.equal(operator.kills, kills + 1);
  await operator.sync(["--downgrade"]);
  await assertVersion(shop, LOWER_MINOR);
  setVersion(shop, TOO_OLD);
  const refusal = await operator.expect(1, "plan", "--downgrade");
  assert.ok(refusal.includes(`ConfigMap kube-system/talos-kubernetes-1.${MINOR}`), refusal);
});

const ADMISSION = "admissionregistration.k8s.io/v1";

/** Refuses the pods of `web` while the API server has the new image. */
const POLICY = [
  shopObject(ADMISSION, "ValidatingAdmissionPolicy", "old-only", {
    spec: {
      paramKind: { apiVersion: "v1", kind: "Pod" },
      matchConstraints: {
        objectSelector: { matchLabels: { app: "web" } },
        resourceRules: [
          { apiGroups: [""], apiVersions: ["v1"], operations: ["CREATE"], resources: ["pods"] },
        ],
      },
      validations: [{ expression: `!params.spec.containers[0].image.endsWith("${NEW}")` }],
    },
  }),
  shopObject(ADMISSION, "ValidatingAdmissionPolicyBinding", "old-only", {
    spec: {
      policyName: "old-only",
      validationActions: ["Deny"],
      paramRef: {
        namespace: "kube-system",
        name: `kube-apiserver-${MASTER}`,
        parameterNotFoundAction: "Allow",
      },
    },
  }),
];

testFrom(LOWER_MINOR, "an upgrade is undone if a workload would get no new pod", async (shop) => {
  await using _policy = await shop.apply(POLICY);
  setVersion(shop, NEW);
  const result = await shop.sync();
  assert.equal(result.end, "undone", result.text);
  assert.match(result.cause, /Deployment shop\/web cannot create new pods/);
  assert.deepEqual(stepsOf(result), [`upgrade kube-apiserver on ${MASTER}`]);
  await eventually(() => assertVersion(shop, LOWER_MINOR), 30_000);
});

testFrom(
  LOWER_MINOR,
  "an upgrade is fully undone if its last kubelet harms a pod",
  async (shop) => {
    const agent = workload("agent", {
      kind: "DaemonSet",
      probe: `grep -q ${LOWER_MINOR} /kubelet/last-image`,
      pod: { volumes: [{ name: "kubelet", hostPath: { path: "/var/lib/kubelet" } }] },
      container: { volumeMounts: [{ name: "kubelet", mountPath: "/kubelet", readOnly: true }] },
    });
    await using _agent = await shop.apply([agent]);
    await shop.untilReady([agent]);
    setVersion(shop, NEW);
    const result = await shop.sync();
    assert.equal(result.end, "undone", result.text);
    assert.match(result.cause, /agent/);
    assert.equal(stepsOf(result).at(-1), `upgrade kubelet on ${WORKER}`);
    await eventually(() => assertVersion(shop, LOWER_MINOR), 30_000);
  },
);

/** Fails if the API server says that it has the new version, but not if it does not answer. */
const NEEDS_OLD_SERVER = [
  "cd /var/run/secrets/kubernetes.io/serviceaccount;",
  '! curl -s --max-time 3 --cacert ca.crt --header "Authorization: Bearer $(cat token)"',
  `https://$KUBERNETES_SERVICE_HOST/version | grep -q v${NEW}`,
].join(" ");

testFrom(
  LOWER_MINOR,
  "an upgrade is undone if its API server makes a pod unready",
  async (shop) => {
    const operator = workload("operator", { probe: NEEDS_OLD_SERVER, container: { image: CURL } });
    await using _operator = await shop.apply([operator]);
    await shop.untilReady([operator]);
    setVersion(shop, NEW);
    const result = await shop.sync();
    assert.equal(result.end, "undone", result.text);
    assert.match(result.cause, /shop\/operator/);
    await eventually(() => assertVersion(shop, LOWER_MINOR), 30_000);
    await shop.untilReady([operator]);
  },
);

testFrom(LOWER_MINOR, "an upgrade completes after a downgrade", async (shop) => {
  setVersion(shop, NEW);
  const result = await shop.sync();
  assert.equal(result.end, "done", result.text);
  await assertVersion(shop, NEW);
  await shop.operator.expect(0, "plan");
});
