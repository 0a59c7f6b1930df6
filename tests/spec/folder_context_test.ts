/** Tests that the folder of a cluster takes the place of a talosconfig. */
import assert from "node:assert/strict";
import { allCommands } from "$lib/cli/program.ts";
import {
  createAdminIdentity,
  createSecrets,
  encodeSecrets,
  KUBERNETES_VERSION,
} from "$lib/config/mod.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import {
  DEAD_NODE,
  responsesPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { Home } from "./spec.ts";

const now = new Date();
const secrets = await createSecrets({ now });
const pki = { ca: secrets.ca, client: await createAdminIdentity({ ca: secrets.ca, now }) };

function startNode(mode: "node" | "maintenance" = "node", answer = {}): Promise<TestNode> {
  const routes: Parameters<typeof TestNode.start>[1] = (router) => {
    testRoutes(router);
    router.service(InspectService, {
      problems: (_, { requestHeader }) => ({ messages: responsesPerNode(requestHeader, answer) }),
    });
  };
  return TestNode.start(pki, routes, "127.0.0.1", 0, mode);
}

/** Writes a folder with the control plane `node`, and a worker that does not answer. */
async function writeFolder(directory: string, node: TestNode): Promise<void> {
  const topf = {
    clusterName: "demo",
    clusterEndpoint: "https://10.0.0.5:6443",
    kubernetesVersion: KUBERNETES_VERSION,
    // Only the folder of a local cluster can name a port.
    data: { localCluster: "none" },
    nodes: [
      { host: "cp1", ip: "10.0.0.5", role: "control-plane", data: { localAddress: node.endpoint } },
      { host: "w1", ip: DEAD_NODE, role: "worker" },
    ],
  };
  await Deno.mkdir(directory, { recursive: true });
  await Deno.writeTextFile(`${directory}/topf.yaml`, JSON.stringify(topf));
  await Deno.writeTextFile(`${directory}/secrets.yaml`, encodeSecrets(secrets));
}

Deno.test("--folder logs in with the folder, although a patch is damaged", async () => {
  await using home = await Home.make();
  await using node = await startNode();
  await writeFolder("demo", node);
  await Deno.mkdir("demo/all");
  await Deno.writeTextFile("demo/all/a.yaml", "machine: {env: {A: ref+vault://a}}");
  await Deno.writeTextFile(
    "other",
    testTalosconfig(await testPki(), { endpoints: ["127.0.0.1:1"] }),
  );
  for (
    const line of [
      "services --folder demo",
      "--folder demo/topf.yaml services",
      "services --folder demo --endpoints cp1",
      "kubeconfig - --folder demo",
      "config new --folder demo",
    ]
  ) {
    const { code, stderr } = await home.run(line.split(" "), { TALOSCONFIG: "other" });
    assert.deepEqual([code, stderr], [0, ""], line);
  }
  const { stdout } = await home.run(["services", "--folder", "demo", "--nodes", "cp1"]);
  assert.match(stdout, /^10\.0\.0\.5 /m);
});

Deno.test("--folder with --insecure calls a host of the folder", async () => {
  await using home = await Home.make();
  await using node = await startNode("maintenance");
  await writeFolder("demo", node);
  const { code, stderr } = await home.run(["why", "-i", "--folder", "demo", "-n", "cp1"]);
  assert.equal(code, 0, stderr);
});

Deno.test("why --folder asks a node that has not joined, and repeats the flag in its advice", async () => {
  await using home = await Home.make();
  const problems = [{ code: "disk.full", subject: "/var" }];
  await using node = await startNode("node", { problems });
  await writeFolder("demo", node);
  const { code, stdout } = await home.run(["why", "--folder", "demo", "--all"]);
  assert.equal(code, 2);
  assert.match(stdout, /^10\.0\.0\.9\b/m);
  assert.match(stdout, /talosctl --folder \/\S+\/demo /);
  assert.match(
    (await home.run(["why", "--folder", "demo", "-n", "cp1", "--all"])).stdout,
    /^10\.0\.0\.5\b/,
  );
});

Deno.test("--folder refuses a second cluster and an empty --nodes, and needs a folder", async () => {
  await using home = await Home.make();
  await using node = await startNode();
  await writeFolder("demo", node);
  for (
    const [line, message] of [
      ["reset --folder demo --context a", /--folder and --context cannot be used together/],
      [
        "backup now --folder demo --talosconfig a",
        /--folder and --talosconfig cannot be used together/,
      ],
      ["reboot --folder demo --nodes=", /--nodes is empty/],
      ["reboot --folder mistyped", /Cannot find "mistyped"/],
      ["config endpoint a --folder demo", /^warning: --folder has no effect here/],
    ] as const
  ) assert.match((await home.run(line.split(" "))).stderr, message);
});

Deno.test("the help of each command lists --folder once", async () => {
  await using home = await Home.make();
  const output = { out() {}, err() {} };
  for (const { path } of await allCommands(talosctl(output, denoHost({}, output)))) {
    const { stdout } = await home.run([...path.slice(1), "--help"]);
    assert.equal(stdout.match(/^ +(-o, )?--folder string/gm)?.length, 1, path.join(" "));
  }
});
