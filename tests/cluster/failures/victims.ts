/** Failures in which a workload is the victim of a change elsewhere, or has just begun to fail. */
import assert from "node:assert/strict";
import { TOOLS } from "../../addons/images.ts";
import { MASTER, WORKER } from "../_cases.ts";
import { shopObject, workload } from "../_shop.ts";
import { HOST } from "../_why.ts";
import { eventually } from "../containers.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const ENFORCE = "label namespace shop --overwrite pod-security.kubernetes.io/enforce";
const EDITS_WORKLOAD = /(edit|undo) deployment/;
const replaceClient = cause.kubectl("-n shop delete pods -l app=client --wait=false");

/** Adds a webhook that is called only for the pods of the client. */
function clientWebhook(kind: string, name: string, fields: object): cause.Cause {
  return async ({ kubectl }, undo) => {
    await kubectl.apply({
      apiVersion: "admissionregistration.k8s.io/v1",
      kind,
      metadata: { name },
      webhooks: [{
        name: `${name}.policy.example`,
        objectSelector: { matchLabels: { app: "client" } },
        rules: [{
          apiGroups: [""],
          apiVersions: ["v1"],
          resources: ["pods"],
          operations: ["CREATE"],
        }],
        sideEffects: "None",
        admissionReviewVersions: ["v1"],
        ...fields,
      }],
    });
    undo.defer(async () => void await kubectl.print(["delete", kind, name]));
  };
}

/** Waits until the API server acts on a change, and a pod of the client gets this error. */
function untilRefused(error: RegExp, ...flags: string[]): cause.Cause {
  const run = ["-n", "shop", "run", "trial", "-l", "app=client", "--image", TOOLS];
  return ({ kubectl }) =>
    eventually(async () => {
      assert.match((await kubectl.run([...run, "--dry-run=server", ...flags])).stderr, error);
    });
}

const keepProxyOffWorker: cause.Cause = (cluster, undo) => {
  const others = {
    key: "kubernetes.io/hostname",
    operator: "NotIn",
    values: [cluster.node(WORKER).name],
  };
  const required = { nodeSelectorTerms: [{ matchExpressions: [others] }] };
  const patch = (affinity: object | null) =>
    `patch daemonset/kube-proxy --type=merge -p ${
      JSON.stringify({ spec: { template: { spec: { affinity } } } })
    }`;
  const nodeAffinity = { requiredDuringSchedulingIgnoredDuringExecution: required };
  return cause.inTurn(
    cause.kubectl(patch({ nodeAffinity }), patch(null)),
    cause.kubectl(
      `delete pods -l k8s-app=kube-proxy --field-selector spec.nodeName=${
        cluster.node(WORKER).name
      }`,
    ),
  )(cluster, undo);
};

export const VICTIM_FAILURES: readonly Failure[] = [
  // The API server does not trust its own certificate for a webhook.
  {
    title: "a webhook for one workload has a wrong caBundle",
    cause: cause.inTurn(
      clientWebhook("ValidatingWebhookConfiguration", "guard", {
        clientConfig: { url: "https://10.96.0.1/" },
      }),
      untilRefused(/x509/),
      replaceClient,
    ),
    place: /shop\/client/,
    says: /x509.*validatingwebhookconfiguration\/guard/,
    before: /^validatingwebhookconfiguration\/guard was created/,
    countsAtOnce: true,
    repair: "command",
    edit: "s/failurePolicy: Fail/failurePolicy: Ignore/",
  },
  // Each may take ten seconds, but the whole request only 34.
  {
    title: "four webhooks whose failures are ignored never answer",
    cause: cause.inTurn(
      cause.drop(MASTER, "input", "tcp dport 9443"),
      ...[1, 2, 3, 4].map((number) =>
        clientWebhook("MutatingWebhookConfiguration", `slow-${number}`, {
          clientConfig: { url: "https://127.0.0.1:9443/" },
          failurePolicy: "Ignore",
        })
      ),
      untilRefused(/timeout|deadline/i, "--request-timeout=3s"),
      replaceClient,
    ),
    place: /shop\/client/,
    says: /configuration\/slow-1.*configuration\/slow-4/,
    neverAdvises: EDITS_WORKLOAD,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "a namespace gets a stricter Pod Security level",
    cause: cause.inTurn(
      cause.kubectl(`${ENFORCE}=restricted`, `${ENFORCE}=privileged`),
      untilRefused(/violates PodSecurity/),
      replaceClient,
    ),
    place: /shop\/client/,
    says: /violates PodSecurity.*change the pod to comply/,
    before: /^namespace\/shop was edited/,
    neverAdvises: /kubectl/,
    countsAtOnce: true,
    repair: "outside",
  },
  // All probes of the nodes pass. The client has worked, so its outage is serious after a minute.
  {
    title: "the Corefile denies that one Service exists",
    cause: cause.editCorefile(
      /kubernetes cluster\.local/,
      "template ANY ANY web.shop.svc.cluster.local {\n rcode NXDOMAIN\n }\n kubernetes cluster.local",
    ),
    place: /shop\/client/,
    says: /0 of 1 pods ready/,
    before: /^configmap\/coredns\S* in kube-system was edited/,
    neverAdvises: EDITS_WORKLOAD,
    isSerious: true,
    repair: "outside",
  },
  // The old rules of kube-proxy stay, so only a new Service fails.
  {
    title: "an affinity keeps kube-proxy off the worker",
    cause: cause.inTurn(
      keepProxyOffWorker,
      cause.create(
        shopObject("v1", "Service", "later", {
          spec: { selector: { app: "web" }, ports: [{ port: 80, targetPort: 8080 }] },
        }),
        workload("caller", { probe: "timeout 3 wget -qO /dev/null http://later/" }),
      ),
    ),
    says: /shop\/caller|proxy/,
    before: /^daemonset\/kube-proxy in kube-system was edited/,
    neverAdvises: EDITS_WORKLOAD,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "the readiness probe of a new pod never passes",
    cause: cause.create(workload("new", { probe: "false" })),
    place: /shop\/new/,
    says: /Readiness probe failed.*0 of 1 pods ready/,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "the node cannot mount an NFS volume",
    cause: cause.create(workload("archive", {
      pod: { volumes: [{ name: "data", nfs: { server: HOST, path: "/data" } }] },
      container: { volumeMounts: [{ name: "data", mountPath: "/data" }] },
    })),
    place: /shop\/archive/,
    says: /mount\.nfs.*describe pod archive-/,
    neverAdvises: EDITS_WORKLOAD,
    countsAtOnce: true,
    repair: "outside",
  },
];
