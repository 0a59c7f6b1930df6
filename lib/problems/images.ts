import type { ProblemTable } from "./type.ts";

/** Reasons for a failed pull. The subject is the image. The node keeps trying. */
export const IMAGE_PROBLEMS = {
  "image.proxyFailed": {
    summary: "The proxy does not pass a pull on",
    remedy: "check the proxy in machine.env",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.wrongPlatform": {
    summary: "An image does not fit the processor",
    remedy: "this image does not exist for the processor of this machine",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.noSpace": {
    summary: "There is no space for an image",
    remedy: "free space on /var, or add memory if the machine runs without a disk",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.unknownHost": {
    summary: "The name of a registry cannot be resolved",
    remedy: "check machine.network.nameservers",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.certificateExpired": {
    summary: "The certificate of a registry is not valid today",
    remedy: "check the clock of this machine, and renew that certificate",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.wrongName": {
    summary: "The certificate of a registry is for another name",
    remedy: "use a name for the registry that its certificate contains",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.untrusted": {
    summary: "The certificate of a registry is not trusted",
    remedy: "set the CA of the registry in machine.registries.config",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.noTls": {
    summary: "A registry does not speak TLS",
    remedy: 'the registry has no TLS: set its URL with "http://" in machine.registries.mirrors',
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.rateLimited": {
    summary: "A registry limits pulls",
    remedy: "it limits pulls: set a login in machine.registries.config, or a mirror in " +
      "machine.registries.mirrors",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.registryError": {
    summary: "A registry fails",
    remedy: "the registry has a problem: try again later, or set a mirror in " +
      "machine.registries.mirrors",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.denied": {
    summary: "A registry denies a pull",
    remedy: "check its name, or set a login in machine.registries.config",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.unreachable": {
    summary: "A registry does not answer",
    remedy: "check the network, the proxy in machine.env, and the mirrors in machine.registries",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.notFound": {
    summary: "A registry does not have an image",
    remedy: "check its name, and the registry's mirrors in machine.registries",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "image.previousInUse": {
    summary: "A new image cannot be pulled, so the previous one still runs",
    remedy: "correct the name of the image, or the settings of its registry",
    explains: [],
    graceMs: 0,
    failsTrial: false,
    isMinor: true,
  },
} as const satisfies ProblemTable;
