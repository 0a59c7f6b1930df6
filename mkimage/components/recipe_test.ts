import assert from "node:assert/strict";
import {
  COREDNS_VERSION,
  ETCD_VERSION,
  FLANNEL_VERSION,
  IMPLICIT_ETCD,
  KUBERNETES_VERSION,
  NETWORK_POLICIES_VERSION,
  NEWER_ETCD,
} from "$lib/config/mod.ts";
import {
  COMPILED_KUBERNETES,
  COMPONENTS,
  type GoComponent,
  IMPLICIT_ETCD_COMPONENT,
  kubernetesComponent,
  NEWER_ETCD_COMPONENT,
} from "./catalog.ts";
import { buildArguments, linkedModules, requiredVersion } from "./recipe.ts";

const GO_MOD = `module example.org/ours

require example.org/alone v1.0.0

require (
	example.org/a v1.2.3
	example.org/a/v2 v2.0.0 // indirect
)
`;

Deno.test("requiredVersion() finds modules in a block and on a single line", () => {
  assert.equal(requiredVersion(GO_MOD, "example.org/a"), "v1.2.3");
  assert.equal(requiredVersion(GO_MOD, "example.org/a/v2"), "v2.0.0");
  assert.equal(requiredVersion(GO_MOD, "example.org/alone"), "v1.0.0");
});

Deno.test("requiredVersion() throws an error with the name of a missing module", () => {
  assert.throws(() => requiredVersion(GO_MOD, "example.org/b"), /does not require example\.org\/b/);
});

Deno.test("linkedModules() returns each module once, and replacements instead of the originals", () => {
  const text = [
    "one: go1.26.0",
    "\tpath\texample.org/a/cmd/one",
    "\tmod\texample.org/ours\t(devel)\t",
    "\tdep\texample.org/b\tv0.0.0",
    "\t=>\texample.org/b\tv0.3.0\th1:bbb=",
    "\tdep\texample.org/a\tv1.2.3\th1:aaa=",
    "\tbuild\t-trimpath=true",
    "two: go1.26.0",
    "\tdep\texample.org/a\tv1.2.3\th1:aaa=",
  ];
  assert.deepEqual(linkedModules(text.join("\n")), [
    { path: "example.org/a", version: "v1.2.3", sum: "h1:aaa=" },
    { path: "example.org/b", version: "v0.3.0", sum: "h1:bbb=" },
  ]);
});

Deno.test("linkedModules() returns the module of the program itself, if it is published", () => {
  const text =
    "runc: go1.26.0\n\tpath\texample.org/runc\n\tmod\texample.org/runc\tv1.4.5\th1:aaa=\n";
  assert.deepEqual(linkedModules(text), [
    { path: "example.org/runc", version: "v1.4.5", sum: "h1:aaa=" },
  ]);
});

const COMPONENT: GoComponent = {
  name: "one",
  language: "go",
  folder: "one",
  module: "example.org/one",
  packages: ["example.org/one"],
};

Deno.test("buildArguments() sets the version and links C statically", () => {
  const args = buildArguments({
    ...COMPONENT,
    cgo: true,
    tags: ["seccomp", "netgo"],
    variables: (version) => ({ "main.version": version }),
  }, "v1.2.3");
  assert.deepEqual(args.slice(-4), [
    ...["-tags", "seccomp,netgo", "-ldflags"],
    "-s -w -X main.version=v1.2.3 -linkmode external -extldflags -static",
  ]);
});

/** Returns the version in the go.mod file of a component. */
async function pinned(name: string): Promise<string> {
  const component = COMPONENTS.find((one) => one.name === name);
  assert.ok(component?.language === "go");
  const goMod = new URL(`${component.folder}/go.mod`, import.meta.url);
  return requiredVersion(await Deno.readTextFile(goMod), component.module);
}

Deno.test("COMPONENTS have the versions of the configuration's default images", async () => {
  for (const name of ["kubelet", "kube-apiserver", "kube-proxy"]) {
    assert.equal(await pinned(name), `v${KUBERNETES_VERSION}`);
  }
  for (const version of COMPILED_KUBERNETES) {
    assert.equal(await pinned(kubernetesComponent("kubelet", version)), `v${version}`);
  }
  assert.equal(await pinned("etcd"), `v${ETCD_VERSION}`);
  assert.equal(await pinned(IMPLICIT_ETCD_COMPONENT), `v${IMPLICIT_ETCD}`);
  assert.equal(await pinned(NEWER_ETCD_COMPONENT), `v${NEWER_ETCD}`);
  assert.equal(await pinned("flannel"), `v${FLANNEL_VERSION}`);
  assert.equal(await pinned("kube-network-policies"), `v${NETWORK_POLICIES_VERSION}`);
  assert.equal(await pinned("coredns"), `v${COREDNS_VERSION}`);
});

Deno.test("COMPONENTS list their packages as tools in go.mod", async () => {
  for (const component of COMPONENTS) {
    if (component.language !== "go" || component.tests) continue;
    const goMod = await Deno.readTextFile(new URL(`${component.folder}/go.mod`, import.meta.url));
    for (const name of component.packages.filter((one) => !one.startsWith("./"))) {
      assert.match(goMod, new RegExp(`^(tool )?\\s*${name.replaceAll(".", "\\.")}$`, "m"));
    }
  }
});
