import assert from "node:assert/strict";
import { parse } from "$lib/cli/mod.ts";
import { FORMER_FLAGS, formerFlagNotes, installImage } from "../commands/cluster_create.ts";

function notes(...tokens: string[]): string[] {
  const { flags } = parse(tokens, FORMER_FLAGS, { usage: "", min: 0, max: 0 });
  return formerFlagNotes(flags as Parameters<typeof formerFlagNotes>[0]);
}

Deno.test("formerFlagNotes() lists flags of Talos 0.9 that have no effect", () => {
  assert.deepEqual(notes(), []);
  assert.deepEqual(notes("--cni-bundle-url=https://a/b", "-p", "80:80/tcp", "--ipv4"), [
    "--cni-bundle-url has no effect on QEMU VMs",
    "--exposed-ports has no effect on QEMU VMs",
  ]);
});

for (
  const written of [
    "--init-node-as-endpoint",
    "--ipv6",
    "--ipv4=false",
    "--wireguard-cidr=10.1.0.0/24",
  ]
) {
  Deno.test(`formerFlagNotes() rejects ${written} and gives the reason`, () => {
    assert.throws(() => notes(written), {
      name: "UsageError",
      message: new RegExp(`^flag ${written.split("=")[0]}\\S* is not supported: .+`),
    });
  });
}

Deno.test("installImage() uses the tag in TAG unless the flag is set", () => {
  const env = { TAG: "v0.2.0" };
  assert.equal(installImage({ installImage: "" }, { env: {} }), "");
  assert.equal(
    installImage({ installImage: "" }, { env }),
    "talos.invalid/installer:v0.2.0",
  );
  assert.equal(installImage({ installImage: "a/b:c" }, { env }), "a/b:c");
});

Deno.test("cluster create defaults to --arch arm64 on an arm64 host", async () => {
  const script = `
    Object.defineProperty(Deno, "build", { value: { ...Deno.build, arch: "aarch64" } });
    const { clusterCreateCommand } = await import("../commands/cluster_create.ts");
    const { parse } = await import("$lib/cli/mod.ts");
    console.log(parse([], clusterCreateCommand.flags, { usage: "", min: 0, max: 0 }).flags.arch);`;
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", script],
    cwd: import.meta.dirname!,
    stderr: "inherit",
  }).output();
  assert.equal(new TextDecoder().decode(stdout), "arm64\n");
});
