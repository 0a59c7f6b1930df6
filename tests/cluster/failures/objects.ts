/** Failures of objects other than workloads, and failures that used to get the wrong verdict. */
import { setTimeout as sleep } from "node:timers/promises";
import { WORKER } from "../_cases.ts";
import { createDatabase, podTemplate } from "../_operator.ts";
import { Shop, shopObject, webServer, workload } from "../_shop.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const BLAMES_OTHERS = /config-history|(edit|undo) deployment/;
const SCRATCH = {
  pod: { volumes: [{ name: "state", emptyDir: {} }] },
  container: { volumeMounts: [{ name: "state", mountPath: "/state" }] },
};
/** A container has worked once it has run for a minute. The rest allows for estimated times. */
const WORKING_MS = 150_000;

/** Returns a script that serves a page until `breakPod()`, and then exits at each start. */
function breakable(message: string): string {
  return `[ -e /state/broken ] || (${webServer("8080")}) & ` +
    `until [ -e /state/broken ]; do sleep 1; done; echo '${message}'; exit 3`;
}

function breakPod(pod: string): cause.Cause {
  return cause.kubectl(`-n shop exec ${pod} -- touch /state/broken`);
}

const reapplyConfig: cause.Cause = async (cluster) => {
  await cluster.talosctl(WORKER, "apply-config", "-f", cluster.configFile(WORKER));
};

const fillDatabase: cause.Cause = async (cluster, undo) => {
  const shop = new Shop(cluster);
  undo.use(
    await createDatabase(shop, { script: breakable("No space left on device"), ...SCRATCH }),
  );
  const ports = [{ port: 80, targetPort: 8080 }];
  const service = shopObject("v1", "Service", "db", { spec: { selector: { app: "db" }, ports } });
  const wiki = workload("wiki", { probe: "timeout 3 wget -qO /dev/null http://db/" });
  await cause.create(service, wiki)(cluster, undo);
  await shop.untilReady([wiki]);
  const patch = JSON.stringify({ machine: { nodeLabels: { rack: "1" } } });
  await cluster.talosctl(WORKER, "patch", "machineconfig", "--patch", patch);
  await breakPod("db-1")(cluster, undo);
};

const deleteUsedSecret: cause.Cause = async (cluster, undo) => {
  const app = workload("login", { container: { envFrom: [{ secretRef: { name: "oidc" } }] } });
  await cause.create(shopObject("v1", "Secret", "oidc"), app)(cluster, undo);
  await new Shop(cluster).untilReady([app]);
  await cause.inTurn(
    reapplyConfig,
    cause.kubectl("-n shop delete secret oidc"),
    cause.kubectl("-n shop delete pods -l app=login"),
  )(cluster, undo);
};

const crashAfterWorking: cause.Cause = async (cluster, undo) => {
  const app = workload("ledger", { script: breakable("the ledger is corrupt"), ...SCRATCH });
  await cause.create(app)(cluster, undo);
  await new Shop(cluster).untilReady([app]);
  await sleep(WORKING_MS);
  await breakPod("deployment/ledger")(cluster, undo);
};

export const OBJECT_FAILURES: readonly Failure[] = [
  {
    title: "the pod of an operator's database exits, and an application needs it",
    cause: fillDatabase,
    place: /Database shop\/db/,
    // The last line has the code of the application, which is an effect.
    says: /No space left on device.*logs db-1 -c db --previous".*\nworkload\.failing/,
    neverAdvises: BLAMES_OTHERS,
    isSerious: true,
    repair: "outside",
  },
  {
    title: "a Service's selector is edited and selects nothing",
    cause: cause.kubectl(
      "-n shop set selector service/web app=wbe",
      "-n shop set selector service/web app=web",
    ),
    says: /Service shop\/web has no endpoints: “no running pod matches the selector app=wbe/,
    before: /^service\/web in shop was edited/,
    countsAtOnce: true,
    repair: "command",
    edit: "s/app: wbe/app: web/",
  },
  {
    title: "an application has moved to another port, and its Service has not",
    cause: cause.create(
      workload("books", {
        script: webServer("3005"),
        container: { ports: [{ containerPort: 3005 }] },
      }),
      shopObject("v1", "Service", "books", {
        spec: { selector: { app: "books" }, ports: [{ port: 80 }] },
      }),
    ),
    says: /Service shop\/books is refusing connections: “.*targetPort 80”.*edit service\/books/,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "a Secret is deleted after the same configuration was applied again",
    cause: deleteUsedSecret,
    says: /Deployment shop\/login is \w+: “secret "oidc" not found”/,
    neverAdvises: BLAMES_OTHERS,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "a StatefulSet has a claim, and the cluster has no storage class",
    cause: cause.create(
      shopObject("v1", "PersistentVolumeClaim", "data", {
        spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Gi" } } },
      }),
      workload("store", {
        kind: "StatefulSet",
        pod: { volumes: [{ name: "data", persistentVolumeClaim: { claimName: "data" } }] },
      }),
    ),
    says: /PersistentVolumeClaim shop\/data is not bound: “.*no storage class is set”/,
    neverAdvises: /edit statefulset/,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "a Job fails",
    cause: cause.create(shopObject("batch/v1", "Job", "migrate", {
      spec: {
        backoffLimit: 0,
        template: podTemplate("migrate", { script: "echo 'no such table'; exit 2" }, "Never"),
      },
    })),
    says: /Job shop\/migrate has failed: “.*code 2: no such table”/,
    countsAtOnce: true,
    repair: "outside",
  },
  {
    title: "an application without a readiness probe has worked, and now exits at each start",
    cause: crashAfterWorking,
    says: /Deployment shop\/ledger is down: “.*the ledger is corrupt”.*--previous"$/,
    isSerious: true,
    repair: "outside",
  },
];
