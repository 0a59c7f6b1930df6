/** What all problems with one code have in common. */
export interface ProblemType {
  /** What is wrong, as a short sentence without a full stop. */
  readonly summary: string;
  /** What the user can do, as the end of an error message. `{subject}` stands for the subject. */
  readonly remedy: string;
  /**
   * The problems that follow from this one. `code` names all with that code on the same node,
   * `code/subject` a single one, and `cluster:` before either those on any node. See also
   * `TIMEOUTS`.
   */
  readonly explains: readonly string[];
  /** A problem is hidden until it has lasted so long, because it also occurs in a normal start. */
  readonly graceMs: number;
  /** Whether a change after which this problem is new is rolled back. */
  readonly failsTrial: boolean;
  /** Set if a change of this node's configuration can repair it. `why` then adds the command. */
  readonly isConfigurable?: true;
  /** A probe finds it. A trial fails for it only if that probe covers a changed field. */
  readonly isProbed?: true;
  /**
   * Set if the node can work in spite of the problem. It is then shown last, unless it explains
   * another problem.
   */
  readonly isMinor?: true;
  /**
   * Set if the problem only follows from another one. If nothing explains it, the cause is not
   * known.
   */
  readonly isSymptom?: true;
}

/** In `explains`: each timeout of a call from this node to a host name. */
export const TIMEOUTS = "timeouts";

/** Problem types by their code. Codes never change: tests, alerts and scripts compare them. */
export type ProblemTable = Readonly<
  Record<string, Pick<ProblemType, "summary" | "remedy"> & Partial<ProblemType>>
>;

/** The values of the fields that an entry of a table leaves out. */
export const PROBLEM_DEFAULTS = { explains: [], graceMs: 0, failsTrial: false } as const;
