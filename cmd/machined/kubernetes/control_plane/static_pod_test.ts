import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  SecretStatus,
  Service,
  STATIC_POD_SECRETS,
  StaticPod,
} from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { putControlPlane, testConfig, withCluster } from "../../testing.ts";
import { kubernetesSecrets } from "../secrets/pki.ts";
import { RenderSecretsStaticPodController } from "../secrets/secret_files.ts";
import { controlPlaneConfigs } from "./config.ts";
import { ControlPlaneStaticPodController } from "./controllers.ts";
import { versionsOf } from "./pods.ts";

async function ids(world: ControllerHarness): Promise<string[]> {
  await world.settled();
  return (await world.state.list(StaticPod)).map(({ metadata }) => metadata.id);
}

const HEALTHY = { running: true, healthy: true };

const decideKubeletVerification = () => Promise.resolve(true);

/**
 * A fake image store that has every image, and a directory that records the last image of each pod.
 */
async function testImages() {
  const records = await Deno.makeTempDir();
  return {
    has: () => Promise.resolve(true),
    pull: () => Promise.resolve(),
    records,
    [Symbol.asyncDispose]: () => Deno.remove(records, { recursive: true }),
  };
}

const ALL = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

function written(version: string) {
  const changedIn = Object.fromEntries(ALL.map((name) => [name, version]));
  return { ready: true, version, changedIn };
}

async function startPods(world: ControllerHarness, secretsVersion: string): Promise<void> {
  await putControlPlane(world);
  await world.put(SecretStatus, STATIC_POD_SECRETS, written(secretsVersion));
  await world.put(Service, "etcd", HEALTHY);
  await world.until(StaticPod, "kube-scheduler");
}

Deno.test("ControlPlaneStaticPodController waits for etcd, then for the API server, and then keeps the pods", async () => {
  const asked: string[] = [];
  let ready = false;
  const clock = new FakeClock();
  const checkReady = ({ url }: { url: string }) => {
    asked.push(url);
    return ready ? Promise.resolve() : Promise.reject(new Error("starting"));
  };
  await using images = await testImages();
  const controller = new ControlPlaneStaticPodController({
    checkReady,
    images,
    decideKubeletVerification,
    varBytes: () => 2_200 * 2 ** 20,
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  assert.deepEqual(await ids(world), []);
  await world.put(SecretStatus, STATIC_POD_SECRETS, written("2"));
  assert.deepEqual(await ids(world), []);
  await world.put(Service, "etcd", { running: true, healthy: false });
  assert.deepEqual(await ids(world), []);
  await world.put(Service, "etcd", HEALTHY);
  const pod = await world.until(StaticPod, "kube-apiserver");
  assert.match(JSON.stringify(pod), /"--audit-log-maxsize=10"/);
  assert.deepEqual(await ids(world), ["kube-apiserver"]);
  assert.equal(asked[0], "https://127.0.0.1:6443");
  ready = true;
  await clock.advance(2_500);
  assert.deepEqual(await ids(world), ALL);
  // The pods stay if etcd or the API server fails.
  ready = false;
  await world.remove(Service, "etcd");
  assert.deepEqual(await ids(world), ALL);
  await world.remove(SecretStatus, STATIC_POD_SECRETS);
  assert.deepEqual(await ids(world), []);
});

Deno.test("ControlPlaneStaticPodController updates only the pod whose settings have changed", async () => {
  await using images = await testImages();
  await using world = new ControllerHarness(
    new ControlPlaneStaticPodController({
      checkReady: () => Promise.resolve(),
      images,
      decideKubeletVerification,
    }),
  );
  await startPods(world, "2");
  const { config } = withCluster(await testConfig(), {
    scheduler: {
      image: "registry.k8s.io/kube-scheduler:v1.35.9",
      extraArgs: { "v": "4", "profiling": "true" },
    },
  });
  const { "kube-scheduler": changed } = controlPlaneConfigs(config) as Record<string, never>;
  await world.put(KubernetesControlPlaneConfig, "kube-scheduler", changed);
  const pod = await world.until(
    StaticPod,
    "kube-scheduler",
    (spec) => JSON.stringify(spec).includes("v1.35.9"),
  );
  assert.match(
    JSON.stringify(pod),
    /"talos.dev\/config-version":"2","talos.dev\/secrets-version":"2"/,
  );
  assert.match(JSON.stringify(pod), /"--profiling=true".*"--v=4"/);
  await world.settled();
  const versions = (await world.state.list(StaticPod)).map(({ metadata }) => metadata.version);
  assert.deepEqual(versions, [1, 1, 2]);
});

Deno.test("ControlPlaneStaticPodController keeps a pod until its new image is pulled, also after a reboot", async () => {
  const image = "registry.k8s.io/kube-scheduler:v1.35.99";
  const asked: string[] = [];
  let pulled = Promise.withResolvers<void>();
  let isPulled = false;
  await using images = await testImages();
  const boot = async () => {
    const world = new ControllerHarness(
      new ControlPlaneStaticPodController({
        checkReady: () => Promise.resolve(),
        decideKubeletVerification,
        images: {
          ...images,
          has: (name) => Promise.resolve(name !== image || isPulled),
          pull(name) {
            asked.push(name);
            return pulled.promise;
          },
        },
      }),
    );
    await putControlPlane(world);
    return world;
  };
  const start = async (world: ControllerHarness) => {
    await world.put(SecretStatus, STATIC_POD_SECRETS, written("2"));
    await world.put(Service, "etcd", HEALTHY);
    return await world.until(StaticPod, "kube-scheduler");
  };
  const { config } = withCluster(await testConfig(), { scheduler: { image } });
  const { "kube-scheduler": changed } = controlPlaneConfigs(config) as Record<string, never>;
  {
    await using world = await boot();
    const before = await start(world);
    await world.put(KubernetesControlPlaneConfig, "kube-scheduler", changed);
    await world.settled();
    assert.deepEqual(await world.find(StaticPod, "kube-scheduler"), before);
    assert.deepEqual(asked, [image]);
    // New secrets still restart the pod, for example those with another CA.
    await world.put(SecretStatus, STATIC_POD_SECRETS, written("3"));
    const restarted = await world.until(
      StaticPod,
      "kube-scheduler",
      (pod) => JSON.stringify(pod).includes('"talos.dev/secrets-version":"3"'),
    );
    assert.deepEqual(restarted?.spec, before?.spec);
  }
  pulled = Promise.withResolvers<void>();
  await using world = await boot();
  await world.put(KubernetesControlPlaneConfig, "kube-scheduler", changed);
  const pod = JSON.stringify(await start(world));
  assert.ok(pod.includes(IMAGES.scheduler) && !pod.includes(image), pod);
  assert.deepEqual(asked, [image, image]);
  isPulled = true;
  pulled.resolve();
  await world.until(StaticPod, "kube-scheduler", (pod) => JSON.stringify(pod).includes(image));
});

Deno.test("ControlPlaneStaticPodController logs once that it cannot record an image", async () => {
  const clock = new FakeClock();
  await using images = await testImages();
  const controller = new ControlPlaneStaticPodController({
    checkReady: () => Promise.reject(new Error("starting")),
    decideKubeletVerification,
    images: { ...images, records: `${images.records}/absent` },
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  await world.put(SecretStatus, STATIC_POD_SECRETS, written("2"));
  await world.put(Service, "etcd", HEALTHY);
  await world.until(StaticPod, "kube-apiserver");
  await clock.advance(10_000);
  assert.equal(world.lines.length, 1, world.lines.join("\n"));
  assert.match(world.lines[0]!, /Cannot record the image of kube-apiserver/);
});

Deno.test("ControlPlaneStaticPodController lets the API server verify kubelets if they have signed certificates", async () => {
  const flag = "--kubelet-certificate-authority=";
  const flagWith = async (areSigned: boolean, extraArgs: Record<string, string> = {}) => {
    await using images = await testImages();
    await using world = new ControllerHarness(
      new ControlPlaneStaticPodController({
        checkReady: () => Promise.resolve(),
        decideKubeletVerification: () => Promise.resolve(areSigned),
        images,
      }),
    );
    await putControlPlane(world);
    const { config } = withCluster(await testConfig(), { apiServer: { extraArgs } } as never);
    const { "kube-apiserver": settings } = controlPlaneConfigs(config) as Record<string, never>;
    await world.put(KubernetesControlPlaneConfig, "kube-apiserver", settings);
    await world.put(SecretStatus, STATIC_POD_SECRETS, written("2"));
    await world.put(Service, "etcd", HEALTHY);
    const pod = await world.until(StaticPod, "kube-apiserver");
    const { containers: [container] } = pod?.spec as { containers: [{ command: string[] }] };
    return container.command.filter((one) => one.startsWith(flag));
  };
  const ca = "/system/secrets/kubernetes/kube-apiserver/ca.crt";
  assert.deepEqual(await flagWith(true), [flag + ca]);
  assert.deepEqual(await flagWith(false), []);
  assert.deepEqual(await flagWith(true, { "kubelet-certificate-authority": "" }), [flag]);
});

Deno.test("ControlPlaneStaticPodController replaces only the pod whose secret files have changed", async () => {
  await using images = await testImages();
  await using dir = await tempDir();
  await using world = new ControllerHarness([
    new RenderSecretsStaticPodController({ secrets: { directory: dir.path } }),
    new ControlPlaneStaticPodController({
      checkReady: () => Promise.resolve(),
      images,
      decideKubeletVerification,
    }),
  ]);
  await putControlPlane(world);
  await world.put(Service, "etcd", HEALTHY);
  await world.until(StaticPod, "kube-scheduler");
  const root = await world.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec;
  const present = await world.find(KubernetesSecrets, K8S_CERTS);
  const changed = { ...root, certSANs: ["new.test"] };
  const { spec } = await kubernetesSecrets(changed, present, new Date());
  await world.put(RootSecrets, ROOT_K8S, changed);
  await world.put(KubernetesSecrets, K8S_CERTS, spec);
  const status = await world.until(SecretStatus, STATIC_POD_SECRETS, (s) => s?.version === "2");
  await world.settled();
  const versions = (await world.state.list(StaticPod)).map(({ metadata }) => metadata.version);
  assert.deepEqual(versions, [2, 1, 1]);
  assert.deepEqual(SecretStatus.view(status!), { ready: true, version: "2" });
});

Deno.test("ControlPlaneStaticPodController steps aside only around a restart of the API server", async () => {
  await using images = await testImages();
  const steps: string[] = [];
  const handedOver = Promise.withResolvers<void>();
  await using world = new ControllerHarness(
    new ControlPlaneStaticPodController({
      checkReady: () => Promise.resolve(),
      images,
      decideKubeletVerification,
      async stepAside() {
        steps.push("step aside");
        await handedOver.promise;
        return { [Symbol.dispose]: () => void steps.push("return") };
      },
    }),
  );
  const secretsVersion = async () =>
    versionsOf(await world.find(StaticPod, "kube-apiserver") ?? {}).secrets;
  await startPods(world, "1");
  const changedIn = { ...written("1").changedIn, "kube-scheduler": "2" };
  await world.put(SecretStatus, STATIC_POD_SECRETS, { ...written("2"), changedIn });
  await world.settled();
  assert.equal(steps.length, 0);

  await world.put(SecretStatus, STATIC_POD_SECRETS, written("3"));
  await eventually(() => steps.length > 0, { limitMs: 10_000 });
  assert.equal(await secretsVersion(), "1");
  handedOver.resolve();
  await world.settled();
  assert.equal(await secretsVersion(), "3");
  assert.deepEqual(steps, ["step aside", "return"]);
});

Deno.test("ControlPlaneStaticPodController pauses only the API server, until etcd is healthy again", async () => {
  await using images = await testImages();
  const isPaused = new Latest(false);
  const checkReady = () => Promise.resolve();
  await using world = new ControllerHarness(
    new ControlPlaneStaticPodController({
      checkReady,
      images,
      decideKubeletVerification,
      isPaused,
    }),
  );
  await startPods(world, "1");
  isPaused.set(true);
  await world.until(StaticPod, "kube-apiserver", (pod) => pod === undefined);
  await world.remove(Service, "etcd");
  isPaused.set(false);
  assert.deepEqual(await ids(world), ["kube-controller-manager", "kube-scheduler"]);
  await world.put(Service, "etcd", HEALTHY);
  assert.deepEqual(await ids(world), ALL);
});
