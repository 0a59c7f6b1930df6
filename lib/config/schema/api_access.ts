import { bool, list, object, optional, scalar, text } from "./builder.ts";

export const apiAccess = object("KubernetesTalosAPIAccessConfig", "Access of pods to this API.", {
  enabled: optional(scalar(bool), {
    doc: "Gives each allowed `ServiceAccount` of `talos.dev` a Secret with a talosconfig.",
    default: "false",
  }),
  allowedRoles: optional(list(scalar(text)), {
    doc: "The roles that such an account may ask for.",
    examples: [{ value: ["os:reader"] }],
  }),
  allowedKubernetesNamespaces: optional(list(scalar(text)), {
    doc: "The namespaces in which such an account may be.",
    examples: [{ value: ["kube-system"] }],
  }),
});
