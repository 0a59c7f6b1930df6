/** Documents for the programs of the control plane, kube-proxy and CoreDNS. */
import { shorten } from "../finding.ts";
import { bool, text } from "../schema/builder.ts";
import { admissionPlugin, freeForm } from "../schema/kubernetes.ts";
import { AUTHORIZERS } from "../unsupported.ts";
import { DocumentError, type DocumentKind, documentKind, required, single } from "./kind.ts";
import { move, movedKind, under } from "./moved.ts";

const POD = ["image", "extraArgs", "env", "resources"];

const admission = documentKind(
  "KubeAdmissionControlConfig",
  admissionPlugin.fields,
  (draft, { name, configuration }) => {
    draft.add(["cluster", "apiServer", "admissionControl"], { name, configuration });
  },
);

const authorizer = documentKind(
  "KubeAuthorizerConfig",
  { name: single(text), type: single(text) },
  (_draft, { type = "" }) => {
    if (AUTHORIZERS.includes(required(type, "type"))) return;
    const remedy = "use Node or RBAC, or set authorization-config in KubeAPIServerConfig.extraArgs";
    throw new DocumentError(["type"], `${shorten(type)} is not supported; ${remedy}`);
  },
);

/** Our kube-proxy has no file. These are the flags for fields of its `KubeProxyConfiguration`. */
const PROXY_FLAGS: ReadonlyMap<string, string> = new Map([
  ["bindAddress", "bind-address"],
  ["healthzBindAddress", "healthz-bind-address"],
  ["metricsBindAddress", "metrics-bind-address"],
  ["nodePortAddresses", "nodeport-addresses"],
]);

const proxy = movedKind("KubeProxyConfig", under("cluster.proxy", "image", "mode", "extraArgs"), {
  enabled: single(bool),
  config: freeForm({ doc: "" }),
}, (draft, { enabled, config = {} }) => {
  if (enabled !== undefined) move(draft, "cluster.proxy.disabled", !enabled, "enabled");
  for (const [key, value] of Object.entries(config)) {
    const flag = PROXY_FLAGS.get(key);
    const items = [value].flat();
    if (!flag || items.some((item) => typeof item !== "string")) {
      throw new DocumentError(
        ["config", key],
        "not supported; set the equivalent flag in extraArgs",
      );
    }
    move(draft, `cluster.proxy.extraArgs.${flag}`, items.join(), "config", key);
  }
});

const coreDns = movedKind("KubeCoreDNSConfig", under("cluster.coreDNS", "image"), {
  enabled: single(bool),
}, (draft, { enabled }) => {
  if (enabled !== undefined) move(draft, "cluster.coreDNS.disabled", !enabled, "enabled");
});

export const COMPONENT_KINDS: readonly DocumentKind[] = [
  movedKind("KubeAPIServerConfig", {
    ...under("cluster.apiServer", ...POD),
    apiPort: "cluster.controlPlane.localAPIServerPort",
    certExtraSANs: "cluster.apiServer.certSANs",
  }),
  movedKind("KubeAuditPolicyConfig", { configuration: "cluster.apiServer.auditPolicy" }),
  movedKind("KubeAuthenticationConfig", { configuration: "cluster.apiServer.authentication" }),
  movedKind("KubeControllerManagerConfig", under("cluster.controllerManager", ...POD)),
  movedKind("KubeSchedulerConfig", under("cluster.scheduler", ...POD, "config")),
  ...[admission, authorizer, proxy, coreDns],
];
