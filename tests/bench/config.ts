/**
 * Measures how long it takes to parse and validate a complete machine configuration. The baselines
 * are the YAML library alone and a copy of its result, in the same run. Prints JSON lines.
 *
 *     deno run -A tests/bench/config.ts [rounds]
 *
 * @module
 */
import { parse } from "yaml";
import {
  createSecrets,
  encodeConfig,
  generateConfig,
  parseConfig,
  validateConfig,
} from "$lib/config/mod.ts";
import { percentile } from "./_measure.ts";

const [rounds = 300] = Deno.args.map(Number);
/** Rounds before the measurement, so that the JIT compiler has optimized the code. */
const WARM_UP = 100;

/** Runs `work` many times and returns the percentiles of its duration. */
function times(work: () => unknown): { p50Ms: number; p99Ms: number } {
  const samples: number[] = [];
  for (let i = 0; i < WARM_UP + rounds; i++) {
    const start = performance.now();
    work();
    if (i >= WARM_UP) samples.push(performance.now() - start);
  }
  const rounded = (share: number) => Number(percentile(samples, share).toFixed(3));
  return { p50Ms: rounded(0.5), p99Ms: rounded(0.99) };
}

const config = generateConfig("controlplane", {
  clusterName: "bench",
  endpoint: "https://10.0.0.1:6443",
  secrets: await createSecrets({ now: new Date() }),
});
const forms = {
  plain: encodeConfig(config, { comments: false }),
  commented: encodeConfig(config, { examples: true }),
};
for (const [form, text] of Object.entries(forms)) {
  const read = times(() => {
    const { errors } = validateConfig(parseConfig(text), { mode: "metal" });
    if (errors.length > 0) throw new Error(`Cannot bench: ${errors[0]?.message}`);
  });
  const value: unknown = parse(text);
  // deno-lint-ignore no-console
  console.log(JSON.stringify({
    case: `decode and validate, ${form}`,
    bytes: text.length,
    ...read,
    baseline: {
      yamlParse: times(() => parse(text)),
      objectCopy: times(() => structuredClone(value)),
    },
  }));
}
