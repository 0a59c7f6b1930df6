import assert from "node:assert/strict";
import { ARCHS } from "$lib/arch/mod.ts";
import { spdxDocument } from "./sbom.ts";

const OPTIONS = {
  inputs: [
    { name: "libc6", version: "2.36-9+deb12u1", sha256: "ab".repeat(32), type: "deb" as const },
    { name: "@deno/linux", version: "2.9.6", sha256: "cd".repeat(32), type: "npm" as const },
  ].map((input) => ({ ...input, arch: ARCHS.amd64 })),
  components: [
    { modules: [{ path: "example.org/a", version: "v1.0.0", sum: "h1:abc=" }] },
    {
      modules: [
        { path: "example.org/a", version: "v1.0.0", sum: "h1:abc=" },
        { path: "example.org/a", version: "v1.1.0" },
        { path: "std", version: "1.26.8" },
      ],
    },
    { modules: [] },
  ].map(({ modules }, index) => ({
    component: { name: `program${index}` },
    version: "v1.0.0",
    programs: [{ sha256: "01".repeat(32) }],
    modules,
  })),
  bundled: ["1.14.1", "2.9.1"].map((version) => ({ name: "tslib", version, licence: "0BSD" })),
  stamp: { tag: "v0.1.0", sha: "abc", built: "2026-01-01T00:00:00Z" },
  bundleSha256: "ef".repeat(32),
};

Deno.test("spdxDocument() lists each package, component and Go module once, by package URL", () => {
  const document = JSON.parse(spdxDocument(OPTIONS));
  assert.equal(document.spdxVersion, "SPDX-2.3");
  assert.deepEqual(
    document.packages.map((one: { externalRefs: { referenceLocator: string }[] }) =>
      one.externalRefs[0]!.referenceLocator
    ),
    [
      "pkg:generic/talos@v0.1.0",
      "pkg:deb/debian/libc6@2.36-9%2Bdeb12u1?arch=amd64&distro=bookworm",
      "pkg:npm/%40deno/linux@2.9.6",
      "pkg:npm/tslib@1.14.1",
      "pkg:npm/tslib@2.9.1",
      "pkg:generic/program0@v1.0.0",
      "pkg:generic/program1@v1.0.0",
      "pkg:generic/program2@v1.0.0",
      "pkg:golang/example.org/a@v1.0.0",
      "pkg:golang/example.org/a@v1.1.0",
      "pkg:golang/stdlib@1.26.8",
    ],
  );
  const ids = document.packages.map((one: { SPDXID: string }) => one.SPDXID);
  for (const id of ids) assert.match(id, /^SPDXRef-[A-Za-z0-9.-]+$/);
  const related = document.relationships.map((one: { relatedSpdxElement: string }) =>
    one.relatedSpdxElement
  );
  assert.deepEqual(related.toSorted(), ids.toSorted());
});

Deno.test("spdxDocument() is equal for equal builds, and has the time of the build stamp", () => {
  assert.equal(spdxDocument(OPTIONS), spdxDocument(OPTIONS));
  assert.equal(JSON.parse(spdxDocument(OPTIONS)).creationInfo.created, OPTIONS.stamp.built);
});

Deno.test("spdxDocument() has a different documentNamespace when only the packages differ", () => {
  const [all, fewer] = [OPTIONS.inputs, OPTIONS.inputs.slice(1)]
    .map((inputs) => JSON.parse(spdxDocument({ ...OPTIONS, inputs })).documentNamespace);
  assert.notEqual(all, fewer);
});
