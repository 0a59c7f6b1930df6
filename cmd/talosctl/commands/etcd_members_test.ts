import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import {
  responsesPerNode,
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../testing/cluster.ts";

const NODES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

/** Runs a command in a context with three nodes, which share a list of members. */
async function run(...args: string[]) {
  const members = new Set(NODES);
  /** The number of members that leave at the same time. */
  let leaving = 0;
  let mostLeaving = 0;
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) => {
    router.service(MachineService, {
      async etcdLeaveCluster(_request, { requestHeader }) {
        const nodes = targetNodes(requestHeader);
        mostLeaving = Math.max(mostLeaving, leaving += nodes.length);
        await new Promise((resolve) => setTimeout(resolve, 20));
        leaving -= nodes.length;
        const messages = nodes.map((hostname) => {
          if (members.size === 1) return { metadata: { hostname, error: "it is the only member" } };
          members.delete(hostname);
          return { metadata: { hostname } };
        });
        return { messages };
      },
      etcdRemoveMember({ member }, { requestHeader }) {
        const nodes = targetNodes(requestHeader);
        if (nodes.length === 0) members.delete(member);
        const messages = nodes.map((hostname) => ({
          metadata: { hostname, error: members.delete(member) ? "" : "no such member" },
        }));
        return { messages: nodes.length === 0 ? responsesPerNode(requestHeader, {}) : messages };
      },
    });
  });
  const folder = await Deno.makeTempDir();
  const TALOSCONFIG = `${folder}/talosconfig`;
  const target = { endpoints: [node.endpoint], nodes: NODES };
  await Deno.writeTextFile(TALOSCONFIG, testTalosconfig(pki, target));
  let errors = "";
  const output = { out: () => {}, err: (text: string) => void (errors += text) };
  const program = talosctl(output, denoHost({ HOME: folder, TALOSCONFIG }, output));
  const code = await execute(program, ["etcd", ...args], output);
  await Deno.remove(folder, { recursive: true });
  return { code, errors, members: [...members], mostLeaving };
}

Deno.test("etcd leave calls one node after the other", async () => {
  const { code, errors, members, mostLeaving } = await run("leave");
  assert.deepEqual([code, members, mostLeaving], [1, ["10.0.0.3"], 1]);
  assert.match(errors, /^10\.0\.0\.3: it is the only member\n/);
});

Deno.test("etcd remove-member succeeds in a context with several nodes", async () => {
  const { code, errors, members } = await run("remove-member", "10.0.0.2");
  assert.deepEqual([code, errors, members], [0, "", ["10.0.0.1", "10.0.0.3"]]);
});
