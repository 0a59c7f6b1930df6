import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { verifyLeaders } from "./verify.ts";

Deno.test("verifyLeaders() rejects while a lease is the one from the backup", async () => {
  const verify = (schedulerLease: number, scheduler = {}) => {
    const find = async (_type: unknown, { name }: { name: string }) => {
      const resourceVersion = String(name === "kube-scheduler" ? schedulerLease : 101);
      return { metadata: { resourceVersion } };
    };
    const config = { cluster: { scheduler } } as MachineConfig;
    return verifyLeaders({ find } as never, config, 100, new AbortController().signal);
  };
  await assert.rejects(verify(7), /kube-scheduler has no leader yet/);
  await verify(102);
  await verify(7, { extraArgs: { "leader-elect": "false" } });
});
