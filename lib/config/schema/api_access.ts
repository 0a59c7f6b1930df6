import { bool, list, object, optional, scalar, text } from "./builder.ts";

export const apiAccess = object(
  "KubernetesTalosAPIAccessConfig",
  "Access to the Talos API from pods.",
  {
    enabled: optional(scalar(bool), {
      doc: "Gives each allowed `talos.dev` `ServiceAccount` a Secret that contains a talosconfig.",
      default: "false",
    }),
    allowedRoles: optional(list(scalar(text)), {
      doc: "The roles that these accounts may request.",
      examples: [{ value: ["os:reader"] }],
    }),
    allowedKubernetesNamespaces: optional(list(scalar(text)), {
      doc: "The namespaces in which these accounts are allowed.",
      examples: [{ value: ["kube-system"] }],
    }),
  },
);
