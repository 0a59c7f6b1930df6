// @isolated It changes the environment.
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { parseConfig } from "$lib/config/mod.ts";
import { isRunning } from "$lib/process/mod.ts";
import { openTalosconfig } from "$lib/talosconfig/mod.ts";
import { denoHost } from "../host.ts";
import { testCreateOptions } from "../testing/cluster.ts";
import { createCluster } from "./create.ts";
import { destroyCluster } from "./destroy.ts";
import { configFile } from "./machines.ts";
import type { ProcessRef } from "./process.ts";
import { findState } from "./state.ts";

/** A fake QEMU whose machines stay in the background. Emulated machines print a line. */
const FAKE_QEMU = `#!/bin/sh
accel=; pid=; console=
while [ $# -gt 0 ]; do
  case "$1" in
    --version) exit ;;
    -accel) accel=$2 ;;
    -pidfile) pid=$2 ;;
    -chardev) console=$(echo "$2" | sed 's/.*path=//; s/,.*//') ;;
  esac
  shift
done
sleep 600 >/dev/null 2>&1 &
echo $! >"$pid"
case "$accel" in tcg*) echo "[    0.000000] Linux version 6.1.0" >>"$console" ;; esac
`;

Deno.test({
  name: "createCluster() starts again with the settings for emulation if the console stays empty",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "create-test-" });
    const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
    const kernel = join(home, "vmlinuz");
    await Deno.writeTextFile(kernel, "kernel");
    await Deno.writeTextFile(join(home, "qemu-system-x86_64"), FAKE_QEMU, { mode: 0o755 });
    const user = new AbortController();
    const lines: string[] = [];
    let hanging: Promise<readonly ProcessRef[] | undefined> | undefined;
    const options = testCreateOptions(home, kernel, {
      accelerator: "kvm",
      emptyConsoleMs: 100,
      signal: AbortSignal.any([user.signal, AbortSignal.timeout(120_000)]),
      say(line) {
        lines.push(line.replace(/ at 127[\d.]+/, ""));
        if (line.includes("failed to start")) {
          hanging = findState(options.directory).then((state) => state?.processes);
        }
        if (line.endsWith("(tcg)")) user.abort(new Error("enough"));
      },
    });
    const path = Deno.env.get("PATH") ?? "";
    Deno.env.set("PATH", `${home}:${path}`);
    try {
      await assert.rejects(createCluster(host, options), /enough/);
      assert.deepEqual(lines.filter((line) => /^(starting|the first)/.test(line)), [
        "starting c-master-1 (kvm)",
        "the first VM failed to start with kvm: the console is still empty after 100ms. " +
        "Recreating the cluster with tcg (slower)",
        "starting c-master-1 (tcg)",
      ]);
      assert.deepEqual(await Promise.all((await hanging)!.map(isRunning)), [false]);
      assert.equal((await findState(options.directory))?.hasKubernetes, true);
      const text = await Deno.readTextFile(configFile(options.directory, { name: "c-master-1" }));
      const { install } = parseConfig(text).config!.machine;
      assert.deepEqual(install?.extraKernelArgs, EMULATED_ARGUMENTS);
      // The context of the first attempt is gone, so the name is free again.
      assert.equal((await openTalosconfig(Deno, options.talosconfig)).current, "c");
      const result = await Deno.readTextFile(join(home, ".cache/talos/accelerator.json"));
      assert.equal(JSON.parse(result).fault, "the console is still empty after 100ms");
    } finally {
      Deno.env.set("PATH", path);
      await destroyCluster(options.directory, () => {});
      await Deno.remove(home, { recursive: true });
    }
  },
});
