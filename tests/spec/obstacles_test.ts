/** The commands that start a service, on a node that knows why the service is down. */
import assert from "node:assert/strict";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { Home } from "./spec.ts";

interface Cause {
  readonly code: ProblemCode;
  readonly subject?: string;
  readonly confirmed?: boolean;
}

async function run(line: string, cause: Cause) {
  const problems = [
    { confirmed: true, detail: "the facts", explains: ["service.down/etcd"], ...cause },
    { code: "service.down", subject: "etcd" },
  ];
  let requests = 0;
  const accept = () => {
    requests++;
    return { messages: [{}] };
  };
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) => {
    router.service(MachineService, { bootstrap: accept, serviceRestart: accept });
    router.service(InspectService, {
      problems: () => ({ messages: [{ problems, state: { machineType: "controlplane" } }] }),
    });
  });
  await using home = await Home.make();
  await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, { endpoints: [node.endpoint] }));
  const result = await home.run(line.split(" "), { TALOSCONFIG: home.at("c") });
  return { ...result, requests };
}

Deno.test("talosctl bootstrap fails with the cause if the configuration stops etcd", async () => {
  for (
    const line of ["bootstrap", "-n 10.0.0.1 bootstrap --force", "bootstrap --recover-from db"]
  ) {
    const { code, stderr, requests } = await run(line, { code: "config.noAddress" });
    assert.match(stderr, /config\.noAddress.*the facts.*Cannot bootstrap/s);
    assert.deepEqual([code, requests], [1, 0]);
  }
});

const NORMAL = /^\S+ the cluster is starting.*\n$/;
const ACCEPTED: readonly (readonly [string, Cause, RegExp])[] = [
  ["bootstrap", { code: "image.unreachable" }, /the facts.*will start once/s],
  ["bootstrap", { code: "config.noAddress", confirmed: false }, /the facts.*will start once/s],
  ["bootstrap", { code: "etcd.notBootstrapped" }, NORMAL],
  ["bootstrap", { code: "node.starved" }, NORMAL],
  ["bootstrap", { code: "dhcp.noAnswer", confirmed: false }, NORMAL],
  ["service etcd restart", { code: "image.notFound" }, /^warning: etcd cannot run.*the facts/s],
  ["service etcd restart", { code: "service.hung", subject: "etcd" }, /^$/],
  ["service kubelet restart", { code: "image.notFound" }, /^$/],
];

for (const [line, cause, expected] of ACCEPTED) {
  Deno.test(`talosctl ${line} prints only a real obstacle, with ${cause.code}`, async () => {
    const { code, stderr, requests } = await run(line, cause);
    assert.match(stderr, expected);
    assert.deepEqual([code, requests], [0, 1]);
  });
}
