import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { lockCluster, saveState } from "../cluster/state.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";

for (const verb of ["stop", "destroy"]) {
  Deno.test(`cluster ${verb} waits for another process that creates the cluster`, async () => {
    const home = await Deno.makeTempDir({ prefix: "cluster-lock-" });
    const directory = `${home}/.talos/clusters/c`;
    await saveState(directory, {
      provisioner: "qemu",
      name: "c",
      network: { name: "c", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
      nodes: [],
      processes: [],
    });
    const waits = Promise.withResolvers<void>();
    let printed = "";
    const err = (data: string | Uint8Array) => {
      printed += data;
      if (printed.includes("waiting for another process")) waits.resolve();
    };
    const output = { out: () => {}, err };
    const host = denoHost({ HOME: home }, output);
    let running: Promise<number> | undefined;
    await lockCluster(host, directory, async () => {
      running = execute(talosctl(output, host), ["cluster", verb, "--name", "c"], output);
      await Promise.race([waits.promise, running]);
      assert.match(printed, /^waiting for another process to finish using cluster "c"; .*\n$/);
      await Deno.stat(`${directory}/state.json`);
    }, () => assert.fail("it is not locked"));
    assert.equal(await running, 0);
    assert.match(printed, verb === "stop" ? /"c" is not running/ : /no nodes on record/);
    await Deno.remove(home, { recursive: true });
  });
}

Deno.test({
  name: "lockCluster() does no work after the user has interrupted the wait",
  // The interrupted call may get the lock only after the last call of the test.
  sanitizeOps: false,
  sanitizeResources: false,
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "cluster-lock-" });
    const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
    const user = new AbortController();
    let worked = false;
    await lockCluster(host, home, async () => {
      const waiting = lockCluster(
        host,
        home,
        async () => void (worked = true),
        () => queueMicrotask(() => user.abort()),
        user.signal,
      );
      await assert.rejects(waiting, { name: "AbortError" });
    }, () => assert.fail("it is not locked"));
    // Waits until the interrupted call has released the lock.
    await lockCluster(host, home, async () => {}, () => {});
    assert.equal(worked, false);
    await Deno.remove(home, { recursive: true });
  },
});
