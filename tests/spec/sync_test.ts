/** Tests whom `sync` trusts, and the lock of commands that change several nodes. */
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { createSecrets, encodeSecrets, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { checkHealth } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { retry, systemClock } from "$lib/clock/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { EtcdState, InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { lockApi } from "../../cmd/machined/api/cluster.ts";
import {
  bytes,
  responsesPerNode,
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { freeAddress } from "../support/node.ts";
import { Home } from "./spec.ts";

Deno.test("talosctl sync makes no call to a false server in maintenance mode", async () => {
  await using home = await Home.make();
  const ip = freeAddress();
  const calls: string[] = [];
  await using _ = await TestNode.start(
    await testPki(),
    (router) => {
      router.service(InspectService, {
        problems: () => (calls.push("problems"), { messages: [{}] }),
      });
      router.service(MachineService, {
        applyConfiguration() {
          calls.push("apply");
          throw new ConnectError("received", Code.Aborted);
        },
      });
    },
    ip,
    50000,
    "maintenance",
  );
  const file = {
    clusterName: "test",
    clusterEndpoint: "https://10.0.0.5:6443",
    kubernetesVersion: KUBERNETES_VERSION,
    nodes: [{ host: "cp", ip, role: "control-plane" }],
  };
  await Deno.writeTextFile("topf.yaml", JSON.stringify(file));
  await Deno.writeTextFile("secrets.yaml", encodeSecrets(await createSecrets({ now: new Date() })));
  const fails = async (reason: RegExp, ...flags: string[]) => {
    const { code, stdout, stderr } = await home.run(["sync", ...flags]);
    assert.match(stderr, reason);
    assert.equal(code, 1);
    return stdout;
  };
  await fails(/its secrets are wrong.* --new HOST=FINGERPRINT/, "--yes");
  await fails(
    /does not match any of the pinned fingerprints/,
    "--yes",
    "--new",
    `cp=${"A".repeat(43)}=`,
  );
  await fails(/the fingerprint is empty/, "--yes", "--new", "cp=");
  await fails(/--nodes cannot be used with this command/, "--yes", "--new", "cp", "--nodes", ip);
  assert.deepEqual(calls, []);
  const key = /\(fingerprint (\S+)\)/.exec(await fails(/add --yes/, "--new", "cp"))?.[1];
  assert.deepEqual(calls, ["problems"]);
  await fails(/cp: received\n[^]*Stopped/, "--yes", "--new", `cp=${key}`);
});

testsWith("etcd")(
  "two runs of talosctl apply-config take turns, and each stops at its first failure",
  async () => {
    await using home = await Home.make();
    await using etcd = await TestEtcd.make();
    const member = await etcd.start({ name: "a" });
    using client = etcd.client(member);
    await retry(() => checkHealth(client), { pauseMs: 100, limitMs: 120_000 });
    const pki = await testPki();
    const changed: string[] = [];
    const started = Promise.withResolvers<void>();
    const state = { machineType: "controlplane", etcd: EtcdState.QUORUM };
    await using node = await TestNode.start(pki, (router) => {
      router.service(
        ClusterService,
        lockApi({ local: () => Promise.resolve(etcd.client(member)) }),
      );
      router.service(InspectService, {
        problems: (_, { requestHeader }) => ({
          messages: responsesPerNode(requestHeader, { state }),
        }),
      });
      const resource = { spec: { yaml: bytes("machine: {}\n") } };
      router.service(ResourceService, {
        get({ type }, { requestHeader }) {
          if (/status/i.test(type)) throw new ConnectError("unknown", Code.NotFound);
          return { messages: responsesPerNode(requestHeader, { resource }) };
        },
      });
      router.service(MachineService, {
        async applyConfiguration(_, { requestHeader, signal }) {
          const [name = ""] = targetNodes(requestHeader);
          changed.push(name);
          started.resolve();
          await systemClock.sleep(500, signal);
          if (name === "b") throw new ConnectError("refused", Code.InvalidArgument);
          return { messages: responsesPerNode(requestHeader, {}) };
        },
      });
    });
    await Deno.writeTextFile("talosconfig", testTalosconfig(pki, { endpoints: [node.endpoint] }));
    await Deno.writeTextFile("node.yaml", "machine: {}\ncluster: {}\n");
    const words = [
      "--talosconfig",
      "talosconfig",
      "-n",
      "a,b,c",
      "apply-config",
      "-f",
      "node.yaml",
    ];
    const first = home.run(words);
    const second = Promise.race([started.promise, first]).then(() => home.run(words));
    for (const { stderr } of await Promise.all([first, second])) {
      assert.match(stderr, /b: refused\n.*: a\n +Failed: b\n +Not started: c\n/);
    }
    assert.deepEqual(changed.splice(0), ["a", "b", "a", "b"]);
    assert.match((await home.run([...words, "--wait=false"])).stderr, /add --parallel/);
    await home.run([...words, "--parallel"]);
    assert.deepEqual(changed.sort(), ["a", "b", "c"]);
  },
);
