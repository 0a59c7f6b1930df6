import { join } from "node:path";
import type { Arch } from "$lib/arch/mod.ts";
import type { BuildStamp } from "$lib/version/mod.ts";
import type { BuiltComponent } from "./components/build.ts";
import type { GoModule } from "./components/recipe.ts";
import type { Find } from "./debian_programs.ts";
import type { Input } from "./archives.ts";
import { sha256 as hashOf, type Tree, walkTree } from "./files.ts";
import type { NpmPackage } from "./npm_packages.ts";

interface ListedComponent extends Pick<BuiltComponent, "version" | "modules"> {
  readonly component: { readonly name: string };
  /** A component of the node has one program, which may have several names. */
  readonly programs: readonly { readonly sha256: string }[];
}

export interface SbomOptions {
  readonly inputs: readonly Pick<Input, "name" | "version" | "sha256" | "type" | "arch">[];
  readonly components: readonly ListedComponent[];
  readonly bundled: readonly Omit<NpmPackage, "directory">[];
  readonly stamp: BuildStamp;
  readonly bundleSha256: string;
}

/**
 * Returns the bill of materials of an image in SPDX 2.3 format. It lists all packages, also those
 * in our bundles, the components that we compile, and their Go modules.
 */
export function spdxDocument(options: SbomOptions): string {
  const { inputs, components, bundled, stamp, bundleSha256 } = options;
  const image = spdxPackage({
    name: "talos",
    version: stamp.tag,
    sha256: bundleSha256,
    purl: `pkg:generic/talos@${stamp.tag}`,
    licence: "MIT",
  });
  const archives = inputs.map(({ name, version, sha256, type, arch }) =>
    spdxPackage({
      name,
      version,
      sha256,
      purl: type === "npm" ? npmUrl(name, version) : debianUrl(name, version, arch),
      licence: type === "npm" ? "MIT" : "NOASSERTION",
    })
  );
  const libraries = bundled.map(({ name, version, licence }) => {
    const purl = npmUrl(name, version);
    return spdxPackage({ name, version, licence, purl, id: `npm-${name}-${version}` });
  });
  const packages = [
    ...archives,
    ...libraries,
    ...components.map(componentPackage),
    ...uniqueModules(components).map(goPackage),
  ];
  const contentHash = hashOf(JSON.stringify([stamp.built, image, packages]));
  const document = {
    spdxVersion: "SPDX-2.3",
    dataLicense: "CC0-1.0",
    SPDXID: "SPDXRef-DOCUMENT",
    name: `talos-${stamp.tag}`,
    // SPDX requires a different URI for each content. Equal builds have the same one.
    documentNamespace: `https://spdx.invalid/talos-${stamp.tag}-${contentHash}`,
    creationInfo: { created: stamp.built, creators: ["Tool: mkimage"] },
    packages: [image, ...packages],
    relationships: [
      relationship("SPDXRef-DOCUMENT", "DESCRIBES", image.SPDXID),
      ...packages.map((one) => relationship(image.SPDXID, "CONTAINS", one.SPDXID)),
    ],
  };
  return JSON.stringify(document, null, 2) + "\n";
}

interface SpdxFields {
  readonly name: string;
  readonly version: string;
  readonly sha256?: string | undefined;
  readonly purl: string;
  readonly licence: string;
  /** Distinguishes packages with the same name. */
  readonly id?: string;
  readonly source?: string;
}

function spdxPackage({ name, version, sha256, purl, licence, id = name, source }: SpdxFields) {
  return {
    SPDXID: `SPDXRef-Package-${id.replace(/[^A-Za-z0-9.-]+/g, "-").replace(/^-/, "")}`,
    name,
    versionInfo: version,
    downloadLocation: "NOASSERTION",
    filesAnalyzed: false,
    licenseConcluded: "NOASSERTION",
    licenseDeclared: licence,
    copyrightText: "NOASSERTION",
    ...(sha256 ? { checksums: [{ algorithm: "SHA256", checksumValue: sha256 }] } : {}),
    ...(source ? { sourceInfo: source } : {}),
    externalRefs: [{
      referenceCategory: "PACKAGE-MANAGER",
      referenceType: "purl",
      referenceLocator: purl,
    }],
  };
}

/** Scanners know a Go program by its module, which has an entry of its own. */
function componentPackage({ component: { name }, version, programs }: ListedComponent) {
  return spdxPackage({
    name,
    version,
    sha256: programs[0]?.sha256,
    id: `component-${name}`,
    licence: "NOASSERTION",
    purl: `pkg:generic/${name}@${version}`,
  });
}

/** Returns the Go modules of all components without duplicates. */
function uniqueModules(components: SbomOptions["components"]): GoModule[] {
  const modules = components.flatMap(({ modules }) => modules);
  return [...new Map(modules.map((one) => [`${one.path}@${one.version}`, one])).values()];
}

/** Returns the name of a module in databases of vulnerabilities. */
function publicName(path: string): string {
  return path === "std" ? "stdlib" : path;
}

function goPackage({ path: module, version, sum }: GoModule) {
  const path = publicName(module);
  return spdxPackage({
    name: path,
    version,
    id: `${path}-${version}`,
    licence: "NOASSERTION",
    purl: `pkg:golang/${path}@${version}`,
    // SPDX has no field for it, since it is the hash of a module's files and not of an archive.
    ...(sum ? { source: `go.sum ${sum}` } : {}),
  });
}

function npmUrl(name: string, version: string): string {
  return `pkg:npm/${name.replace("@", "%40")}@${version}`;
}

function debianUrl(name: string, version: string, arch: Arch): string {
  return `pkg:deb/debian/${name}@${encodeURIComponent(version)}?arch=${arch.name}&distro=bookworm`;
}

function relationship(from: string, type: string, to: string) {
  return { spdxElementId: from, relationshipType: type, relatedSpdxElement: to };
}

/**
 * Copies the licences of a component's Go modules and statically linked C libraries into a tree.
 */
export async function layOutGoLicences(tree: Tree, { directory }: BuiltComponent): Promise<void> {
  const licences = join(directory, "licences");
  for (const { path, info } of await walkTree(licences)) {
    const target = path.replace(/(?<=^\/)[^/@]+(?=@)/, publicName);
    if (info.isFile) await tree.copy(join(licences, path), `/usr/share/doc/go${target}`);
  }
}

/** Returns the path of a package's licence. Its documentation may be a link to another package. */
export async function licenceOf(find: Find, name: string): Promise<string> {
  const documentation = join(find(name).directory, "usr/share/doc", name);
  const { isSymlink } = await Deno.lstat(documentation);
  if (isSymlink) return await licenceOf(find, await Deno.readLink(documentation));
  return join(documentation, "copyright");
}

/** Licence of Deno. Its npm package does not contain it. */
export const DENO_LICENCE = `MIT License

Copyright 2018-2026 the Deno authors

Permission is hereby granted, free of charge, to any person obtaining a copy of
this software and associated documentation files (the "Software"), to deal in
the Software without restriction, including without limitation the rights to
use, copy, modify, merge, publish, distribute, sublicense, and/or sell copies of
the Software, and to permit persons to whom the Software is furnished to do so,
subject to the following conditions:

The above copyright notice and this permission notice shall be included in all
copies or substantial portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR
IMPLIED, INCLUDING BUT NOT LIMITED TO THE WARRANTIES OF MERCHANTABILITY, FITNESS
FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR
COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER
IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM, OUT OF OR IN
CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
`;
