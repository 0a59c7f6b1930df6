/**
 * Entry point of an image, in which each role has its own bundle next to this file, also inside a
 * compiled program. The runtime reads and parses a whole file before it runs any of it, and the
 * largest role is fifty times the size of the smallest.
 *
 * @module
 */
import { dispatch } from "./dispatch.ts";

const load = (name: string) => import(new URL(`${name}.js`, import.meta.url).href);

await dispatch({ role: load, worker: load });
