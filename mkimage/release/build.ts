/** What the steps of a release have in common. */
import type { Arch } from "$lib/arch/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { BuildStamp } from "$lib/version/mod.ts";
import type { Compiler } from "../compiler.ts";
import type { Compression } from "../zstd.ts";

export interface ReleaseBuild {
  readonly archs: readonly Arch[];
  readonly assets: ReadonlySet<string>;
  readonly stamp: BuildStamp & { readonly imagePrefix: string };
  readonly compression: Compression;
  /** Without a compiler, all programs are portable. */
  readonly compiler?: Compiler | undefined;
  /** Path of the private key. */
  readonly key: string;
  /** Path of the private key that running nodes still trust. */
  readonly previousKey?: string | undefined;
  /** Directory for the files of the release. */
  readonly output: string;
  /** Directory for all other files. */
  readonly work: string;
  readonly say: (line: string) => void;
}

/** How each program of a release was made, by its name. */
export type Programs = Record<string, "compiled" | "portable">;

/** Returns undefined if an attempt to compile fails, and says why. */
export function orPortable<T>(
  attempt: Promise<T>,
  what: string,
  say: ReleaseBuild["say"],
): Promise<T | undefined> {
  return attempt.catch((error) =>
    void say(`using a portable build for ${what} instead of compiling: ${messageOf(error)}`)
  );
}
