/** Checks that writes belong to one cluster, and that it keeps them. */

/** A write that an API server has acknowledged. */
export interface Write {
  readonly name: string;
  /** The node whose API server has answered. */
  readonly node: string;
  /** The revision of etcd that it has created. */
  readonly revision: number;
  /** The highest acknowledged revision when the request was sent. */
  readonly after: number;
}

/**
 * Returns why writes cannot be from one history, or undefined. A second cluster, or one that has
 * lost its latest revisions, uses revisions again.
 */
export function orderFault(writes: readonly Write[]): string | undefined {
  const seen = new Map<number, Write>();
  for (const write of writes) {
    const { name, node, revision, after } = write;
    const found = `there is a second history: ${name} got revision ${revision} from ${node}`;
    if (!(revision > after)) return `${found}, after revision ${after} was acknowledged`;
    const other = seen.get(revision);
    if (other) return `${found}, and so did ${other.name} from ${other.node}`;
    seen.set(revision, write);
  }
  return undefined;
}

/**
 * Returns which writes are missing or changed, or undefined. Additional objects are allowed: a
 * request without a response may have succeeded.
 *
 * @param stored the revision of each object by its name
 */
export function lossFault(
  writes: readonly Write[],
  stored: ReadonlyMap<string, number>,
): string | undefined {
  const lost = writes.filter(({ name, revision }) => stored.get(name) !== revision);
  const [first] = lost;
  if (!first) return undefined;
  return `${lost.length} of ${writes.length} acknowledged writes are lost, first ${first.name} ` +
    `with revision ${first.revision} from ${first.node}`;
}
