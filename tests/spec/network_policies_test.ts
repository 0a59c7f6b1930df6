/** Tests that new clusters enforce NetworkPolicies, and that existing ones don't change. */
import assert from "node:assert/strict";
import { createSecrets, encodeSecrets, parseConfig } from "$lib/config/mod.ts";
import { Home } from "./spec.ts";

const GEN_CONFIG = "gen config demo https://192.0.2.1:6443 --force".split(" ");
const GEN_CLUSTER = "gen cluster demo https://192.0.2.1:6443 -o . --workers w=192.0.2.2".split(" ");
const RENDERED = "output/control-plane-1.yaml";
const ENFORCING = { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: true } };

const cniPatch = (cni: object) => JSON.stringify({ cluster: { network: { cni } } });
const flannelDocument = (fields: object) =>
  JSON.stringify({ apiVersion: "v1alpha1", kind: "KubeFlannelCNIConfig", ...fields });

/** Patches of a user, each with the CNI settings that result from it. */
const CHOICES: readonly (readonly [string, object])[] = [
  ...[
    { name: "none" },
    { name: "custom", urls: ["https://cni.example/a.yaml"] },
    { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: false } },
  ].map((cni) => [cniPatch(cni), cni] as const),
  [cniPatch({ name: "flannel" }), ENFORCING],
  [flannelDocument({}), ENFORCING],
  [
    flannelDocument({ kubeNetworkPoliciesEnabled: false }),
    { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: false } },
  ],
];

/** Runs a command that must not print a warning. */
async function run(home: Home, ...args: string[]): Promise<void> {
  const { code, stderr } = await home.run(args);
  assert.equal(code, 0, stderr);
  assert.doesNotMatch(stderr, /warning/);
}

async function cniIn(path: string): Promise<unknown> {
  const { config, errors } = parseConfig(await Deno.readTextFile(path));
  assert.deepEqual(errors, []);
  return config?.cluster.network?.cni;
}

Deno.test("gen config enforces policies unless a patch decides otherwise", async () => {
  await using home = await Home.make();
  await run(home, ...GEN_CONFIG);
  assert.deepEqual(await cniIn("controlplane.yaml"), ENFORCING);
  assert.deepEqual(await cniIn("init.yaml"), ENFORCING);
  assert.equal(await cniIn("worker.yaml"), undefined);
  for (const [patch, cni] of CHOICES) {
    await run(home, ...GEN_CONFIG, "--config-patch-control-plane", patch);
    assert.deepEqual(await cniIn("controlplane.yaml"), cni, patch);
  }
});

Deno.test("gen config omits the setting for a Talos version that doesn't know it", async () => {
  await using home = await Home.make();
  await run(home, "gen", "secrets");
  for (const [version, cni] of [["v0.9"], ["v1.12.6"], ["v1.13", ENFORCING]] as const) {
    for (const more of [[], ["--with-secrets", "secrets.yaml"]]) {
      await run(home, ...GEN_CONFIG, "--talos-version", version, ...more);
      assert.deepEqual(await cniIn("controlplane.yaml"), cni, version);
    }
  }
});

Deno.test("gen cluster enforces policies unless a patch decides otherwise", async () => {
  await using home = await Home.make();
  await run(home, ...GEN_CLUSTER);
  await run(home, "render");
  assert.deepEqual(await cniIn(RENDERED), ENFORCING);
  const deletion = [flannelDocument({ $patch: "delete" }), { name: "none" }] as const;
  for (const [patch, cni] of [...CHOICES, deletion]) {
    await Deno.writeTextFile("all/0-first.yaml", patch);
    await run(home, "render");
    assert.deepEqual(await cniIn(RENDERED), cni, patch);
  }
});

Deno.test("--with-secrets enforces policies only if the cluster of the secrets does", async () => {
  for (const cni of [ENFORCING, undefined]) {
    await using home = await Home.make();
    if (cni) await run(home, "gen", "secrets", "-o", "a.yaml");
    else {await Deno.writeTextFile(
        "a.yaml",
        encodeSecrets(await createSecrets({ now: new Date() })),
      );}
    await run(home, ...GEN_CONFIG, "--with-secrets", "a.yaml");
    assert.deepEqual(await cniIn("controlplane.yaml"), cni);
    await run(
      home,
      ..."gen secrets --from-controlplane-config controlplane.yaml -o b.yaml".split(" "),
    );
    await run(home, ...GEN_CLUSTER, "--with-secrets", "b.yaml");
    await run(home, "render");
    assert.deepEqual(await cniIn(RENDERED), cni);
  }
});
