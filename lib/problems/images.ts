import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Reasons for a failed pull. The subject is the image. The node keeps trying. */
export const IMAGE_PROBLEMS = {
  "image.proxyFailed": {
    summary: "The proxy does not pass a pull on",
    remedy: "check the proxy in machine.env",
    isConfigurable: true,
  },
  "image.wrongPlatform": {
    summary: "An image does not fit the processor",
    remedy: "this image does not exist for the processor of this machine",
  },
  "image.noSpace": {
    summary: "There is no space for an image",
    remedy: "free space on /var, or add memory if the machine runs without a disk",
  },
  "image.unknownHost": {
    summary: "The name of a registry cannot be resolved",
    remedy: "check machine.network.nameservers",
    isConfigurable: true,
  },
  "image.certificateExpired": {
    summary: "The certificate of a registry is not valid today",
    remedy: "check the clock of this machine, and renew that certificate",
  },
  "image.wrongName": {
    summary: "The certificate of a registry is for another name",
    remedy: "use a name for the registry that its certificate contains",
    isConfigurable: true,
  },
  "image.untrusted": {
    summary: "The certificate of a registry is not trusted",
    remedy: "set the CA of the registry in machine.registries.config",
    isConfigurable: true,
  },
  "image.noTls": {
    summary: "A registry does not speak TLS",
    remedy: "enable TLS in the registry; only if you trust its network, you can set its URL with " +
      '"http://" in machine.registries.mirrors',
    isConfigurable: true,
  },
  "image.rateLimited": {
    summary: "A registry limits pulls",
    remedy: "it limits pulls: set a login in machine.registries.config, or a mirror in " +
      "machine.registries.mirrors",
    isConfigurable: true,
  },
  "image.registryError": {
    summary: "A registry fails",
    remedy: "the registry has a problem: try again later, or set a mirror in " +
      "machine.registries.mirrors",
  },
  "image.denied": {
    summary: "A registry denies a pull",
    remedy: "check its name, or set a login in machine.registries.config",
    isConfigurable: true,
    registryMayWork: true,
  },
  "image.unreachable": {
    summary: "A registry does not answer",
    remedy: "check the network, the proxy in machine.env, and the mirrors in machine.registries",
    isConfigurable: true,
  },
  "image.notFound": {
    summary: "A registry does not have an image",
    remedy: "check its name, and the registry's mirrors in machine.registries",
    isConfigurable: true,
    registryMayWork: true,
  },
  "image.wrongDigest": {
    summary: "A registry has other content than the digest of an image requires, or none",
    remedy: "the registry or its mirror has other content than the digest requires, or none: " +
      'copy the image there unchanged, with "skopeo copy --all --preserve-digests"',
    registryMayWork: true,
  },
  "image.noMirror": {
    summary: "An image of this build is in no public registry, and has no mirror",
    remedy: "copy the image to your registry, and name that as the mirror of talos.invalid in " +
      "machine.registries.mirrors",
    isConfigurable: true,
  },
  "image.noRuntime": {
    summary: "containerd does not run, so no image can be pulled",
    remedy: [
      "containerd does not run: wait for the end of the boot, or see ",
      talosctl("services"),
    ],
    registryMayWork: true,
  },
  "image.pullFailed": {
    summary: "A pull fails for an unknown reason",
    remedy: ["see ", talosctl("logs cri"), " and ", talosctl("logs containerd")],
    registryMayWork: true,
  },
  "image.previousInUse": {
    summary: "A new image cannot be pulled, so the previous one still runs",
    remedy: "correct the name of the image, or the settings of its registry",
    isMinor: true,
    isConfigurable: true,
  },
} as const satisfies ProblemTable;
