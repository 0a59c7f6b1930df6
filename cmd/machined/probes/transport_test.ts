import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { asWorkerAnswer, diagnose } from "$lib/diagnosis/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { probeBaseline, probeRegressions } from "../trial/probing.ts";
import { besidePod, MISSING } from "./testing.ts";
import { dnsTargets, type Path, type TransportFacts, transportProblems } from "./transport.ts";

function working(node: string): Path {
  return { node, address: `pod-on-${node}`, ping: true, tcp: true, udp: true };
}

function pingOnly(node: string): Path {
  return { ...working(node), tcp: false, udp: false };
}

function silent(node: string): Path {
  return { ...pingOnly(node), ping: false };
}

function judge(paths: readonly Path[], more: Partial<TransportFacts> = {}) {
  const stillReady = paths.map(({ address }) => address);
  const facts = { ownNode: "own", paths, stillReady, compared: [], isTrial: false };
  return transportProblems({ ...facts, ...more });
}

const NO_ALARM: Readonly<Record<string, Problem[] | undefined>> = {
  "all paths work": judge([working("a"), working("b")]),
  "the cluster has no CoreDNS": judge([]),
  "another node is rebooting": judge([silent("a"), working("b")]),
  "the only other node is rebooting": judge([silent("a")]),
  "a default-deny policy drops everything": judge([silent("a"), silent("b")]),
  "the CoreDNS pod is being replaced": judge([pingOnly("a")], { stillReady: [] }),
  "another pod on that node responds": judge([pingOnly("a"), working("a")]),
  "only pings are filtered": judge([{ ...working("a"), ping: false }]),
  "another node is at fault during a trial": judge([pingOnly("a"), working("b")], {
    isTrial: true,
  }),
};

for (const [title, problems = []] of Object.entries(NO_ALARM)) {
  Deno.test(`transportProblems() reports nothing when ${title}`, () => {
    assert.deepEqual(problems, []);
  });
}

Deno.test("transportProblems() blames the other node when a third one responds", () => {
  const [problem] = judge([{ ...working("a"), udp: false }], { compared: [working("b")] }) ?? [];
  assert.deepEqual([problem?.code, problem?.subject], ["pods.transportBlocked", "a"]);
  assert.match(problem?.detail ?? "", /^pods on a respond to ping, but not to UDP /);
});

Deno.test("transportProblems() names both ends when there is no third node", () => {
  assert.match(judge([pingOnly("a")])?.[0]?.detail ?? "", /not to TCP or UDP .* on a or on own$/);
});

Deno.test("diagnose() blames only the worker that drops TCP and UDP", () => {
  const report = (node: string, found: Problem[] = []) => {
    const problems = found.map(({ code, subject, detail, explains = [] }) => (
      { code, subject, detail, explains: [...explains], confirmed: true }
    ));
    return { node, answer: asWorkerAnswer(create(NodeProblemsSchema, { problems })) };
  };
  const { causes } = diagnose([
    report("a", judge([pingOnly("bad")], { ownNode: "a", compared: [working("b")] })),
    report("b", judge([pingOnly("bad"), working("a")], { ownNode: "b" })),
    report("bad", judge([pingOnly("a")], { ownNode: "bad", compared: [pingOnly("b")] })),
  ], 0);
  assert.deepEqual(causes.map(({ nodes, minor }) => [nodes, minor]), [[["bad"], false]]);
  assert.match(causes[0]?.remedy ?? "", /checksum offload/);
});

Deno.test("a trial fails for dropped TCP only if it was known to work before the change", () => {
  const outcomes = (paths: readonly Path[]) => {
    const problems = judge(paths, { isTrial: true });
    return problems ? [{ name: "transport" as const, problems, tookMs: 1 }] : [];
  };
  const regressions = (before: readonly Path[]) =>
    probeRegressions(probeBaseline(outcomes(before)), outcomes([pingOnly("a")])).length;
  const baselines = [[working("a")], [pingOnly("a"), pingOnly("b")], [silent("a")], []];
  assert.deepEqual(baselines.map(regressions), [1, 0, 0, 0]);
});

const PORTS = [{ port: 53, protocol: "UDP" }, { port: 53, protocol: "TCP" }];

Deno.test("dnsTargets() returns only ready pods on other nodes that serve port 53", () => {
  const addresses = [{ ip: "1", nodeName: "own" }, { ip: "2", nodeName: "a" }, { ip: "3" }];
  const subsets = [
    { ports: PORTS, addresses, notReadyAddresses: [{ ip: "4", nodeName: "a" }] },
    { ports: PORTS.slice(0, 1), addresses: [{ ip: "5", nodeName: "b" }] },
  ];
  assert.deepEqual(dnsTargets({ subsets }, "own"), [{ node: "a", address: "2" }]);
  assert.deepEqual(dnsTargets(undefined, "own"), []);
});

const NEEDS = MISSING ?? lacksProgram("nft");

rootTest("tryPath() tells dropped packets from a server that has exited or hangs", async () => {
  const found = await besidePod(`
    const target = { node: "a", address: "192.0.2.1" };
    const measure = async () => {
      const { ping, tcp, udp } = await tryPath({ ...pod, limitMs: 1_200 }, target, 8);
      return [ping, tcp, udp].map(Number).join("");
    };
    const exited = await measure();
    const { UdpSocket } = await import("$ffi/udp.ts");
    using tcp = Deno.listen({ hostname: "192.0.2.1", port: 53 });
    using udp = new UdpSocket({ hostname: "192.0.2.1", port: 53 });
    const hangs = await measure();
    nft("chain a { type filter hook input priority 0; meta l4proto udp drop; };");
    const noUdp = await measure();
    nft("chain b { type filter hook input priority 0; meta l4proto tcp drop; };");
    return [exited, hangs, noUdp, await measure()];`);
  assert.deepEqual(found, ["111", "111", "110", "100"]);
}, NEEDS);

rootTest(
  "transportProbe() skips a path that a NetworkPolicy selects, even in a trial",
  async () => {
    const found = await besidePod(`
    nft("chain test { type filter hook input priority 0; meta l4proto tcp drop; };");
    const addresses = [{ ip: "192.0.2.1", nodeName: "a" }];
    const subsets = [{ ports: ${JSON.stringify(PORTS)}, addresses }];
    const probe = async (policies, isTrial) => {
      let skipped;
      const problems = await transportProbe({
        kube: {
          find: async (_, metadata) => ({ metadata, spec: {}, subsets }),
          list: async () => ({ items: policies, metadata: {} }),
        },
        node: { metadata: { name: "own" } },
        pod: async () => ({ isRunning: true, network: { namespace, resolvConf: "" } }),
        peers: async () => [],
        skip: (reason) => void (skipped = reason),
        signal: pod.signal,
        hasPassed: true,
        isTrial,
      });
      return skipped ?? problems[0].code;
    };
    const denyAll = [{ spec: { podSelector: {}, policyTypes: ["Ingress"] } }];
    return await Promise.all([probe([], false), probe(denyAll, false), probe(denyAll, true)]);`);
    assert.deepEqual(found, ["pods.transportBlocked", "policy", "policy"]);
  },
  NEEDS,
);
