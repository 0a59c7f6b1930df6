/** MetalLB in layer 2 mode: its images, and objects with the ports and probes of its chart. */
import { join } from "node:path";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { programImage } from "./images.ts";
import { account, appWorkload, fromField, privilegedNamespace, READ, rule } from "./objects.ts";
import { compiledProgram, METALLB, moduleSources } from "./programs.ts";

const namespace = "metallb-system";
/** The speakers find out over this port, with TCP and UDP, which of them are alive. */
export const MEMBERLIST_PORT = 7946;
const HEALTH_PORT = 17472;
const WEBHOOK_SERVICE = { name: "metallb-webhook-service", namespace };
const WEBHOOK_SECRET = "metallb-webhook-cert";

const imageName = (program: string) => `quay.io/metallb/${program}:v0.16.2`;

export async function metallbImages(directory: string): Promise<BuiltImage[]> {
  const image = async (program: string) =>
    await programImage(directory, imageName(program), await compiledProgram(METALLB, program));
  return [await image("controller"), await image("speaker")];
}

/** Returns the directory for `kubectl apply -k` with the CRDs that its code generates. */
export async function metallbDefinitions(): Promise<string> {
  return join(await moduleSources(METALLB), "config/crd");
}

const CONTROLLER = {
  name: "controller",
  image: imageName("controller"),
  args: ["--port=0", "--deployment=controller", "--ml-secret-name=memberlist"],
  env: [fromField("METALLB_POD_NAME", "metadata.name")],
  readinessProbe: { httpGet: { path: "/readyz", port: HEALTH_PORT }, timeoutSeconds: 5 },
  securityContext: { runAsUser: 65534, capabilities: { drop: ["ALL"] } },
  volumeMounts: [{ name: "tls", mountPath: "/tmp/k8s-webhook-server/serving-certs" }],
};

const SPEAKER = {
  name: "speaker",
  image: imageName("speaker"),
  args: ["--port=0", "--ml-labels=app=speaker", "--ml-secret-key-path=/memberlist"],
  env: [
    fromField("METALLB_POD_NAME", "metadata.name"),
    fromField("METALLB_NODE_NAME", "spec.nodeName"),
    fromField("METALLB_ML_BIND_ADDR", "status.podIP"),
  ],
  ports: ["TCP", "UDP"].map((protocol) => ({ containerPort: MEMBERLIST_PORT, protocol })),
  readinessProbe: {
    httpGet: { host: "127.0.0.1", path: "/readyz", port: HEALTH_PORT },
    timeoutSeconds: 5,
  },
  securityContext: { capabilities: { drop: ["ALL"], add: ["NET_RAW"] } },
  volumeMounts: [{ name: "memberlist", mountPath: "/memberlist" }],
};

/** The controller writes the certificate into the Secret, and its CA into the configuration. */
const WEBHOOK = [
  { apiVersion: "v1", kind: "Secret", metadata: { name: WEBHOOK_SECRET, namespace } },
  {
    apiVersion: "v1",
    kind: "Service",
    metadata: WEBHOOK_SERVICE,
    spec: { selector: { app: "controller" }, ports: [{ port: 443, targetPort: 9443 }] },
  },
  {
    apiVersion: "admissionregistration.k8s.io/v1",
    kind: "ValidatingWebhookConfiguration",
    metadata: { name: "metallb-webhook-configuration" },
    webhooks: [{
      name: "pools.metallb.io",
      admissionReviewVersions: ["v1"],
      sideEffects: "None",
      clientConfig: {
        service: { ...WEBHOOK_SERVICE, path: "/validate-metallb-io-v1beta1-ipaddresspool" },
      },
      rules: [{
        apiGroups: ["metallb.io"],
        apiVersions: ["v1beta1"],
        resources: ["ipaddresspools"],
        operations: ["CREATE", "UPDATE"],
      }],
    }],
  },
];

export const METALLB_OBJECTS = [
  privilegedNamespace(namespace),
  ...account(namespace, [
    rule("", ["configmaps", "namespaces", "nodes", "pods", "services"], READ),
    rule("", ["events", "secrets", "services/status"]),
    rule("apps", ["deployments"], READ),
    rule("discovery.k8s.io", ["endpointslices"], READ),
    rule("admissionregistration.k8s.io", ["validatingwebhookconfigurations"]),
    rule("apiextensions.k8s.io", ["customresourcedefinitions"]),
    rule("metallb.io", ["*"]),
  ]),
  ...WEBHOOK,
  appWorkload("Deployment", { name: "controller", namespace }, {
    serviceAccountName: namespace,
    terminationGracePeriodSeconds: 1,
    containers: [CONTROLLER],
    volumes: [{ name: "tls", secret: { secretName: WEBHOOK_SECRET } }],
  }),
  appWorkload("DaemonSet", { name: "speaker", namespace }, {
    serviceAccountName: namespace,
    hostNetwork: true,
    terminationGracePeriodSeconds: 2,
    tolerations: [{ operator: "Exists", effect: "NoSchedule" }],
    containers: [SPEAKER],
    volumes: [{ name: "memberlist", secret: { secretName: "memberlist" } }],
  }),
];

/** Returns the objects that make MetalLB announce an address. They need the webhook. */
export function addressPool(address: string): object[] {
  const common = { apiVersion: "metallb.io/v1beta1", metadata: { name: "lan", namespace } };
  return [
    { ...common, kind: "IPAddressPool", spec: { addresses: [`${address}/32`] } },
    { ...common, kind: "L2Advertisement" },
  ];
}
