/** Tests `upgrade --wait` with a node that upgrades or rolls back. */
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import {
  bytes,
  DEAD_NODE,
  responsesPerNode,
  streamPerNode,
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { noProblems } from "../../cmd/talosctl/testing/kubernetes.ts";
import { Home, type Run } from "./spec.ts";

const NODE = "10.0.0.1";
/**
 * The upgrade call to this node fails with Unavailable, as if the endpoint rebooted during the
 * image pull.
 */
const LOST_NODE = "10.0.0.3";
/** Refuses upgrades. */
const BUSY_NODE = "10.0.0.2";
const RUNNING = { version: "v1", slot: "A", state: "permanent", other: "", message: "" };
const FAULT = "v2 was tried and failed: it did not come up";

/** Upgrades a node. From the second query on, it reports `state` with a new boot ID. */
async function upgrade(state: typeof RUNNING, nodes: readonly string[]): Promise<Run> {
  await using home = await Home.make();
  const pki = await testPki();
  let requested = false;
  let polls = 0;
  const hasRebooted = () => requested && polls > 1;
  await using node = await TestNode.start(pki, (router) => {
    router.service(InspectService, noProblems);
    router.service(MachineService, {
      upgrade(_request, { requestHeader }) {
        requested = true;
        if (targetNodes(requestHeader).includes(LOST_NODE)) {
          throw new ConnectError("the connection broke", Code.Unavailable);
        }
        const ack = { ack: "Upgrade accepted" };
        return {
          messages: responsesPerNode(requestHeader, ack).map((answer) => {
            const hostname = "metadata" in answer ? answer.metadata.hostname : "";
            return hostname === BUSY_NODE ? { metadata: { hostname, error: "busy" } } : answer;
          }),
        };
      },
      async *read(_request, { requestHeader }) {
        yield* streamPerNode(requestHeader, [{ bytes: bytes(hasRebooted() ? "two\n" : "one\n") }]);
      },
    });
    router.service(ResourceService, {
      get(_request, { requestHeader }) {
        if (requested) polls++;
        const yaml = bytes(JSON.stringify(hasRebooted() ? state : RUNNING));
        return { messages: responsesPerNode(requestHeader, { resource: { spec: { yaml } } }) };
      },
    });
  });
  await Deno.writeTextFile(
    home.at("c"),
    testTalosconfig(pki, { endpoints: [node.endpoint], nodes }),
  );
  return await home.run([
    ...["--talosconfig", "c", "upgrade", "--image", "registry.test/installer:v2", "--wait"],
  ]);
}

Deno.test("talosctl upgrade --wait reports the state of the release until it is permanent", async () => {
  const permanent = { ...RUNNING, version: "v2", slot: "B" };
  const { code, stdout, stderr } = await upgrade(permanent, [NODE]);
  assert.equal(code, 0, stderr);
  assert.match(stdout, /Upgrade accepted/);
  assert.match(
    stderr,
    /10\.0\.0\.1: v1 in slot A is still running\n10\.0\.0\.1: v2 in slot B is permanent/,
  );
});

Deno.test("talosctl upgrade --wait fails after a rollback, also without --nodes", async () => {
  const back = { ...RUNNING, state: "rolledBack", message: FAULT };
  const { code, stderr } = await upgrade(back, []);
  assert.equal(code, 1);
  assert.ok(stderr.includes(FAULT), stderr);
});

Deno.test("talosctl upgrade --wait does not wait for a node that refused the upgrade", async () => {
  const permanent = { ...RUNNING, version: "v2", slot: "B" };
  const { code, stderr } = await upgrade(permanent, [NODE, BUSY_NODE]);
  assert.equal(code, 1);
  assert.match(stderr, /10\.0\.0\.1: v2 in slot B is permanent/);
  assert.doesNotMatch(stderr, /10\.0\.0\.2: v\d in slot/);
  assert.match(stderr, /busy/);
});

Deno.test("talosctl upgrade --wait upgrades the other nodes if one is down", async () => {
  const permanent = { ...RUNNING, version: "v2", slot: "B" };
  const { code, stderr } = await upgrade(permanent, [DEAD_NODE, NODE]);
  assert.equal(code, 1);
  assert.match(stderr, /10\.0\.0\.1: v2 in slot B is permanent/);
  assert.match(stderr, /^10\.0\.0\.9: skipped: no route to host$/m);
});

Deno.test("talosctl upgrade --wait names the node whose connection broke, and waits for the others", async () => {
  const permanent = { ...RUNNING, version: "v2", slot: "B" };
  const { code, stdout, stderr } = await upgrade(permanent, [NODE, LOST_NODE]);
  assert.equal(code, 1);
  assert.match(stdout, /^10\.0\.0\.1 +Upgrade accepted/m);
  assert.match(stderr, /10\.0\.0\.1: v2 in slot B is permanent/);
  assert.match(stderr, /^10\.0\.0\.3: .*the connection broke/m);
});
