/** What the steps of a release have in common. */
import type { Arch } from "$lib/arch/mod.ts";
import type { BuildStamp } from "$lib/version/mod.ts";
import type { Compression } from "../zstd.ts";

/** A release that is being built. */
export interface ReleaseBuild {
  readonly archs: readonly Arch[];
  readonly assets: ReadonlySet<string>;
  readonly stamp: BuildStamp & { readonly imagePrefix: string };
  readonly compression: Compression;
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
