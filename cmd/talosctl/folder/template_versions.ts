/** The template function `semverCompare`, with the syntax that it has in Sprig. */

interface Version {
  /** Major, minor and patch. A partial version such as `1.14` or `1.x` has fewer. */
  readonly numbers: readonly number[];
  /** The parts after the hyphen, such as `beta` and `1`. */
  readonly prerelease: readonly string[];
}

const VERSION = /^v?((?:\d+|[xX*])(?:\.(?:\d+|[xX*])){0,2})(?:-([\w.-]+))?(?:\+[\w.-]+)?$/;
const CONDITION = /^(>=|<=|!=|[=<>~^]|)(.*)$/;

/** The errors do not quote the text, because it can be a secret. */
function parseVersion(text: string, fault: string): Version {
  const [, core, prerelease] = VERSION.exec(text) ?? [];
  if (core === undefined) throw new TypeError(fault);
  const parts = core.split(".").map(Number);
  const wildcard = parts.findIndex(Number.isNaN);
  return {
    numbers: wildcard < 0 ? parts : parts.slice(0, wildcard),
    prerelease: prerelease?.split(".") ?? [],
  };
}

/** Compares the first `count` numbers. Missing ones are 0. */
function compareNumbers(a: Version, b: Version, count: number): number {
  for (let i = 0; i < count; i++) {
    const difference = (a.numbers[i] ?? 0) - (b.numbers[i] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/** Compares two parts of prereleases. Numbers come before words. */
function compareParts(a: string, b: string): number {
  const numeric = [a, b].map((part) => /^\d+$/.test(part));
  if (numeric[0] && numeric[1]) return Number(a) - Number(b);
  if (numeric[0] !== numeric[1]) return numeric[0] ? -1 : 1;
  return a < b ? -1 : Number(a > b);
}

/** Compares by the rules of semver.org, in which a prerelease comes before its release. */
function compare(a: Version, b: Version): number {
  const byNumbers = compareNumbers(a, b, 3);
  if (byNumbers !== 0) return byNumbers;
  const byLength = a.prerelease.length - b.prerelease.length;
  if (a.prerelease.length === 0 || b.prerelease.length === 0) return -byLength;
  for (const [i, part] of a.prerelease.entries()) {
    const other = b.prerelease[i];
    const order = other === undefined ? 1 : compareParts(part, other);
    if (order !== 0) return order;
  }
  return byLength;
}

/** Returns how many numbers `^` keeps: those up to the first one that is not 0. */
function caretLength({ numbers }: Version): number {
  const first = numbers.findIndex((number) => number !== 0);
  return first < 0 ? numbers.length : first + 1;
}

function holds(version: Version, operator: string, bound: Version): boolean {
  const given = bound.numbers.length;
  const order = compare(version, bound);
  // A partial version stands for all versions that begin with its numbers.
  const rangeOrder = given < 3 ? compareNumbers(version, bound, given) : order;
  const startsAtBound = (count: number) =>
    order >= 0 && compareNumbers(version, bound, count) === 0;
  switch (operator) {
    case ">=":
      return order >= 0;
    case "<":
      return order < 0;
    case ">":
      return rangeOrder > 0;
    case "<=":
      return rangeOrder <= 0;
    case "!=":
      return rangeOrder !== 0;
    case "~":
      return startsAtBound(Math.min(given, 2));
    case "^":
      return startsAtBound(caretLength(bound));
    default:
      return order >= 0 && rangeOrder === 0;
  }
}

/** Returns whether a version meets all conditions of a text such as `>= 1.12, < 1.14`. */
function meetsAll(version: Version, text: string): boolean {
  const words = text.replace(/(\S+)\s+-\s+(\S+)/g, ">=$1 <=$2").replace(/([=<>~^])\s+/g, "$1");
  const conditions = words.trim().split(/[\s,]+/).map((word) => {
    const [, operator = "", bound = ""] = CONDITION.exec(word) ?? [];
    return { operator, bound: parseVersion(bound, 'expected a condition such as ">= 1.14.0-0"') };
  });
  const allowsPrerelease = conditions.some(({ bound }) => bound.prerelease.length > 0);
  if (version.prerelease.length > 0 && !allowsPrerelease) return false;
  return conditions.every(({ operator, bound }) => holds(version, operator, bound));
}

/**
 * Returns whether a version meets a constraint, in which `||` separates alternatives. A prerelease
 * meets only conditions that name a prerelease, as `>= 1.14.0-0` does.
 *
 * @throws {TypeError} if one of the two is invalid
 */
export function semverCompare(constraint: string, text: string): boolean {
  const version = parseVersion(text, "expected a version such as 1.14.0");
  return constraint.split("||").map((conditions) => meetsAll(version, conditions)).includes(true);
}
