import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Reasons for a failed pull. The subject is the image. The node keeps trying. */
export const IMAGE_PROBLEMS = {
  "image.proxyFailed": {
    summary: "An image cannot be pulled through the proxy",
    remedy: "check the proxy settings in machine.env",
    isConfigurable: true,
  },
  "image.wrongPlatform": {
    summary: "An image is not available for this CPU architecture",
    remedy: "use an image that is built for this machine's CPU architecture",
  },
  "image.noSpace": {
    summary: "There is not enough space to pull an image",
    remedy: "free up space on /var, or add memory if the machine is diskless",
  },
  "image.unknownHost": {
    summary: "A registry's hostname cannot be resolved",
    remedy: "check machine.network.nameservers",
    isConfigurable: true,
  },
  "image.certificateExpired": {
    summary: "A registry's certificate has expired or is not yet valid",
    remedy: "check this node's clock, and renew the registry's certificate",
  },
  "image.wrongName": {
    summary: "A registry's certificate does not match its hostname",
    remedy: "refer to the registry by a hostname that is listed in its certificate",
    isConfigurable: true,
  },
  "image.untrusted": {
    summary: "A registry's certificate is not trusted",
    remedy: "add the registry's CA to machine.registries.config",
    isConfigurable: true,
  },
  "image.noTls": {
    summary: "A registry does not support TLS",
    remedy: "enable TLS on the registry, or, only if you trust the network, give the registry an " +
      '"http://" URL in machine.registries.mirrors',
    isConfigurable: true,
  },
  "image.rateLimited": {
    summary: "A registry is rate limiting image pulls",
    remedy: "to avoid the registry's rate limit, add credentials in machine.registries.config or " +
      "a mirror in machine.registries.mirrors",
    isConfigurable: true,
  },
  "image.registryError": {
    summary: "A registry is returning errors",
    remedy: "the registry has a problem: try again later, or set a mirror in " +
      "machine.registries.mirrors",
  },
  "image.denied": {
    summary: "A registry denied access to an image",
    remedy: "check the image name, or add registry credentials in machine.registries.config",
    isConfigurable: true,
    registryMayWork: true,
  },
  "image.unreachable": {
    summary: "A registry is unreachable",
    remedy: "check the network, the proxy in machine.env, and the mirrors in machine.registries",
    isConfigurable: true,
  },
  "image.notFound": {
    summary: "An image was not found in its registry",
    remedy: "check the image name, and the registry's mirrors in machine.registries",
    isConfigurable: true,
    registryMayWork: true,
  },
  "image.wrongDigest": {
    summary: "A registry has no content that matches an image's digest",
    remedy: "the image in the registry or its mirror is missing or does not match the digest: " +
      'copy it there unmodified with "skopeo copy --all --preserve-digests"',
    registryMayWork: true,
  },
  "image.noMirror": {
    summary: "An image from this build is not in any public registry and has no mirror",
    remedy: "copy the image to your own registry, and set that registry as the mirror for " +
      "talos.invalid in machine.registries.mirrors",
    isConfigurable: true,
  },
  "image.noRuntime": {
    summary: "Images cannot be pulled because containerd is not running",
    remedy: [
      "containerd is not running: wait for the node to finish booting, or see ",
      talosctl("services"),
    ],
    registryMayWork: true,
  },
  "image.pullFailed": {
    summary: "An image pull is failing for an unknown reason",
    remedy: ["see ", talosctl("logs cri"), " and ", talosctl("logs containerd")],
    registryMayWork: true,
  },
  "image.previousInUse": {
    summary: "A new image cannot be pulled, so the previous one is still running",
    remedy: "fix the image name or the registry settings",
    isMinor: true,
    isConfigurable: true,
  },
} as const satisfies ProblemTable;
