/** The compiled node program that tests and benchmarks start on this host. */
import { join } from "node:path";
import { NODE_VARIABLE } from "../../cmd/apid/testing/programs.ts";
import { buildStamp, bundleNode } from "../../mkimage/bundle.ts";
import { compileNode, type Compiler } from "../../mkimage/compiler.ts";

/** Compiles the node program into `directory`. From then on, `roleLine()` starts that program. */
export async function useCompiledNode(compiler: Compiler, directory: string): Promise<void> {
  const program = join(directory, "talos-node");
  const bundles = await bundleNode(join(directory, "node"), await buildStamp());
  await compileNode(compiler, bundles, program);
  Deno.env.set(NODE_VARIABLE, program);
}
