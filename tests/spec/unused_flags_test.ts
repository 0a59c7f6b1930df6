/** A flag is used, or talosctl says that it is not. */
import assert from "node:assert/strict";
import { Home } from "./spec.ts";

/** There is no talosconfig, so each command fails after its warnings, and before any connection. */
async function firstLine(command: string): Promise<string> {
  await using home = await Home.make();
  const { stderr } = await home.run(command.split(" "));
  return stderr.split("\n")[0]!;
}

for (
  const [command, wanted] of [
    ["patch mc -p [] --timeout 1m", "--timeout has no effect without --try"],
    ["edit mc --timeout 1m", "--timeout has no effect without --try"],
    ["config-history restore 1 --timeout 1m", "--timeout has no effect without --try"],
    [
      "disks -i -e a",
      "--endpoints has no effect with --insecure, which connects directly to the node in --nodes",
    ],
    [
      "bootstrap --recover-skip-hash-check",
      "--recover-skip-hash-check has no effect without --recover-from",
    ],
    [
      "kubeconfig --merge=false --force-context-name a",
      "--force-context-name has no effect with --merge=false",
    ],
    ["netstat --all --listening", "--listening has no effect with --all"],
    ["list --humanize", "--humanize has no effect without --long"],
    [
      "convert-k8s --endpoint a",
      "--endpoint has no effect because this command no longer converts anything",
    ],
    [
      "config add a -e b --ca c --crt d --key e",
      '--endpoints has no effect on this command; use "talosctl config endpoint ADDRESS" and ' +
      '"talosctl config node ADDRESS"',
    ],
    [
      "gen secrets --from-controlplane-config a --talos-version v0.8",
      "--talos-version has no effect with --from-controlplane-config",
    ],
    [
      "cluster create --masters 0 -i a --dns-domain b",
      "--dns-domain has no effect with --input-dir; use --config-patch",
    ],
  ] as const
) {
  Deno.test(`talosctl ${command} warns of the unused flag`, async () => {
    assert.equal(await firstLine(command), `warning: ${wanted}`);
  });
}

Deno.test("talosctl does not warn of flags that are used", async () => {
  for (
    const command of [
      "patch mc -p [] --timeout 1m --try",
      "patch mc -p [] --timeout 1m --mode try",
      "list -l --humanize",
      "apply-config -i -e a -n a",
    ]
  ) assert.doesNotMatch(await firstLine(command), /^warning/, command);
});

for (
  const [command, wanted] of [
    ["apply-config --confirm --dry-run", "--confirm and --dry-run cannot be used together"],
    ["apply-config --confirm -f a", "--confirm and --file cannot be used together"],
    ["apply-config -i --interactive -f a", "--interactive and --file cannot be used together"],
    [
      "patch mc -p [] --immediate --on-reboot",
      "--immediate and --on-reboot cannot be used together",
    ],
    [
      "patch mc -p [] --immediate --mode reboot",
      "--mode reboot and --immediate cannot be used together",
    ],
    ["edit mc --mode auto --on-reboot", "--mode auto and --on-reboot cannot be used together"],
    ["bootstrap --recover-from=", "--recover-from is empty: give it a value, or omit it"],
    ["backup restore ", "argument 1 is empty; expected [<backup>|<file>]"],
  ] as const
) {
  Deno.test(`talosctl refuses ${command}`, async () => {
    assert.equal(await firstLine(command), wanted);
  });
}

Deno.test("gen config accepts an empty --install-disk if a patch selects the disk", async () => {
  await using home = await Home.make();
  const patch = "machine: {install: {diskSelector: {size: '>= 10GB'}}}";
  const command = "gen config a https://a:6443 -t worker -o - --install-disk=".split(" ");
  const { code, stdout, stderr } = await home.run([...command, "--config-patch", patch]);
  assert.equal(code, 0, stderr);
  assert.doesNotMatch(stdout, /^ +disk: \/dev/m);
});

Deno.test("health accepts an empty --worker-nodes", async () => {
  assert.doesNotMatch(await firstLine("health --worker-nodes="), /--worker-nodes/);
});
