import assert from "node:assert/strict";
import { PULL_FAILED, type Regression, UNREADABLE } from "./health.ts";
import { assess, FAILING_PROBE, type TrialLimits, type TrialProgress } from "./verdict.ts";

const LIVE = { totalMs: 600_000, afterBoot: false, changesNetwork: false, risksEndpoint: false };

function finding(
  layer: Regression["layer"],
  id: string,
  more: Partial<Regression> = {},
): Regression {
  return { layer, id, text: id, ...more };
}

const GATEWAY = finding("network", "gateway");
const KUBELET = finding("service", "kubelet");
const API_SERVER = finding("apiServer", "kube-apiserver");
const ENDPOINT = finding("node", UNREADABLE);
const SLOW_PROBE = finding("userPod", FAILING_PROBE);
const DNS = finding("probe", "dns/");
/**
 * Returns the regressions at second `s` of a program that exits every ten seconds, and seems to
 * work in between.
 */
const crashing = (one: Regression, s: number) =>
  s % 10 === 5 ? [] : [{ ...one, attempt: `${s / 10 | 0}` }];

const CASES: readonly (readonly [
  title: string,
  findingsAt: (second: number) => readonly Regression[],
  verdict: readonly [second: number, cause?: string],
  limits?: Partial<TrialLimits>,
])[] = [
  ["passes a harmless change at once", () => [], [1]],
  ["waits longer after a change of the network", () => [], [2], { changesNetwork: true }],
  ["passes when a slow program has started", (s) => s < 500 ? [KUBELET] : [], [502]],
  ["fails when a program never starts", () => [KUBELET], [
    600,
    "the node did not become healthy within 10m0s: kubelet",
  ]],
  ["outlasts a switch that blocks its port", (s) => s < 35 ? [GATEWAY] : [], [37]],
  ["blames the network, and not what follows from it", () => [GATEWAY, KUBELET], [40, "gateway"]],
  ["gives the network of a boot more time", () => [GATEWAY], [120, "gateway"], { afterBoot: true }],
  ["fails with the third exit of a program", (s) => crashing(API_SERVER, s), [
    20,
    "kube-apiserver",
  ]],
  [
    "ignores the exits of a pod while the API server starts",
    (s) => s < 100 ? [API_SERVER, ...crashing(finding("pod", "kube-scheduler"), s)] : [],
    [102],
  ],
  ["fails soon with a refused setting", () => [finding("setting", "config.a")], [5, "config.a"]],
  [
    "neither passes nor fails during the grace period of a problem",
    (s) => [finding("problem", "a", { isUnconfirmed: s < 60 })],
    [100, "a"],
  ],
  [
    "gives a new endpoint its time after the API server has started",
    (s) => s < 100 ? [API_SERVER, ENDPOINT] : [ENDPOINT],
    [140, UNREADABLE],
    { risksEndpoint: true },
  ],
  ["fails when a probe has failed for 40 s", () => [DNS], [40, "dns/"], { probeMs: 900 }],
  ["gives the probes of a slow machine more time", () => [DNS], [150, "dns/"], { probeMs: 10_000 }],
  ["gives the probes five minutes after a boot", () => [DNS], [300, "dns/"], { afterBoot: true }],
  ["counts a probe only after the programs run", (s) => s < 99 ? [KUBELET] : [DNS], [139, "dns/"]],
  [
    "waits until the scheduler has noticed a new API server",
    (s) => s < 10 ? [API_SERVER] : [finding("probe", "scheduling/", { needsWatch: true })],
    [160, "scheduling/"],
  ],
  [
    "also waits for the scheduler if the API server was back before the first check",
    () => [finding("probe", "scheduling/", { needsWatch: true, hasApiRestarted: true })],
    [150, "scheduling/"],
  ],
  [
    "fails ten seconds after an explicit error that repeats",
    (s) => [{ ...DNS, attempt: `${s / 2 | 0}`, error: `no such file, attempt ${s}` }],
    [10, "dns/"],
  ],
  [
    "does not add up different errors",
    (s) => s < 30 ? [{ ...DNS, attempt: `${s / 5 | 0}`, error: "xyz"[s / 10 | 0] }] : [],
    [32],
  ],
  [
    "fails at once when a pod is evicted, also while a program starts",
    () => [KUBELET, finding("userPod", "evicted", { isFinal: true })],
    [0, "evicted"],
  ],
  ["fails when a pod of the user stays unready", () => [finding("userPod", "web")], [40, "web"]],
  [
    "restarts the count when a node recovers step by step",
    (s) => s < 35 ? [ENDPOINT] : s < 60 ? [DNS] : [],
    [62],
    { risksEndpoint: true },
  ],
  ["keeps counting while two findings alternate", (s) => [s % 14 < 7 ? DNS : ENDPOINT], [
    75,
    "dns/",
  ], { risksEndpoint: true }],
  [
    "keeps counting if two findings alternate with each check",
    (s) => [s % 2 === 0 ? DNS : ENDPOINT],
    [80, "dns/"],
    { risksEndpoint: true },
  ],
  [
    "outlasts one timeout while the scheduler reconnects",
    (s) =>
      s < 5 ? [API_SERVER] : s === 70 ? [ENDPOINT] : s < 90 ? [{ ...DNS, needsWatch: true }] : [],
    [92],
    { risksEndpoint: true },
  ],
  ["watches a failing probe until it recovers", (s) => s > 20 && s < 60 ? [SLOW_PROBE] : [], [60], {
    watchMs: 35_000,
  }],
  [
    "fails when a pod turns unready after its probe has failed for a while",
    (s) => s < 30 ? [] : [s < 90 ? SLOW_PROBE : finding("userPod", "web")],
    [130, "web"],
    { watchMs: 35_000 },
  ],
  ["watches a new static pod for a while", () => [], [4], { watchMs: 4_000 }],
  ["fails when the Node stays not Ready", () => [finding("node", "ready")], [40, "ready"], {
    probeMs: 900,
  }],
  ["waits for a slow pull", (s) => s < 300 ? [finding("image", "kubelet")] : [], [302]],
  ["fails when a pull fails again", () => [finding("image", PULL_FAILED)], [40, PULL_FAILED]],
  ["waits for an unchanged endpoint, which may restart", (s) => s < 300 ? [ENDPOINT] : [], [302]],
];

for (const [title, findingsAt, [second, cause], limits] of CASES) {
  Deno.test(`assess() ${title}`, () => {
    let progress: TrialProgress = {};
    for (let s = 0;; s++) {
      const check = { findings: findingsAt(s), atMs: s * 1_000 };
      const next = assess(progress, check, { ...LIVE, ...limits });
      if ("cause" in next) return assert.deepEqual([s, next.cause], [second, cause]);
      progress = next;
    }
  });
}

Deno.test("assess() passes with a warning if a probe still fails after three minutes", () => {
  const at = (atMs: number) => assess({ cleanMs: 0 }, { findings: [SLOW_PROBE], atMs }, LIVE);
  assert.ok(!("cause" in at(179_000)));
  assert.deepEqual(at(180_000), { cause: undefined, warning: SLOW_PROBE.text });
});
