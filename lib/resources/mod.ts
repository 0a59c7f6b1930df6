/**
 * The kinds of resources of a node: names, specs, output columns, and whether they are secret.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { aliasesOf, nodeCatalog, Service } from "$lib/resources/mod.ts";
 *
 * assert(aliasesOf(Service).includes("svc"));
 * assert(nodeCatalog().resolve("SVC").kind === "found");
 * assert(nodeCatalog().resolve("sps").kind === "ambiguous");
 * ```
 *
 * @module
 */
export * from "./node_resources.ts";
export * from "./computed.ts";
export * from "./definition.ts";
export * from "./config.ts";
export * from "./kubernetes.ts";
export * from "./network.ts";
export * from "./output.ts";
export * from "./problems.ts";
export * from "./v1alpha1.ts";
