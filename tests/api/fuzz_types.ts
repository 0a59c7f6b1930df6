/** The types that the generators of invalid gRPC and Connect calls share. */
import type { Random } from "./fuzz_random.ts";

/** An invalid call. */
export interface BadCall {
  readonly kind: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer>;
  /** Whether the client resets the stream instead of ending it. */
  readonly reset?: true;
  /** Whether OK is a wrong response. */
  readonly mustFail?: true;
}

/** Parameters of an invalid call. */
export interface Recipe {
  readonly random: Random;
  /** `/service/Method`. */
  readonly path: string;
  /** Maximum message size of the server. */
  readonly limitBytes: number;
  /** Kinds of calls to leave out. */
  readonly without?: readonly string[];
}

export type Maker = (recipe: Recipe) => Omit<BadCall, "kind" | "headers"> & {
  readonly headers?: Readonly<Record<string, string>>;
};
