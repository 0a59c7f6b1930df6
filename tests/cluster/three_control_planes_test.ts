/**
 * Tests changes and outages on three control planes with a virtual IP, and a worker. Each test
 * continues with the cluster of the previous one, and leaves it healthy.
 */
// @size long
import type { Operator } from "./_sync.ts";
import { createThreeControlPlanes } from "./_three_control_planes.ts";
import { type ContainerCluster, containerTest } from "./containers.ts";

const LONG = { size: "long" } as const;

let cluster: ContainerCluster;
let operator: Operator;

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
});

containerTest("sync creates a cluster that matches its folder", async () => {
  operator = await createThreeControlPlanes();
  cluster = operator.cluster;
  await operator.expect(0, "plan");
}, { ...LONG, startsMachine: true });
