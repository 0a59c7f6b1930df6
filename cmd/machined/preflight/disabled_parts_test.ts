import assert from "node:assert/strict";
import type { Request } from "../trial/request.ts";
import { checkDisabledParts } from "./disabled_parts.ts";

/** The flag's value before and after a change, and what that turns off. */
type Case = readonly [before: string | undefined, after: string | undefined, off?: string];

const CONTROLLERS: readonly Case[] = [
  [undefined, "*,tokencleaner,-persistentvolume-binder", "persistentvolume-binder"],
  [undefined, "*", "tokencleaner"],
  [undefined, "tokencleaner,job", "all controllers that it does not list"],
  ["*,-ttl", "*,-ttl-controller,-cronjob", "cronjob"],
  ["*,-ttl", undefined],
  ["*", "*,ttl,-ttl,-bootstrapsigner"],
];

const APIS: readonly Case[] = [
  [undefined, "batch/v1=false", "batch/v1"],
  [undefined, "batch/v1/cronjobs=false", "batch/v1/cronjobs"],
  [undefined, "api/all=false,apps/v1=true", "api/ga"],
  ["networking.k8s.io/v1beta1", undefined, "networking.k8s.io/v1beta1"],
  ["api/all=true", undefined, "api/beta, api/alpha"],
  ["batch/v1=false", "batch/v1=false,api/alpha=false,api/beta=true"],
  ["batch/v1=true", undefined],
];

for (
  const [program, flag, cases] of [
    ["controllerManager", "controllers", CONTROLLERS],
    ["apiServer", "runtime-config", APIS],
  ] as const
) {
  const withFlag = (value: string | undefined) => {
    const cluster = { [program]: { extraArgs: { [flag]: value } } };
    return { config: { machine: { type: "controlplane" }, cluster } };
  };
  for (const [before, after, off] of cases) {
    const title = `names ${off ?? "nothing"} when ${flag} changes from ${before} to ${after}`;
    Deno.test(`checkDisabledParts() ${title}`, () => {
      const request = { running: withFlag(before), next: withFlag(after) } as unknown as Request;
      const named = checkDisabledParts(request)
        .map(({ message }) => /turns off (.*);/.exec(message)?.[1]);
      assert.deepEqual(named, off ? [off] : []);
    });
  }
}
