/** The steps of `rotate-ca` against the code with which a node accepts changes. */
import assert from "node:assert/strict";
import { testUnless } from "$ffi/testing/skip.ts";
import { acceptedKeys, secretsOf } from "$lib/config/mod.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { rotateCa, type RotationDeps } from "../../cmd/talosctl/rotation/ca.ts";
import { withNewSecrets } from "../../cmd/talosctl/rotation/secrets.ts";
import { newKey } from "../../cmd/talosctl/rotation/steps.ts";
import { replaceTokens } from "../../cmd/talosctl/rotation/tokens.ts";
import { lacksNodes, startNodes } from "./talos_client.ts";

const NODE = "127.0.0.2";
const GROUPS = [["machine"], ["cluster", "etcd", "aggregator", "serviceAccount"]] as const;
const MODES = ["auto", "staged", "try", "no-reboot", "reboot"];

testUnless(
  await lacksNodes(),
  "a rotation continues after each interruption, and talosctl 1.12 cannot undo any step",
  async () => {
    const { text: first, config } = await testConfig();
    const names = [...GROUPS.flat(), "machineToken", "bootstrapToken"] as const;
    const next = await withNewSecrets(secretsOf(config), names, { now: new Date() });
    await using nodes = await startNodes(first);
    const running = () => nodes.other.config.running.value!;
    const apply = (text: string, mode: string) =>
      nodes.talosctl(`apply-config -n ${NODE} --mode ${mode}`, text);
    const earlier: string[] = [];
    const deps: RotationDeps = {
      configs: () => Promise.resolve([{ node: NODE, text: running().text }]),
      async change(_, change) {
        earlier.push(running().text);
        const { ok, output } = await apply(change(running().text), "no-reboot");
        assert.ok(ok, output);
      },
      controlPlanes: [NODE],
      trusted: config.machine.ca!.crt + next.ca.crt,
      status: (_, name) =>
        Promise.resolve({
          signedBy: "",
          accepted: acceptedKeys(running().config, name),
          waitingFor: "",
        }),
      restartEtcd: () => Promise.resolve(),
      renewPodTokens: () => Promise.resolve(),
      saveCredentials: () => Promise.resolve(),
      say() {},
    };
    const options = { dryRun: false, timeoutMs: 0, signal: new AbortController().signal, say() {} };
    const interrupted: RotationDeps["change"] = (node, change) =>
      deps.change(node, change).then(() => Promise.reject(new Error("interrupted")));
    for (const group of GROUPS) {
      const keys = group.map((name) => newKey(next, name));
      const rotate = () => rotateCa({ ...deps, change: interrupted }, { ...options, keys });
      for (let step = 0; step < 3; step++) await assert.rejects(rotate(), /^Error: interrupted$/);
      assert.equal(await rotate(), false);
    }
    // The Secret of the previous bootstrap token is in Kubernetes, which does not run here.
    const withKube = () => Promise.resolve(undefined as never);
    const tokens = { machine: next.machineToken, cluster: next.bootstrapToken };
    await replaceTokens({ ...deps, withKube, restartKubelet: withKube }, tokens, options);

    const state = structuredClone(await nodes.other.state());
    assert.equal(earlier.length, 7);
    for (const [i, text] of earlier.entries()) {
      const { ok, output } = await apply(text, MODES[i % MODES.length]!);
      assert.ok(!ok && /secrets that have since been rotated/.test(output), `${i}: ${output}`);
    }
    assert.deepEqual(await nodes.other.state(), state);
  },
);
