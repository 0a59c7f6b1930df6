/** The forms of single values: what the program that uses a value accepts. */
import { createPrivateKey, createPublicKey, X509Certificate } from "node:crypto";
import { BOND_VALUES } from "$lib/codec/mod.ts";
import { PLATFORM_NAMES } from "$lib/cmdline/mod.ts";
import { effectiveInstaller, FOREIGN_INSTALLER, TALOS_INSTALLER } from "../image_names.ts";
import { suggest } from "../parse.ts";
import {
  DOCKER_HUB_URL,
  isAddress,
  isCidr,
  isDnsName,
  isPort,
  mirrorUrl,
  splitUrl,
} from "../endpoint.ts";

/** Returns what is wrong with a value and how to correct it, or undefined. */
type Check = (value: string, key: string) => string | undefined;

export interface Format {
  /** Describes the format in the documentation. */
  readonly requirement: string;
  readonly check: Check;
}

/** Returns a format that accepts the values for which `valid` returns true. */
function format(requirement: string, valid: (value: string) => boolean): Format {
  return {
    requirement,
    check: (value) => valid(value) ? undefined : `expected ${lower(requirement)}`,
  };
}

/** Returns a URL without user name and password. */
function withoutLogin(url: string): string {
  return url.replace(/^(\w+:\/\/)?.*@/s, "$1");
}

function lower(requirement: string): string {
  const first = /^[A-Z][a-z ]/.test(requirement) ? requirement[0]!.toLowerCase() : requirement[0]!;
  return (first + requirement.slice(1)).replace(/\.$/, "").replaceAll("`", "");
}

const HOST: Format = {
  requirement: "A DNS name or an IP address, without a scheme or port.",
  check(value) {
    if (isAddress(value) || isDnsName(value.replace(/^\*\./, ""))) return undefined;
    const { host } = splitUrl(value);
    const remedy = host !== value && (isAddress(host) || isDnsName(host))
      ? `; use ${JSON.stringify(host)}`
      : "";
    return `expected a DNS name or an IP address, without a scheme or port${remedy}`;
  },
};

/**
 * Also accepts an empty string, which templates produce for a missing load balancer or second
 * server.
 */
const HOST_OR_EMPTY: Format = {
  ...HOST,
  check: (value, key) => value === "" ? undefined : HOST.check(value, key),
};

/** A registry as it appears in image names: `docker.io`, `10.0.0.1:5000`. */
const REGISTRY: Format = {
  requirement: "A registry host with an optional port, or `*`.",
  check(value) {
    if (value === "*" || isAuthority(value)) return undefined;
    const { raw } = splitUrl(value);
    const remedy = isAuthority(raw) ? `; use ${JSON.stringify(raw)}` : "";
    return `expected a registry host without a scheme or path${remedy}`;
  },
};

/** A registry in `machine.registries.config`. containerd has no settings for all registries. */
const REGISTRY_HOST: Format = {
  requirement: "A registry host with an optional port.",
  check(value, key) {
    if (value === "*") return "wildcards are not supported here; add an entry for each registry";
    return DOCKER_HUB_URL.test(value) ? undefined : REGISTRY.check(value, key);
  },
};

function isLogin(value: string): boolean {
  try {
    return atob(value).includes(":");
  } catch {
    return false;
  }
}

function isAuthority(value: string): boolean {
  const { host, port, raw, scheme } = splitUrl(value);
  return scheme === "" && raw === value && (isAddress(host) || isDnsName(host)) && isPort(port);
}

const URL_FORMAT = format("An `http://` or `https://` URL.", (value) => {
  const url = URL.parse(value);
  return url !== null && ["http:", "https:"].includes(url.protocol);
});

/** Talos 0.9 also reads manifests from files of the machine. */
const MANIFEST_URL: Format = {
  ...URL_FORMAT,
  check(value, key) {
    const fault = URL_FORMAT.check(value, key);
    return fault && /^(file:|\/)/.test(value)
      ? `${fault}; put the file's contents in cluster.inlineManifests`
      : fault;
  },
};

const PATH = format(
  'An absolute path that does not contain "..".',
  (value) => value.startsWith("/") && !value.split("/").includes(".."),
);

const IMAGE = format(
  "A container image reference, such as `registry.example/name:tag`.",
  (value) =>
    value === "" ||
    /^[a-z0-9][\w.:-]*(\/[a-z0-9]+([._-]+[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?$/i
      .test(value),
);

const STATIC_ADDRESS = format(
  "An IP address, with or without a prefix length.",
  (value) => isAddress(value) || isCidr(value),
);

const CIDR = format("A network in CIDR notation.", isCidr);

const SERVICE_SUBNET = format(
  "A network in CIDR notation, /12 to /28 for IPv4 and /108 to /124 for IPv6.",
  (value) => {
    const bits = Number(value.split("/")[1]);
    const [least, most] = value.includes(":") ? [108, 124] : [12, 28];
    return isCidr(value) && bits >= least && bits <= most;
  },
);

/**
 * The format of the installer image. The public installers of Talos are replaced by ours. Their
 * copies and digests are the user's choice, and are rejected.
 */
const INSTALLER: Format = {
  requirement: `${IMAGE.requirement} Must not be a copy of a Talos installer.`,
  check: (value, key) =>
    FOREIGN_INSTALLER.test(value) && !TALOS_INSTALLER.test(value) &&
      effectiveInstaller(value) === value
      ? "Talos installers are not supported; remove the field to use this release's installer"
      : IMAGE.check(value, key),
};

const CERTIFICATE = format("A base64-encoded PEM certificate.", isCertificate);
const PRIVATE_KEY = format("A base64-encoded PEM private key.", isPrivateKey);
const SIGNING_KEYS = format("A base64-encoded PEM private key.", (pem) => {
  const [signing = "", ...accepted] = pem.split(/(?=-----BEGIN PUBLIC KEY-----)/);
  try {
    return isPrivateKey(signing) && accepted.every((one) => createPublicKey(one).type === "public");
  } catch {
    return false;
  }
});

/** Returns whether `pem` is a certificate, or empty. */
export function isCertificate(pem: string): boolean {
  if (pem === "") return true;
  try {
    return new X509Certificate(pem).subject !== null;
  } catch {
    return false;
  }
}

/** Returns whether `pem` is a private key, or empty. */
export function isPrivateKey(pem: string): boolean {
  if (pem === "") return true;
  try {
    // Talos 0.9 writes Ed25519 keys as PKCS #8, but with its own PEM label.
    return createPrivateKey(pem.replaceAll("ED25519 PRIVATE KEY", "PRIVATE KEY")).type ===
      "private";
  } catch {
    return false;
  }
}

/** The kernel limits names of interfaces to 15 bytes (`IFNAMSIZ`). */
const HARDWARE_ADDRESS = format(
  "A colon-separated MAC address, such as `52:54:00:00:00:21` or `52:54:*`.",
  (value) =>
    value.includes("*")
      ? /^[\da-f:*]+$/i.test(value)
      : /^([\da-f]{2}(:[\da-f]{2}){5,})?$/i.test(value),
);

const MAC = format(
  "A MAC address, such as `02:00:00:00:00:01`.",
  (value) => value === "" || /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(value),
);

const INTERFACE = format(
  "An interface name of at most 15 characters, without `/`, `:` or spaces.",
  (value) => value === "" || /^(?!\.{1,2}$)[^\s/:]{1,15}$/.test(value),
);

const MTU = format(
  "0, or between 68 and 65536.",
  (value) => value === "0" || (Number(value) >= 68 && Number(value) <= 65_536),
);

/** The format of a kernel argument. With other values, the installed system refuses to boot. */
const KERNEL_ARGUMENT: Format = {
  requirement: "A single line. `pti=off` and unknown values of `talos.platform` are not allowed.",
  check(value) {
    if (/[\r\n]/.test(value)) return "expected a single line";
    for (const argument of value.split(/\s+/)) {
      if (/^pti=(?!on$|auto$)/.test(argument)) {
        return "the system only boots with pti=on; remove this argument";
      }
      const [, platform = "metal"] = /^talos\.platform=(.*)/.exec(argument) ?? [];
      if (!PLATFORM_NAMES.includes(platform)) return "unknown platform; remove this argument";
    }
    return undefined;
  },
};

/** Variables that the programs of the image need themselves. */
const OWN_VARIABLES = ["PATH", "HOME", "LD_PRELOAD", "LD_LIBRARY_PATH"];

function oneOf(...values: string[]): Format {
  const list = values.map((value) => `\`${value}\``).join(", ");
  return {
    requirement: `One of ${list}.`,
    check(value) {
      if (value === "" || values.includes(value)) return undefined;
      const near = suggest(value, values);
      return `expected one of ${values.join(", ")}` +
        (near === undefined ? "" : `; did you mean ${JSON.stringify(near)}?`);
    },
  };
}

/**
 * Suggests the name for a number, as guides for other systems use numbers. A name's index is its
 * number.
 */
function bondOption(names: readonly string[]): Format {
  const { requirement, check } = oneOf(...names);
  return {
    requirement,
    check(value, key) {
      const fault = check(value, key);
      const name = /^\d$/.test(value) ? names[Number(value)] : undefined;
      return fault && name ? `${fault}; use ${JSON.stringify(name)}` : fault;
    },
  };
}

/** Formats of values by schema path. `<name>` stands for any key, and `<name>!` checks that key. */
export const FORMATS: Readonly<Record<string, Format>> = {
  "machine.type": oneOf("init", "controlplane", "join", "worker"),
  "machine.certSANs[]": HOST_OR_EMPTY,
  "machine.disks[].device": PATH,
  "machine.env.<name>!": {
    requirement: "Names must not be empty or contain `=`. `PATH` is reserved for the system.",
    check: (name) =>
      OWN_VARIABLES.includes(name)
        ? "this variable cannot be changed; remove it"
        : name !== "" && !name.includes("=")
        ? undefined
        : 'expected a variable name without "="',
  },
  "machine.env.<name>": {
    requirement: "For `http_proxy` and `https_proxy`: the URL of a proxy.",
    check(value, name) {
      if (!/^(https?|all)_proxy$/i.test(name) || value === "") return undefined;
      // A login may have any characters. The examples in the reference of 0.9 have the port PORT.
      const given = withoutLogin(value).replace(/:PORT(?=\/?$)/, "");
      const url = URL.parse(given.includes("://") ? given : `http://${given}`);
      return url && /^(https?|socks5h?):$/.test(url.protocol) ? undefined : "expected a proxy URL";
    },
  },
  "machine.install.disk": format(
    "A disk's device path, such as `/dev/sda`.",
    (value) => value === "" || value.startsWith("/"),
  ),
  "machine.install.extraKernelArgs[]": KERNEL_ARGUMENT,
  "machine.install.image": INSTALLER,
  "machine.kubelet.image": IMAGE,
  "machine.kubelet.extraMounts[].destination": PATH,
  "machine.network.hostname": format(
    "A hostname of at most 64 letters, digits, hyphens and dots.",
    (value) =>
      value === "" ||
      (value.length <= 64 &&
        /^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$/i.test(value)),
  ),
  "machine.network.extraHostEntries[].aliases[]": format(
    "A hostname.",
    (value) => value === "" || isDnsName(value),
  ),
  "machine.network.interfaces[].addresses[]": STATIC_ADDRESS,
  "machine.network.interfaces[].vlans[].addresses[]": STATIC_ADDRESS,
  "machine.network.interfaces[].mtu": MTU,
  "machine.network.interfaces[].vlans[].mtu": MTU,
  "machine.network.interfaces[].interface": INTERFACE,
  "machine.network.interfaces[].bond.interfaces[]": INTERFACE,
  "machine.network.interfaces[].bridge.interfaces[]": INTERFACE,
  "machine.network.interfaces[].vlans[].name": INTERFACE,
  "machine.network.interfaces[].hardwareAddr": MAC,
  "machine.network.linkAliases[].name": INTERFACE,
  "machine.network.searchDomains[]": format("A DNS name.", isDnsName),
  ...Object.fromEntries(
    ["deviceSelector", "bond.deviceSelectors[]"].flatMap((selector) =>
      ["hardwareAddr", "permanentAddr"].map((field) => [
        `machine.network.interfaces[].${selector}.${field}`,
        HARDWARE_ADDRESS,
      ])
    ),
  ),
  "machine.network.interfaces[].bond.arpIPTarget[]": format(
    "An IPv4 address.",
    (value) => isAddress(value) && !value.includes(":"),
  ),
  ...Object.fromEntries(
    Object.entries(BOND_VALUES).map(([option, names]) => [
      `machine.network.interfaces[].bond.${option}`,
      bondOption(names),
    ]),
  ),
  "machine.network.interfaces[].bond.adActorSystem": MAC,
  "machine.network.interfaces[].wireguard.peers[].endpoint": format(
    "`<host>:<port>`, with an IPv6 address in square brackets.",
    (value) => {
      const [, port = ""] = /^(?:\[[^\]]+\]|[^:/]+)(?::(\d{1,5}))?$/.exec(value) ?? ["", "none"];
      return value === "" || isPort(port);
    },
  ),
  "machine.network.interfaces[].wireguard.listenPort": format(
    "A port between 1 and 65535, or 0 for any.",
    (value) => value === "0" || isPort(value),
  ),
  "machine.registries.config.<host>!": REGISTRY_HOST,
  "machine.registries.config.<host>.auth.auth": format(
    "`<user>:<password>` in base64.",
    (value) => value === "" || isLogin(value),
  ),
  "machine.registries.mirrors.<host>!": REGISTRY,
  "machine.registries.mirrors.<host>.endpoints[]": format(
    "A mirror URL (the scheme defaults to `https://`).",
    (value) => mirrorUrl(value) !== undefined,
  ),
  "machine.sysctls.<name>!": format(
    "A sysctl name, such as `net.ipv4.ip_forward`.",
    (value) => /^[a-z0-9_][\w.:/*@-]*$/i.test(value) && !/(^|[./])\.\.?([./]|$)/.test(value),
  ),
  "machine.sysfs.<name>!": format(
    "A path under `/sys`, separated by dots or slashes, such as `kernel.mm.ksm.run`.",
    (value) => /^[\w:@,+-]+([./][\w:@,+-]+)*$/.test(value),
  ),
  "machine.time.servers[]": HOST_OR_EMPTY,
  "cluster.adminKubeconfig.certLifetime": format(
    "A duration of 0 or more.",
    (value) => Number(value) >= 0,
  ),
  "cluster.apiServer.certSANs[]": HOST_OR_EMPTY,
  "cluster.apiServer.image": IMAGE,
  "cluster.controlPlane.localAPIServerPort": format(
    "A port between 1 and 65535, or 0 for the default.",
    (value) => value === "0" || isPort(value),
  ),
  "cluster.controllerManager.image": IMAGE,
  "cluster.coreDNS.image": IMAGE,
  "cluster.etcd.image": IMAGE,
  "cluster.extraManifests[]": MANIFEST_URL,
  "cluster.extraManifestHeaders.<header>!": format(
    "An HTTP header name.",
    (value) => /^[\w!#$%&'*+.^`|~-]+$/.test(value),
  ),
  "cluster.extraManifestHeaders.<header>": format(
    "A single line.",
    (value) => !/[\r\n]/.test(value),
  ),
  "cluster.inlineManifests[].name": format("A non-empty name.", (value) => value.trim() !== ""),
  "cluster.network.cni.urls[]": MANIFEST_URL,
  "cluster.network.podSubnets[]": CIDR,
  "cluster.network.serviceSubnets[]": SERVICE_SUBNET,
  "cluster.proxy.image": IMAGE,
  "cluster.proxy.mode": oneOf("iptables", "ipvs", "nftables"),
  "cluster.scheduler.image": IMAGE,
  ...Object.fromEntries(
    ["apiServer", "controllerManager", "scheduler"].flatMap((component) => [
      [`cluster.${component}.extraVolumes[].hostPath`, PATH],
      [`cluster.${component}.extraVolumes[].mountPath`, PATH],
    ]),
  ),
  // With anything else, neither the machine API nor Kubernetes could start.
  "machine.acceptedCAs[].crt": CERTIFICATE,
  "cluster.acceptedCAs[].crt": CERTIFICATE,
};

/** Formats of certificates and keys. */
export const PEM_FORMATS: Readonly<Record<string, Format>> = {
  "machine.ca.crt": CERTIFICATE,
  "machine.ca.key": PRIVATE_KEY,
  "machine.registries.config.<host>.tls.ca": CERTIFICATE,
  "machine.registries.config.<host>.tls.clientIdentity.crt": CERTIFICATE,
  "machine.registries.config.<host>.tls.clientIdentity.key": PRIVATE_KEY,
  "cluster.aggregatorCA.crt": CERTIFICATE,
  "cluster.aggregatorCA.key": PRIVATE_KEY,
  "cluster.ca.crt": CERTIFICATE,
  "cluster.ca.key": PRIVATE_KEY,
  "cluster.etcd.ca.crt": CERTIFICATE,
  "cluster.etcd.ca.key": PRIVATE_KEY,
  "cluster.serviceAccount.key": SIGNING_KEYS,
};
