/** Tests that valid rollouts finish on a busy cluster, and wait for pods and for each other. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { TOOLS } from "../addons/images.ts";
import { keepBusy, repeat } from "./_busy.ts";
import { patchText, report, savedConfig, secondsSince, WORKER } from "./_cases.ts";
import { HOST_PORT_SERVER, nodePortService, untilAnswering } from "./_published.ts";
import { sharedShop, type Shop, shopObject, webServer, WORKERS, workload } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";
import { VALID_CHANGES } from "./valid_changes.ts";
import { runValid, VALID_RUNS } from "./valid_runs.ts";

const LONG = { size: "long" } as const;
/** An address behind the default gateway of the nodes. */
const OUTSIDE = "203.0.113.7";
const onShop = sharedShop();

function workerAddresses({ cluster }: Shop): string {
  return WORKERS.map((name) => cluster.node(name).ip).join();
}

containerTest(
  "a trial rolls back a route that makes a pod unready, and names the pod",
  onShop(async (shop) => {
    const pod = { nodeName: WORKERS[0] };
    const caller = workload("caller", { probe: `ping -c 1 -W 1 ${OUTSIDE}`, pod });
    await shop.cluster.inNetwork(["ip", "address", "add", `${OUTSIDE}/32`, "dev", "lo"]);
    await using _ = await shop.apply([caller]);
    await shop.untilReady([caller]);
    // A trial requires only the pods that have been ready for two minutes.
    await systemClock.sleep(120_000);
    const routes = [{ network: `${OUTSIDE}/32`, gateway: "10.0.2.99" }];
    const patch = { machine: { network: { interfaces: [{ interface: "eth0", routes }] } } };
    const args = ["-n", shop.cluster.node(WORKERS[0]).ip, "patch", "mc", "-p"];
    const text = await shop.operator.expect(1, ...args, JSON.stringify(patch));
    assert.match(
      text,
      /rolled back: pod shop\/caller-\S+ is no longer ready.*--skip-workload-check/,
    );
    await shop.untilReady([caller]);
    await shop.works([caller]);
  }),
  LONG,
);

containerTest(
  "reboot never makes two pods of a slow StatefulSet unready, and waits for waitFor",
  onShop(async (shop) => {
    const rule = {
      topologyKey: "kubernetes.io/hostname",
      labelSelector: { matchLabels: { app: "db" } },
    };
    const database = workload("db", {
      kind: "StatefulSet",
      replicas: 2,
      script: "sleep 60; touch /tmp/ready; exec sleep 86400",
      probe: "test -e /tmp/ready",
      pod: {
        affinity: { podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [rule] } },
      },
    });
    const storage = shopObject("v1", "ConfigMap", "storage", { data: { state: "degraded" } });
    await using _objects = await shop.apply([database, storage]);
    await shop.untilReady([database]);
    const expression = "object.data.state == 'healthy'";
    const waitFor = [{ apiVersion: "v1", kind: "ConfigMap", name: "storage", expression }];
    const file = await shop.cluster.user.file("wait.yaml", JSON.stringify({ waitFor }));
    const setState = (state: string) =>
      shop.kubectl("patch", "configmap", "storage", "-p", JSON.stringify({ data: { state } }));
    const boots = () => Promise.all(WORKERS.map((name) => shop.cluster.boots(name)));
    const [first = 0, second = 0] = await boots();
    let fewestReady = 2;
    await using _watch = repeat(1_000, async () => {
      const ready = await shop.kubectl(
        "get",
        "sts",
        "db",
        "-o",
        "jsonpath={.status.readyReplicas}",
      );
      fewestReady = Math.min(fewestReady, Number(ready));
    });
    await setState("healthy");
    const run = shop.run("-n", workerAddresses(shop), "reboot", "--wait-for", file);
    await eventually(async () => assert.equal((await boots())[0], first + 1));
    await setState("degraded");
    await shop.untilReady([database]);
    await systemClock.sleep(20_000);
    assert.deepEqual(await boots(), [first + 1, second]);
    await setState("healthy");
    const { end, text } = await run;
    assert.equal(end, "done", text);
    assert.match(text, /waitFor condition: ConfigMap shop\/storage does not satisfy/);
    assert.doesNotMatch(text, /degraded/);
    assert.equal(fewestReady, 1);
    await shop.works([database]);
  }),
  LONG,
);

containerTest(
  "a rollout keeps a change although the user deploys a broken image meanwhile",
  onShop(async (shop) => {
    const broken = workload("broken", { replicas: 2 });
    await using _objects = await shop.apply([broken]);
    await shop.untilReady([broken]);
    await shop.kubectl(
      "patch",
      "deployment/broken",
      "-p",
      '{"spec":{"strategy":{"type":"Recreate","rollingUpdate":null}}}',
    );
    shop.operator.write("worker/queue.yaml", {
      machine: { sysctls: { "net.ipv4.tcp_syn_retries": "5" } },
    });
    const run = shop.sync();
    await systemClock.sleep(10_000);
    await shop.kubectl("set", "image", "deployment/broken", `broken=${TOOLS}-typo`);
    assert.equal((await run).end, "done");
  }),
  LONG,
);

containerTest(
  "a worker that is switched off during a rollout causes no undo",
  onShop(async (shop) => {
    shop.operator.write("all/hall.yaml", { machine: { nodeLabels: { hall: "b" } } });
    const run = shop.sync("--pause", "10s");
    await eventually(async () =>
      assert.match(await savedConfig(shop.cluster, WORKERS[0]), /hall: b/)
    );
    await shop.cluster.kill(WORKERS[1]);
    const { end, steps, text } = await run;
    await shop.cluster.start(WORKERS[1]);
    assert.equal(end, "stopped", text);
    assert.deepEqual(steps.filter(({ state }) => state === "undone"), []);
    assert.match(await savedConfig(shop.cluster, WORKERS[0]), /hall: b/);
    await shop.operator.sync();
    await eventually(() => shop.works(), 180_000);
  }),
  LONG,
);

for (const row of VALID_RUNS) {
  containerTest(`sync completes with ${row.title}`, onShop((shop) => runValid(shop, row)), LONG);
}

containerTest(
  "reboot completes although the pod behind a host port and a local node port moves",
  onShop(async (shop) => {
    const container = { ports: [{ containerPort: 8080, hostPort: 8086 }] };
    const objects = [
      workload("single", { script: webServer("8080"), container }),
      nodePortService("single", 30081, {
        selector: { app: "single" },
        externalTrafficPolicy: "Local",
      }),
      nodePortService("web-public", 30080),
      HOST_PORT_SERVER,
    ];
    await using _objects = await shop.apply(objects);
    await shop.untilReady(objects);
    const place = ["get", "pods", "-l", "app=single", "-o", "jsonpath={.items[0].status.hostIP}"];
    const ip = (await shop.kubectl(...place)).trim();
    await untilAnswering(shop, [`${ip}:8086`, `${ip}:30081`, `${ip}:30080`]);
    // The pod leaves its node last, so that it does not return there.
    const other = workerAddresses(shop).split(",").filter((address) => address !== ip);
    const { end, text } = await shop.run("-n", [...other, ip].join(), "reboot");
    assert.equal(end, "done", text);
    assert.notEqual((await shop.kubectl(...place)).trim(), ip);
    await untilAnswering(shop, [`${ip}:8085`, `${ip}:30080`], 5_000);
  }),
  LONG,
);

containerTest(
  "reboot completes while Jobs, updates and a crashing pod run",
  onShop(async (shop) => {
    await using _load = await keepBusy(shop);
    const { end, text } = await shop.run("-n", workerAddresses(shop), "reboot");
    assert.equal(end, "done", text);
    await shop.works();
  }),
  LONG,
);

for (const [at, change] of VALID_CHANGES.entries()) {
  const isOfWorker = change.node === WORKER;
  containerTest(
    `sync completes with ${change.title} while Jobs, updates and a crashing pod run`,
    onShop(async (shop) => {
      await using _load = await keepBusy(shop);
      const config = await savedConfig(shop.cluster, WORKERS[0]);
      const name = `${isOfWorker ? "worker" : "control-plane"}/valid-${at}.yaml`;
      shop.operator.write(name, patchText(change, config));
      const startMs = performance.now();
      const { end, cause } = await shop.sync();
      const line = report(
        end === "done",
        change.title,
        `${end} after ${secondsSince(startMs)} s`,
        cause,
      );
      assert.equal(end, "done", line);
      await shop.works();
    }, isOfWorker ? 1 : 3),
    LONG,
  );
}

containerTest(
  "upgrade-k8s stops at a new problem",
  onShop(async (shop) => {
    const run = shop.run("upgrade-k8s", "--pause", "5s");
    await eventually(async () => {
      const log = await Deno.readTextFile(shop.operator.log);
      assert.match(log, /\$ talosctl upgrade-k8s[^]*pausing for/);
    });
    await shop.cluster.kill(WORKERS[1]);
    const { end, steps, text } = await run;
    await shop.cluster.start(WORKERS[1]);
    assert.equal(end, "stopped", text);
    assert.match(text, /node\.unreachable/);
    assert.ok(!steps.some(({ action }) => action.includes("kubelet")), text);
    await shop.operator.sync();
    await eventually(() => shop.works(), 180_000);
  }, 3),
  LONG,
);

containerTest(
  "upgrade-k8s and rotate-ca wait for a sync, and rotate-ca stops at a new problem",
  onShop(async (shop) => {
    const { operator, cluster } = shop;
    const afterSync = async (round: string, ...words: string[]) => {
      operator.write("all/round.yaml", { machine: { nodeLabels: { round } } });
      const sync = shop.sync("--pause", "4s");
      await eventually(async () =>
        assert.ok((await savedConfig(cluster, WORKERS[0])).includes(round))
      );
      const other = shop.run(...words);
      assert.equal((await sync).end, "done");
      return { other };
    };
    const upgrade = await (await afterSync("upgrade", "upgrade-k8s")).other;
    assert.match(upgrade.text, /waiting for the cluster lock, held by[^]*^Done/m);
    const secrets = join(cluster.user.home, "new-secrets.yaml");
    const words = ["rotate-ca", "--dry-run=false", "--with-secrets", secrets];
    const { other } = await afterSync("rotation", ...words);
    const before = await savedConfig(cluster, "test-master-1");
    await eventually(async () =>
      assert.notEqual(await savedConfig(cluster, "test-master-1"), before)
    );
    await cluster.kill(WORKERS[1]);
    const { end, text } = await other;
    assert.equal(end, "stopped", text);
    assert.match(text, /waiting for the cluster lock, held by[^]*node\.unreachable/);
  }, 3),
  LONG,
);
