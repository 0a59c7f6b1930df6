/** Tests pod resource limits and user namespaces, which need a virtual machine. */
// @size long
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { TestProgram } from "../conformance/e2e.ts";
import { BUSYBOX_IMAGE, testImages } from "../conformance/images.ts";
import { needsCgroups } from "../conformance/results.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOT_MS } from "../support/node.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

const OPTIONS = { size: "long", unless: await diskSkipReason() } as const;

const stack = new AsyncDisposableStack();
Deno.test.afterAll(() => stack.disposeAsync());
let started: Promise<ContainerCluster> | undefined;

/** Creates a cluster in which only the machine takes pods. */
async function startCluster(): Promise<ContainerCluster> {
  const { path } = stack.use(await tempDir());
  const { images: built } = await testImages(path);
  // Otherwise the endpoint of a single node is a loopback address.
  const cluster = stack.use(await ContainerCluster.create({ vip: true, built }));
  const { kubectl } = cluster;
  await kubectl.print(["cordon", cluster.names[0]!]);
  const sysctls = set("/machine/sysctls", { "user.max_user_namespaces": "1000" });
  const nameservers = set("/machine/network/nameservers", ["10.0.2.3"]);
  // One test limits its pod to 1 % of a CPU. With the clock of the host, it does not start in time.
  stack.use(await joinMachine(cluster, path, [sysctls, nameservers], { countsInstructions: true }));
  await eventually(async () => {
    await kubectl.print(["wait", `node/${MACHINE.name}`, "--for=condition=Ready"]);
  }, BOOT_MS);
  return cluster;
}

containerTest("root in a pod with hostUsers: false is not the root of the node", async () => {
  const { kubectl } = await (started ??= startCluster());
  const container = { name: "map", image: BUSYBOX_IMAGE, command: ["cat", "/proc/self/uid_map"] };
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "own-users" },
    spec: { hostUsers: false, restartPolicy: "Never", containers: [container] },
  });
  await kubectl.print([
    ...["wait", "pod/own-users", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=280s"],
  ]).catch(async (error) => {
    throw new Error(await kubectl.print(["describe", "pod/own-users"]), { cause: error });
  });
  // The first ID in the pod, the same ID on the node, and their number; see user_namespaces(7).
  assert.match(await kubectl.print(["logs", "own-users"]), /^\s*0\s+[1-9]\d{4,}\s+65536\n$/);
}, OPTIONS);

containerTest("the conformance tests that need cgroup controllers pass", async () => {
  const program = await TestProgram.build();
  const titles = (await program.list()).filter(needsCgroups);
  assert.notEqual(titles.length, 0);
  const { kubectl } = await (started ??= startCluster());
  const attempts = await program.run(titles, kubectl);
  assert.deepEqual(attempts.filter(({ failure }) => failure !== undefined), []);
}, OPTIONS);
