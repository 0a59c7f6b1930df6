/** Formats of Kubernetes that the configuration uses. */

export interface Taint {
  readonly key: string;
  readonly value?: string;
  readonly effect: string;
}

/** Converts an entry of `machine.nodeTaints`. */
export function taintOf([key, text]: readonly [string, string]): Taint {
  const at = text.indexOf(":");
  return { key, ...at > 0 ? { value: text.slice(0, at) } : {}, effect: text.slice(at + 1) };
}

const POWERS: Readonly<Record<string, number>> = { n: -3, u: -2, m: -1, "": 0, k: 1 };

/** Parses a quantity such as `500m` or `2Gi`. NaN if it is invalid. */
export function parseQuantity(text: string): number {
  const [, number, unit = ""] =
    /^(\d+\.?\d*|\.\d+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?\d+)?$/.exec(text) ?? [];
  if (/\d$/.test(unit)) return Number(text);
  const power = POWERS[unit] ?? "KMGTPE".indexOf(unit[0]!) + 1;
  return Number(number) * (unit.endsWith("i") ? 1024 : 1000) ** power;
}
