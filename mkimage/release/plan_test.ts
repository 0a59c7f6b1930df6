import assert from "node:assert/strict";
import { ARCHS } from "$lib/arch/mod.ts";
import { checkTag, chooseAssets, diskAssets, parseDestination } from "./plan.ts";

Deno.test("diskAssets() has the platforms and boards of each architecture", () => {
  const both = (arch: string) =>
    ["aws-$.raw.zst", "azure-$.vhd.zst", "gcp-$.tar.gz", "hcloud-$.raw.xz", "metal-$.raw.zst"]
      .concat("nocloud-$.raw.zst", "openstack-$.raw.zst").map((name) => name.replace("$", arch));
  assert.deepEqual(
    diskAssets(ARCHS.amd64).map(({ file }) => file).sort(),
    [...both("amd64"), "digital-ocean-amd64.raw.gz", "vmware-amd64.ova"].sort(),
  );
  assert.deepEqual(
    diskAssets(ARCHS.arm64).map(({ file }) => file).sort(),
    [...both("arm64"), "metal-rpi_4-arm64.img.xz"].sort(),
  );
});

Deno.test("chooseAssets() lists the assets when a name is unknown", () => {
  assert.deepEqual([...chooseAssets(["iso", "aws"])], ["iso", "aws"]);
  assert.throws(
    () => chooseAssets(["iso", "cd"]),
    /Cannot release "cd": valid assets are .* iso, /,
  );
});

Deno.test("checkTag() refuses versions that nodes or registries would refuse", () => {
  for (const tag of ["v9.0.0", "v9.0.0-rc.1"]) checkTag(tag);
  for (const tag of ["", "dev", "9.0.0", "v0.1.0", "v9.0.0+build"]) {
    assert.throws(() => checkTag(tag), /use a tag such as/, tag);
  }
});

Deno.test("parseDestination() returns the registry and the names of its images", () => {
  for (
    const [text, endpoint, prefix] of [
      ["ghcr.io/example/", "https://ghcr.io", "ghcr.io/example"],
      ["a.io:5000/b/c-d", "https://a.io:5000", "a.io:5000/b/c-d"],
      ["http://10.0.0.2:5000", "http://10.0.0.2:5000", "10.0.0.2:5000"],
      ["docker.io/example", "https://registry-1.docker.io", "docker.io/example"],
    ] as const
  ) assert.deepEqual(parseDestination(text), { endpoint, prefix });
  for (const text of ["", "example", "a.io/Example", "a.io/b:v1", "ftp://a.io", "u:p@a.io"]) {
    assert.throws(() => parseDestination(text), /^TypeError: Cannot push to/, text);
  }
});
