/** Documents for the host name, name servers, time servers, registries and logs. */
import { bool, list, object, scalar, text, word } from "../schema/builder.ts";
import { hostDns, registryAuth } from "../schema/machine.ts";
import { DocumentError, type DocumentKind, documentKind, field, required, single } from "./kind.ts";

const NETWORK = ["machine", "network"] as const;
const REGISTRIES = ["machine", "registries"] as const;
const texts = field(list(scalar(text)));

const hostname = documentKind(
  "HostnameConfig",
  { hostname: single(text), auto: single(word) },
  (draft, { hostname, auto }) => {
    if (auto !== undefined && auto !== "off" && auto !== "stable") {
      throw new DocumentError(["auto"], "expected off or stable");
    }
    if (hostname) draft.set([...NETWORK, "hostname"], hostname, "hostname");
    else if (auto === "stable") draft.set(["machine", "features", "stableHostname"], true, "auto");
  },
);

const resolver = documentKind("ResolverConfig", {
  nameservers: field(list(object("Nameserver", "", { address: single(text) }))),
  searchDomains: field(
    object("SearchDomains", "", { domains: texts, disableDefault: single(bool) }),
  ),
  hostDNS: field(hostDns),
}, (draft, { hostDNS, nameservers, searchDomains: { domains, disableDefault } = {} }) => {
  const addresses = nameservers?.map(({ address }, i) =>
    required(address, "nameservers", i, "address")
  );
  draft.set([...NETWORK, "nameservers"], addresses, "nameservers");
  draft.set([...NETWORK, "searchDomains"], domains, "searchDomains", "domains");
  draft.set([...NETWORK, "disableSearchDomain"], disableDefault, "searchDomains", "disableDefault");
  draft.set(["machine", "features", "hostDNS"], hostDNS, "hostDNS");
});

const udevRules = documentKind("UdevRulesConfig", { rules: texts }, (draft, { rules }) => {
  draft.set(["machine", "udev", "rules"], rules, "rules");
});

const staticHost = documentKind(
  "StaticHostConfig",
  { name: single(text), hostnames: texts },
  (draft, { name, hostnames }) => {
    const entry = draft.add([...NETWORK, "extraHostEntries"], { ip: name }, "name");
    draft.set([...entry, "aliases"], required(hostnames, "hostnames"), "hostnames");
  },
);

const timeSync = documentKind("TimeSyncConfig", {
  enabled: single(bool),
  ntp: field(object("NTP", "", { servers: texts })),
}, (draft, { enabled, ntp }) => {
  if (enabled !== undefined) draft.set(["machine", "time", "disabled"], !enabled, "enabled");
  draft.set(["machine", "time", "servers"], ntp?.servers, "ntp", "servers");
});

const mirror = documentKind("RegistryMirrorConfig", {
  name: single(text),
  endpoints: field(
    list(object("RegistryEndpoint", "", { url: single(text), overridePath: single(bool) })),
  ),
  skipFallback: single(bool),
}, (draft, { name = "", endpoints, skipFallback }) => {
  const urls = required(endpoints, "endpoints").map(({ url, overridePath }, i) =>
    mirrorUrl(required(url, "endpoints", i, "url"), overridePath ?? false)
  );
  draft.set([...REGISTRIES, "mirrors", name, "endpoints"], urls, "endpoints");
  if (endpoints?.some(({ overridePath }) => overridePath)) {
    draft.set([...REGISTRIES, "mirrors", name, "overridePath"], true, "endpoints");
  }
  draft.set([...REGISTRIES, "mirrors", name, "skipFallback"], skipFallback, "skipFallback");
});

/**
 * Returns the URL of a mirror for the main document, which uses its path unchanged. In a further
 * document, `/v2` is appended to the path unless `overridePath` is set.
 */
function mirrorUrl(url: string, overridePath: boolean): string {
  const base = url.replace(/\/$/, "");
  const hasPath = (URL.parse(base)?.pathname ?? "/") !== "/";
  return !hasPath || overridePath || base.endsWith("/v2") ? url : `${base}/v2`;
}

const auth = documentKind(
  "RegistryAuthConfig",
  { name: single(text), ...registryAuth.fields },
  (draft, { name = "", username, password, auth, identityToken }) => {
    draft.set([...REGISTRIES, "config", name, "auth"], { username, password, auth, identityToken });
  },
);

// Unlike the model, this document has plain PEM.
const tls = documentKind("RegistryTLSConfig", {
  name: single(text),
  clientIdentity: field(
    object("ClientIdentity", "", { cert: single(text), key: { ...single(text), secret: true } }),
  ),
  ca: single(text),
  insecureSkipVerify: single(bool),
}, (draft, { name = "", clientIdentity: pair, ca, insecureSkipVerify }) => {
  const path = [...REGISTRIES, "config", name, "tls"];
  draft.set(path, { ca, insecureSkipVerify });
  if (pair) {
    draft.set([...path, "clientIdentity"], { crt: pair.cert, key: pair.key }, "clientIdentity");
  }
});

const trustedRoots = documentKind(
  "TrustedRootsConfig",
  { name: single(text), certificates: single(text) },
  (draft, { certificates }) => {
    const path = "/etc/ssl/certs/ca-certificates.crt";
    const file = draft.add(["machine", "files"], { path, op: "append", permissions: 0o644 });
    draft.set([...file, "content"], required(certificates, "certificates"), "certificates");
  },
);

const kmsgLog = documentKind(
  "KmsgLogConfig",
  { name: single(text), url: single(text) },
  (draft, { url }) => {
    const destination = draft.add(["machine", "logging", "destinations"], { kernel: true });
    draft.set([...destination, "endpoint"], required(url, "url"), "url");
  },
);

export const HOST_KINDS: readonly DocumentKind[] = [
  hostname,
  resolver,
  udevRules,
  staticHost,
  timeSync,
  mirror,
  auth,
  tls,
  trustedRoots,
  kmsgLog,
];
