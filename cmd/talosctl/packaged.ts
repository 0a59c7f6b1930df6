/** Entry point of the bundle, whose modules cannot use `await` at the top level. */
export { main } from "./main.ts";
