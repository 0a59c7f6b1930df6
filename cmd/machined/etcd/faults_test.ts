import assert from "node:assert/strict";
import { LogStore } from "$lib/service/mod.ts";
import type { ContainerHost, NodeContainer } from "../containers/containers.ts";
import { readFault, runMember } from "./faults.ts";

const REPORT = { preparing() {}, running() {}, stopping() {} };

/** Runs an etcd that prints these lines and exits. Returns the error of the service. */
async function errorAfter(...lines: string[]): Promise<string> {
  const logs = new LogStore();
  const run = runMember({} as ContainerHost, logs, {} as NodeContainer, (_host, watched) => () => {
    for (const line of lines) watched.writer("etcd")(line);
    return Promise.reject(new Error("container etcd exited with code 0"));
  });
  const error = await run(new AbortController().signal, REPORT).catch((error: Error) => error);
  assert.equal(new TextDecoder().decode(logs.tail("etcd")), lines.map((l) => `${l}\n`).join(""));
  return error?.message ?? "";
}

Deno.test("runMember() reports that the cluster has removed the member", async () => {
  assert.equal(await errorAfter("stopped remote peer"), "container etcd exited with code 0");
  assert.match(
    await errorAfter(
      '{"msg":"server error","error":"the member has been permanently removed from the cluster"}',
      '{"msg":"stopped remote peer"}',
    ),
    /^the cluster has removed this member; .* "talosctl reset .* EPHEMERAL"$/,
  );
});

Deno.test("runMember() names the port if etcd cannot reach the members that it joins", async () => {
  const line =
    '{"msg":"discovery failed","error":"cannot fetch cluster info from peer urls: could not"}';
  assert.match(await errorAfter(line), /^no other etcd member responds on port 2380; open it/);
});

Deno.test("readFault() distinguishes a lost majority from slow disks", () => {
  const error = new Error("request timed out");
  assert.match(readFault(error, "0").message, /^request timed out; more than half of the etcd/);
  assert.match(readFault(error, "12").message, /^request timed out; the disks or the network/);
});
