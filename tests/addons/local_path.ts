/** The objects of local-path-provisioner, with the StorageClass `local-path`. */
import { LOCAL_PATH_IMAGE, TOOLS } from "./images.ts";
import { account, appWorkload, fromField, privilegedNamespace, READ, rule } from "./objects.ts";

const namespace = "local-path-storage";

const PATHS = [{
  node: "DEFAULT_PATH_FOR_NON_LISTED_NODES",
  paths: ["/opt/local-path-provisioner"],
}];

const HELPER = {
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name: "helper" },
  spec: { containers: [{ name: "helper", image: TOOLS, imagePullPolicy: "IfNotPresent" }] },
};

export const LOCAL_PATH_OBJECTS = [
  privilegedNamespace(namespace),
  ...account(namespace, [
    rule("", ["configmaps", "nodes", "persistentvolumeclaims", "pods/log"], READ),
    rule("", ["events", "persistentvolumes", "pods"]),
    rule("storage.k8s.io", ["storageclasses"], READ),
  ]),
  {
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "local-path-config", namespace },
    data: {
      "config.json": JSON.stringify({ nodePathMap: PATHS }),
      "helperPod.yaml": JSON.stringify(HELPER),
      setup: 'mkdir -p -m 777 "$VOL_DIR"',
      teardown: 'rm -r "$VOL_DIR"',
    },
  },
  appWorkload("Deployment", { name: "provisioner", namespace }, {
    serviceAccountName: namespace,
    containers: [{
      name: "provisioner",
      image: LOCAL_PATH_IMAGE,
      args: ["start", "--service-account-name", namespace],
      env: [fromField("POD_NAMESPACE", "metadata.namespace")],
    }],
  }),
  {
    apiVersion: "storage.k8s.io/v1",
    kind: "StorageClass",
    metadata: { name: "local-path" },
    provisioner: "rancher.io/local-path",
    volumeBindingMode: "WaitForFirstConsumer",
  },
];
