/** Finds the fields of a pod that an API server has silently left out. */

const MAX_FIELDS = 16;
const MAX_PATH_LENGTH = 200;

/**
 * Returns the paths that `sent` has and `stored` lacks, such as `volumes[ca].projected`. An API
 * server drops the fields of features that are off in its version. Other values do not count,
 * because admission changes those.
 */
export function droppedFields(sent: unknown, stored: unknown): string[] {
  return missingPaths(sent, stored, "").take(MAX_FIELDS)
    .map((path) => path.slice(0, MAX_PATH_LENGTH).toWellFormed()).toArray();
}

function* missingPaths(sent: unknown, stored: unknown, path: string): Generator<string, void> {
  if (sent === null || sent === undefined) return;
  if (stored === null || stored === undefined) return yield path;
  if (typeof sent !== "object" || typeof stored !== "object") return;
  const kept = new Map(partsOf(stored));
  for (const [part, value] of partsOf(sent)) {
    yield* missingPaths(value, kept.get(part), `${path}${part}`.replace(/^\./, ""));
  }
}

/** Items of a list go by their names, because webhooks insert containers and volumes. */
function partsOf(value: object): [part: string, value: unknown][] {
  if (!Array.isArray(value)) return Object.entries(value).map(([key, item]) => [`.${key}`, item]);
  return value.map((item, index) => [`[${item?.mountPath ?? item?.name ?? index}]`, item]);
}
