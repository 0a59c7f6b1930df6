/** Runs the guides' procedures that erase the only control plane node, and the refusals before. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { documentedCommands } from "../support/doc_examples.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTER = "10.0.2.15";
const WORKER = "10.0.2.16";
const LONG = { size: "long" } as const;

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

/** Runs a guide's commands on the control plane node, and checks that the cluster survives. */
async function follow(page: string, procedure: string): Promise<void> {
  const uid = await cluster.writeMarker(procedure);
  const { user } = cluster;
  await Deno.copyFile(cluster.configFile(MASTER), join(user.home, "controlplane.yaml"));
  const { address } = cluster.node(MASTER);
  const [program, env] = user.commandLine([]);
  const run = async (line: string) => {
    const script = line.replace("10.0.0.5", address).replace(/^talosctl/, '"$@"');
    const options = { args: ["-c", script, "sh", ...program], cwd: user.home, env };
    const { success, stderr } = await new Deno.Command("sh", options).output();
    assert.ok(success, `${line}: ${new TextDecoder().decode(stderr)}`);
  };
  for (const line of documentedCommands(page, procedure)) {
    if (!line.includes("--insecure")) {
      await run(line);
      continue;
    }
    // The guide tells the reader to wait for the node before and after this command.
    await eventually(() => run(line));
    await eventually(() => cluster.talosctl(MASTER, "version"));
  }
  assert.deepEqual(await cluster.readMarker(), { uid, written: procedure });
  await user.print(["health"]);
}

containerTest("a graceful reset of the only control plane node is refused", async () => {
  cluster = await ContainerCluster.create({ name: "erase", workers: 1 });
  await assert.rejects(cluster.user.print(["reset"]), /reset needs --nodes/);
  await assert.rejects(cluster.talosctl(MASTER, "reset"), /no members left.*--graceful=false/);
  assert.equal(await cluster.boots(MASTER), 1);
}, LONG);

containerTest("a reset is refused while a bound volume is on the node", async () => {
  const values = [cluster.node(WORKER).name];
  const matchExpressions = [{ key: "kubernetes.io/hostname", operator: "In", values }];
  const nodeAffinity = { required: { nodeSelectorTerms: [{ matchExpressions }] } };
  const sources = {
    pinned: { hostPath: { path: "/var/db" }, nodeAffinity },
    present: { hostPath: { path: "/var/log" } },
    absent: { hostPath: { path: "/var/absent" } },
  };
  const common = { accessModes: ["ReadWriteOnce"], storageClassName: "" };
  const size = { storage: "1Mi" };
  for (const [name, source] of Object.entries(sources)) {
    await cluster.kubectl.apply({
      apiVersion: "v1",
      kind: "PersistentVolume",
      metadata: { name },
      spec: { ...common, ...source, capacity: size },
    });
    await cluster.kubectl.apply({
      apiVersion: "v1",
      kind: "PersistentVolumeClaim",
      metadata: { name, namespace: "default" },
      spec: { ...common, volumeName: name, resources: { requests: size } },
    });
  }
  await cluster.kubectl.print(["wait", "pv", "--all", "--for=jsonpath={.status.phase}=Bound"]);
  // The worker is the only endpoint, and then the control plane node forwards the calls.
  const { address } = cluster.node(WORKER);
  for (const flags of [["-e", address, "-n", address], ["-n", WORKER]]) {
    const { code, stderr } = await cluster.user.run([...flags, "reset"]);
    assert.deepEqual(stderr.match(/default\/\w+/g), ["default/pinned", "default/present"], stderr);
    assert.equal(code, 1);
  }
  await cluster.kubectl.print(["delete", "pvc,pv", "--all", "-n", "default"]);
}, LONG);

containerTest("the guide's commands erase /var on the only control plane node", async () => {
  await follow("recover.md", "erase-only-var");
}, LONG);

// A container has no disks to encrypt, so the node gets its previous configuration.
containerTest("the guide's commands for encrypting the only control plane node work", async () => {
  await follow("storage.md", "encrypt-only-node");
}, LONG);
