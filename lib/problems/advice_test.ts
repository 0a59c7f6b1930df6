import assert from "node:assert/strict";
import {
  advice,
  ADVICE_TYPES,
  adviceText,
  isWorkerProblem,
  PROBLEM_TYPES,
  readAdvice,
  readProblems,
  wordingParts,
} from "./mod.ts";
import type { AdviceType } from "./type.ts";
import { type ArgumentKind, isValidArgument } from "./wording.ts";

/** The rows of advice, and the remedies of all codes in the same form. */
const ROWS: readonly (readonly [string, AdviceType])[] = [
  ...Object.entries(ADVICE_TYPES),
  ...Object.entries(PROBLEM_TYPES).map(([code, { remedy }]): [string, AdviceType] => [code, {
    text: remedy,
    args: { subject: "word" },
    givenBy: isWorkerProblem(code) ? "anyNode" : "controlPlane",
  }]),
];

function commandsOf({ text }: AdviceType) {
  return wordingParts(text).filter((part) => typeof part !== "string");
}

Deno.test("the tables have no command inside a sentence, and no argument without a form", () => {
  for (const [name, row] of ROWS) {
    const sentences = wordingParts(row.text).filter((part) => typeof part === "string");
    assert.doesNotMatch(sentences.join(""), /["'`](talosctl|kubectl) /, name);
    const all = [...sentences, ...commandsOf(row).flatMap(({ words }) => words)].join(" ");
    for (const [, key = ""] of all.matchAll(/\{(\w+)\}/g)) {
      assert.ok(row.args?.[key], `${name}: ${key}`);
    }
  }
});

Deno.test("the commands that a worker can choose change nothing but that worker", () => {
  const changing = ROWS.filter(([, row]) => row.givenBy === "anyNode").flatMap(([name, row]) =>
    commandsOf(row).flatMap(({ program, words, target }) => {
      const reads = ["get", "describe", "logs"].some((verb) => words.includes(verb));
      const isLocal = program === "talosctl" && target === "node";
      return reads || isLocal ? [] : [`${name}: ${program} ${words.join(" ")}`];
    })
  );
  assert.deepEqual(changing.toSorted(), [
    "kubelet.rejoin: kubectl delete node {node}",
    "node.labelAsWorker: kubectl label node {node} --overwrite node-role.kubernetes.io/worker=",
  ]);
});

Deno.test("no command in the tables changes the Pod Security of a namespace", () => {
  for (const [name, row] of ROWS) {
    assert.doesNotMatch(JSON.stringify(commandsOf(row)), /pod-security/, name);
  }
});

Deno.test("isValidArgument() refuses flags and the syntax of a shell in every form", () => {
  const kinds = new Set(ROWS.flatMap(([, row]): ArgumentKind[] => Object.values(row.args ?? {})));
  const starts = ["", "a", "1", "a/b", "a-", "--overwrite a=", "label"];
  const attacks = [";x", " x", "\nx", "$(x)", "`x`", "|x", "&x", ">x", '"', "'", "\\", " --all"];
  for (const kind of kinds) {
    for (const value of ["-n", ...starts.flatMap((start) => attacks.map((end) => start + end))]) {
      assert.ok(!isValidArgument(kind, value), `${kind}: ${value}`);
    }
  }
});

Deno.test("adviceText() adds the flags and the node that a command needs", () => {
  const targets = { node: "w", controlPlane: "c", flags: ["--context", "my lab"] };
  assert.equal(
    adviceText(advice("service.restart", { service: "cri" }), targets),
    `run "talosctl --context 'my lab' -n w service cri restart"`,
  );
  assert.equal(
    adviceText(advice("repair.reboot"), { node: "w; echo" }),
    adviceText(advice("repair.reboot"), { node: "ADDRESS" }),
  );
  const rejoin = advice("kubelet.rejoin", { node: "a" });
  assert.match(adviceText(rejoin, targets), /-n c logs machined" shows.*"kubectl delete node a"$/);
  assert.match(adviceText(rejoin), /^"talosctl logs machined" on a control plane node shows/);
});

Deno.test("readAdvice() keeps only a known row, and the arguments of that row", () => {
  assert.equal(readAdvice({ name: "toString" }), undefined);
  assert.deepEqual(
    readAdvice({ name: "service.restart", args: { service: 1, more: "a" } }),
    { name: "service.restart", args: { service: "" } },
  );
});

Deno.test("readProblems() keeps the advice that a daemon has sent", () => {
  const remedy = advice("origin.correctValue", { place: "on the DHCP server" });
  const problem = { code: "network.ignoredValue", subject: "", detail: "a", remedy };
  assert.deepEqual(readProblems(JSON.parse(JSON.stringify([problem]))), [problem]);
});

Deno.test("PROBLEM_TYPES has a reboot, restart or reset only for a code whose cause is known", () => {
  const isDisruptive = (word: string) => ["reboot", "restart", "reset"].includes(word);
  const codes = Object.entries(PROBLEM_TYPES).filter(([, { remedy }]) =>
    wordingParts(remedy).some((part) => typeof part !== "string" && part.words.some(isDisruptive))
  );
  // Before you add a code, make sure that it is reported only after a test of that part.
  assert.deepEqual(codes.map(([code]) => code).toSorted(), [
    // etcd itself has logged that the cluster has removed it.
    "etcd.removed",
    // The running etcd has other CAs than the configuration.
    "etcd.restartNeeded",
    // The API server answers the kubelet's certificate, and has no Node.
    "node.notRegistered",
    // The gateway answers the node, but not a pod that no policy selects.
    "pods.noEgress",
    // The service has not answered its own health check for the whole time limit.
    "service.hung",
  ]);
});
