/**
 * The files of a release: their verification, and a read-only registry for its images.
 *
 * @module
 */
export * from "./checked_file.ts";
export * from "./content.ts";
export * from "./folder.ts";
export * from "./registry.ts";
