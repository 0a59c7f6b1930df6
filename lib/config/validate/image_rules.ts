/**
 * Warnings about modules and extensions that a release lacks. Only talosctl has these rules,
 * because a node knows its own image, which can be a build of its owner.
 */
import { extensionSizeWarning } from "$lib/image/extension_sizes.ts";
import { extensionName, namedExtensions, PROVIDED_EXTENSIONS } from "$lib/image/mod.ts";
import { answerText, extensionAnswer } from "$lib/image/talos_extensions.ts";
import { moduleName } from "$lib/kmod/mod.ts";
import { moduleSources } from "$lib/kmod/module_sources.ts";
import { type Rule, violation } from "../finding.ts";

/** Modules from outside of Linux, for which Talos has extensions. Its DRBD is version 9. */
const OUT_OF_TREE = /^(drbd|zfs|spl|nvidia|gasket|apex|hailo)(_|$)/;

/** Returns why a node with the default image and the extensions `named` cannot load a module. */
function moduleFault(name: string, named: readonly string[]): string | undefined {
  const { isInDefaultImage, extensions, images } = moduleSources(moduleName(name));
  if (isInDefaultImage || extensions.some((extension) => named.includes(extension))) {
    return undefined;
  }
  const missing = `the default image does not include the module "${name}"`;
  if (extensions.length > 0) {
    return `${missing}; add the ${extensions.join(" or ")} extension to machine.install.extensions`;
  }
  if (images.length > 0) {
    const places = images.map((one) => one === "arm64" ? "the arm64 image" : `the ${one} flavor`);
    return `${missing}; it is only available in ${places.join(" and ")}`;
  }
  const remedy = OUT_OF_TREE.test(moduleName(name))
    ? "Debian does not provide a signed build of this module, so remove it or compile it " +
      "into a custom image"
    : "remove the entry, or add the module with a custom extension if Debian's kernel provides it";
  return `none of the standard images includes the module "${name}"; ${remedy}`;
}

const knownModules: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }, { mode }) {
    // A container has the modules of its host.
    if (mode === "container") return;
    const named = namedExtensions(machine.install);
    for (const [i, { name }] of (machine.kernel?.modules ?? []).entries()) {
      const fault = moduleFault(name, named);
      if (fault) yield violation(["machine", "kernel", "modules", i, "name"], fault);
    }
  },
};

/** Returns what to do about a name that is not that of a provided extension. */
function extensionFault(name: string): string {
  const answer = extensionAnswer(name);
  if (!answer) {
    return `unknown extension "${name}"; available extensions are ${
      PROVIDED_EXTENSIONS.join(", ")
    }`;
  }
  const text = answerText(name, answer);
  if (answer.kind === "provided") return `${text}; use ${answer.by[0]} instead`;
  if (answer.kind === "canBeMade") return `${text}; unless you use such a build, remove this entry`;
  return `${text}; remove this entry`;
}

const knownExtensions: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }) {
    for (const [i, { image }] of (machine.install?.extensions ?? []).entries()) {
      const name = extensionName(image);
      if (PROVIDED_EXTENSIONS.includes(name)) continue;
      yield violation(["machine", "install", "extensions", i, "image"], extensionFault(name));
    }
  },
};

const extensionSizes: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }, { mode }) {
    // A container installs no extensions.
    if (mode === "container") return;
    const warning = extensionSizeWarning(namedExtensions(machine.install));
    if (warning) yield violation(["machine", "install", "extensions"], warning);
  },
};

export const IMAGE_RULES: readonly Rule[] = [knownModules, knownExtensions, extensionSizes];
