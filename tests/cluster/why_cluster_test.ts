/**
 * `talosctl why` in a cluster with Kubernetes, whose nodes are broken in one way after the other.
 */
// @size long
import assert from "node:assert/strict";
import { KUBERNETES_VERSION, parseConfig, type PatchOperation } from "$lib/config/mod.ts";
import { createCa, type PemPair } from "$lib/pki/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { bootWith, expectCause, HOST, HostServer, inside, set, why } from "./_why.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

/** What a failure needs. */
interface Scene {
  readonly cluster: ContainerCluster;
  readonly node: string;
  /** Boots the node with a changed configuration. */
  readonly boot: (...patch: PatchOperation[]) => Promise<void>;
  readonly server: HostServer;
  readonly clusterCa: PemPair;
}

type Failure = readonly [ProblemCode, (scene: Scene) => Promise<unknown>];

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const DEFAULT_ROUTE = [{ network: "0.0.0.0/0", gateway: HOST }];
const WRONG_TOKEN = "abcdef.0123456789abcdef";

function eth0({ node }: Scene, changes: object, ...others: object[]): PatchOperation {
  const own = { interface: "eth0", addresses: [`${node}/24`], routes: DEFAULT_ROUTE };
  return set("/machine/network/interfaces", [{ ...own, ...changes }, ...others]);
}

function endpoint(host: string): PatchOperation {
  return set("/cluster/controlPlane/endpoint", `https://${host}`);
}

const ETH1 = { interface: "eth1", addresses: ["10.9.0.2/24"] };

/** Gives a running node an interface whose other end is down. */
async function addAdapter({ cluster, node }: Scene): Promise<void> {
  const [program = "", ...args] = await cluster.containers.runc("state", cluster.node(node).name);
  const { pid } = JSON.parse(
    new TextDecoder().decode((await new Deno.Command(program, { args }).output()).stdout),
  );
  await inside(
    cluster,
    "ip",
    "link",
    "add",
    "spare0",
    "type",
    "veth",
    "peer",
    "eth1",
    "netns",
    `${pid}`,
  );
}

function withoutKubeletKey({ cluster, node }: Scene, ...patch: PatchOperation[]): Promise<void> {
  return bootWith(cluster, node, patch, async () => {
    await Deno.remove(`${cluster.path(node, "var")}/lib/kubelet/pki`, { recursive: true });
    await Deno.remove(`${cluster.path(node, "state")}/kubelet-client.pem`).catch(() => {});
  });
}

/** Each list runs on a worker of its own, at the same time as the others. */
const ON_WORKERS: readonly (readonly Failure[])[] = [[
  [
    "network.gatewaySilent",
    (s) => s.boot(eth0(s, { routes: [{ network: "0.0.0.0/0", gateway: "10.0.2.99" }] })),
  ],
  ["dhcp.noAnswer", (s) => s.boot(eth0(s, { dhcp: true }))],
  ["network.noRoute", (s) => s.boot(eth0(s, { routes: [] }))],
  [
    "network.addressConflict",
    (s) => s.boot(eth0(s, { addresses: [`${s.node}/24`, "10.0.2.3/24"] })),
  ],
  ["network.noInterface", (s) => s.boot(eth0(s, {}, ETH1))],
  ["network.noCarrier", addAdapter],
  ["dns.noAnswer", (s) => s.boot(set("/machine/network/nameservers", ["10.0.2.99"]))],
], [
  ["endpoint.unreachable", (s) => s.boot(endpoint("10.0.2.99:6443"))],
  ["endpoint.unknownHost", (s) => s.boot(endpoint("nowhere.invalid:6443"))],
  [
    "endpoint.wrongName",
    (s) =>
      s.boot(
        endpoint("alias.test:6443"),
        set("/machine/network/extraHostEntries", [{ ip: FIRST, aliases: ["alias.test"] }]),
      ),
  ],
  // A container cannot have a clock of its own, so the server is four days ahead instead.
  ["time.wrongClock", async (s) => {
    await s.server.behave({ ca: s.clusterCa, hours: 100 });
    await s.boot(endpoint(s.server.host));
  }],
  [
    "endpoint.untrusted",
    async (s) =>
      await s.server.behave({
        ca: await createCa({
          kind: "ecdsa-p256",
          subject: { commonName: "other" },
          now: new Date(),
        }),
      }),
  ],
  ["kubelet.tokenRejected", (s) => withoutKubeletKey(s, set("/cluster/token", WRONG_TOKEN))],
  ["kubelet.notApproved", (s) => s.boot()],
], [
  [
    "service.exited",
    (s) =>
      s.boot(
        set("/machine/kubelet/extraArgs", {
          "tls-cert-file": "/missing",
          "tls-private-key-file": "/missing",
        }),
      ),
  ],
  [
    "image.previousInUse",
    (s) => s.boot(set("/machine/kubelet/image", `${s.server.host}/kubelet:v${KUBERNETES_VERSION}`)),
  ],
  ["trustd.tokenRejected", (s) => s.boot(set("/machine/token", WRONG_TOKEN))],
  [
    "config.sysctlRefused",
    (s) => s.boot(set("/machine/sysctls", { "net.core.somaxconn": "many" })),
  ],
  [
    "config.fileRefused",
    (s) =>
      s.boot(
        set("/machine/files", [{
          op: "overwrite",
          path: "/var/none",
          content: "a",
          permissions: 420,
        }]),
      ),
  ],
  ["config.invalidValue", (s) => s.boot(set("/machine/network/nameservers", ["no address"]))],
  [
    "node.notRegistered",
    (s) => s.cluster.kubectl.print(["delete", "node", s.cluster.node(s.node).name]),
  ],
]];

containerTest(
  "why names the root cause of each failure in a cluster, and none before",
  async () => {
    await using server = new HostServer();
    await using cluster = await ContainerCluster.create({
      name: "causes",
      masters: 2,
      workers: ON_WORKERS.length,
      patch: [server.patch],
    });
    const whole = ["-e", cluster.node(FIRST).address];
    await expectCause(cluster, FIRST, undefined, whole);
    assert.deepEqual(
      (await why(cluster, ...whole)).nodes.map((one) => one.hostname).toSorted(),
      cluster.names,
    );
    assert.equal(await cluster.user.print(["why", ...whole]), "");

    const clusterCa = parseConfig(await Deno.readTextFile(cluster.configFile(FIRST))).config!
      .cluster.ca as PemPair;
    const failed: string[] = [];
    const cause = async (node: string, failures: readonly Failure[]) => {
      const boot = (...patch: PatchOperation[]) => bootWith(cluster, node, patch);
      for (const [code, make] of failures) {
        await make({ cluster, node, boot, server, clusterCa }).then(() =>
          expectCause(cluster, node, code)
        )
          .catch((error: Error) => failed.push(error.message));
      }
    };
    await Promise.all(ON_WORKERS.map((failures, at) => cause(cluster.workers[at]!, failures)));
    for (const worker of cluster.workers) await cluster.kill(worker);

    await cluster.kill(SECOND);
    await cause(FIRST, [["etcd.noQuorum", () => Promise.resolve()]]);
    const [first] = (await why(cluster, ...whole)).causes;
    await cause(SECOND, [
      [
        "pod.exited",
        (s) =>
          s.boot(
            set("/cluster/apiServer/extraArgs", {
              "authentication-token-webhook-config-file": "/missing",
            }),
          ),
      ],
    ]);
    assert.deepEqual(failed, []);
    assert.equal(first?.code, "node.unreachable");
    assert.ok(first.nodes.includes(SECOND));
    assert.ok(first.consequences.some(({ code }) => code === "etcd.noQuorum"));
  },
  { size: "long" },
);
