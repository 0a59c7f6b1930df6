/** What all problems with one code have in common. */
export interface ProblemType {
  /** What is wrong, as a short sentence without a full stop. */
  readonly summary: string;
  /** What the user can do. `{subject}` stands for the subject of the problem. */
  readonly remedy: string;
  /**
   * The codes that follow from this one, directly or through others. `code/subject` names a single
   * problem, and `code/=` the one that has the same subject as this one.
   */
  readonly explains: readonly string[];
  /** A problem is hidden until it has lasted so long, because it also occurs in a normal start. */
  readonly graceMs: number;
  /** Whether a change after which this problem is new is rolled back. */
  readonly failsTrial: boolean;
}

/** Problem types by their code. Codes never change: tests, alerts and scripts compare them. */
export type ProblemTable = Readonly<Record<string, ProblemType>>;
