import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  applyPatch,
  hasNetworkPolicies,
  IMAGES,
  KUBERNETES_VERSION,
  withNetworkPolicies,
} from "$lib/config/mod.ts";
import { organizationsOf } from "$lib/grpc/mod.ts";
import { credentials, Talosconfig } from "$lib/talosconfig/mod.ts";
import { MachineConfig_MachineType as MachineType } from "$proto/machine/machine_pb.ts";
import { ConfigStore } from "../config/store.ts";
import { testConfig } from "../testing.ts";
import { generateApi, maintenanceApi } from "./config.ts";
import { clientOf } from "./testing.ts";

function unconfigured() {
  const changes = { apply: () => Promise.reject(new Error("nothing applies here")) };
  return clientOf(maintenanceApi({ config: new ConfigStore(), changes }));
}

async function node(kind: "controlplane" | "join" = "controlplane") {
  const config = new ConfigStore();
  const running = config.accept((await testConfig(kind)).text, () => {}).config;
  return { running, client: clientOf(generateApi({ config })) };
}

const REQUEST = {
  configVersion: "v1alpha1",
  clusterConfig: {
    name: "mine",
    controlPlane: { endpoint: "https://10.5.0.1:6443" },
    clusterNetwork: {
      dnsDomain: "my.local",
      cniConfig: { name: "custom", urls: ["https://x.example/cni.yaml"] },
    },
    allowSchedulingOnMasters: true,
  },
  machineConfig: {
    type: MachineType.TYPE_CONTROL_PLANE,
    installConfig: { installDisk: "/dev/vda" },
    networkConfig: {
      hostname: "node-b",
      interfaces: [{
        interface: "eth0",
        cidr: "10.5.0.7/24",
        mtu: 1400,
        routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.1", metric: 5 }],
      }, { interface: "eth1", dhcp: true, dhcpOptions: { routeMetric: 9 } }],
    },
  },
};

Deno.test("generateConfiguration() creates a valid configuration for the same cluster", async () => {
  const { client, running } = await node();
  const [message] = (await client.generateConfiguration(REQUEST)).messages;
  assert.equal(message?.data.length, 1);
  const log: string[] = [];
  const { config, text } = new ConfigStore().read(message!.data[0]!, (line) => log.push(line));
  assert.deepEqual(log, []);
  assert.match(text, /^ *# /m);
  const { machine, cluster } = config;
  assert.deepEqual(machine.ca, running.machine.ca);
  assert.equal(machine.token, running.machine.token);
  assert.deepEqual(cluster.etcd?.ca, running.cluster.etcd?.ca);
  assert.equal(machine.install?.disk, "/dev/vda");
  assert.equal(cluster.clusterName, "mine");
  assert.equal(cluster.network?.dnsDomain, "my.local");
  assert.deepEqual(cluster.network?.cni, { name: "custom", urls: ["https://x.example/cni.yaml"] });
  assert.equal(cluster.allowSchedulingOnControlPlanes, true);
  assert.equal(machine.network?.hostname, "node-b");
  assert.deepEqual(machine.network?.interfaces, [
    {
      interface: "eth0",
      cidr: "10.5.0.7/24",
      mtu: 1400,
      routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.1", metric: 5 }],
    },
    { interface: "eth1", mtu: 0, dhcp: true, dhcpOptions: { routeMetric: 9 } },
  ]);
});

Deno.test("generateConfiguration() ignores Kubernetes 1.20.6 of talosctl 0.9", async () => {
  for (const kubernetesVersion of ["1.20.6", "v1.20.6"]) {
    const machineConfig = { ...REQUEST.machineConfig, kubernetesVersion };
    const [message] =
      (await unconfigured().generateConfiguration({ ...REQUEST, machineConfig })).messages;
    const { config } = new ConfigStore().read(message!.data[0]!, () => {});
    assert.equal(config.cluster.apiServer?.image, IMAGES.apiServer);
  }
});

Deno.test("generateConfiguration() keeps the etcd of a cluster that names no image", async () => {
  const config = new ConfigStore();
  const { text } = await testConfig("controlplane");
  config.accept(applyPatch(text, [{ op: "remove", path: "/cluster/etcd/image" }]), () => {});
  const machineConfig = { ...REQUEST.machineConfig, type: MachineType.TYPE_CONTROL_PLANE };
  const client = clientOf(generateApi({ config }));
  const [message] = (await client.generateConfiguration({ ...REQUEST, machineConfig })).messages;
  const { cluster } = new ConfigStore().read(message!.data[0]!, () => {}).config;
  assert.equal(cluster.etcd?.image, "registry.k8s.io/etcd:3.6.14-0");
});

Deno.test("generateConfiguration() uses the Kubernetes version of the cluster", async () => {
  const config = new ConfigStore();
  config.accept(
    (await testConfig("controlplane")).text.replaceAll(KUBERNETES_VERSION, "1.36.2"),
    () => {},
  );
  const [message] =
    (await clientOf(generateApi({ config })).generateConfiguration(REQUEST)).messages;
  const { cluster } = new ConfigStore().read(message!.data[0]!, () => {}).config;
  assert.equal(cluster.apiServer?.image, "registry.k8s.io/kube-apiserver:v1.36.2");
});

Deno.test("generateConfiguration() creates a talosconfig with a certificate valid from the requested time", async () => {
  const { client, running } = await node();
  const overrideTime = timestampFromDate(new Date(Date.UTC(2030, 0, 1)));
  const [message] = (await client.generateConfiguration({ ...REQUEST, overrideTime })).messages;
  const talosconfig = Talosconfig.parse(new TextDecoder().decode(message?.talosconfig));
  assert.equal(talosconfig.current, "mine");
  const { crt } = credentials("mine", talosconfig.select("mine"));
  const certificate = new X509Certificate(crt);
  assert.ok(certificate.verify(new X509Certificate(running.machine.ca!.crt).publicKey));
  const startsMs = new Date(certificate.validFrom).getTime();
  assert.ok(Math.abs(startsMs - Date.UTC(2030, 0, 1)) <= 86_400_000, certificate.validFrom);
});

Deno.test("generateConfiguration() creates a talosconfig for the host of the cluster endpoint", async () => {
  const { client } = await node();
  for (
    const [endpoint, host] of [["http://localhost", "localhost"], [
      "https://[fd00::1]:6443",
      "fd00::1",
    ]]
  ) {
    const clusterConfig = { ...REQUEST.clusterConfig, controlPlane: { endpoint: endpoint! } };
    const [message] = (await client.generateConfiguration({ ...REQUEST, clusterConfig })).messages;
    const talosconfig = Talosconfig.parse(new TextDecoder().decode(message?.talosconfig));
    assert.deepEqual(talosconfig.select("mine").endpoints, [host]);
  }
});

Deno.test("generateClientConfiguration() creates a talosconfig with the requested roles and lifetime", async () => {
  const { client, running } = await node();
  const request = { roles: ["os:reader", "os:etcd:backup"], crtTtl: { seconds: 3_600n, nanos: 0 } };
  const [message] = (await client.generateClientConfiguration(request)).messages;
  const talosconfig = Talosconfig.parse(new TextDecoder().decode(message?.talosconfig));
  const { crt } = credentials("", talosconfig.select(talosconfig.current));
  const certificate = new X509Certificate(crt);
  assert.ok(certificate.verify(new X509Certificate(running.machine.ca!.crt).publicKey));
  assert.deepEqual(organizationsOf(certificate.raw), request.roles);
  const leftMs = Date.parse(certificate.validTo) - Date.now();
  assert.ok(leftMs > 3_500_000 && leftMs <= 3_600_000, certificate.validTo);
});

Deno.test("generateClientConfiguration() refuses unknown roles and os:impersonator, and fails on workers", async () => {
  const { client } = await node();
  for (const roles of [[], ["os:root"], ["os:reader", "os:impersonator"]]) {
    await assert.rejects(
      client.generateClientConfiguration({ roles }),
      /roles must be one or more of/,
    );
  }
  const worker = await node("join");
  const request = { roles: ["os:reader"] };
  await assert.rejects(worker.client.generateClientConfiguration(request), /on a worker/);
});

Deno.test("generateConfiguration() does not give keys of the control plane to workers", async () => {
  const { client } = await node();
  const machineConfig = { ...REQUEST.machineConfig, type: MachineType.TYPE_JOIN };
  const [message] = (await client.generateConfiguration({ ...REQUEST, machineConfig })).messages;
  const { config } = new ConfigStore().read(message!.data[0]!, () => {});
  assert.match(config.machine.ca?.crt ?? "", /^-----BEGIN CERTIFICATE-----/);
  assert.equal(config.machine.ca?.key, "");
  assert.equal(config.cluster.ca?.key, "");
});

for (
  const { what, request, code, says } of [
    {
      what: "an unknown config version",
      request: { ...REQUEST, configVersion: "v2" },
      code: Code.InvalidArgument,
      says: /unknown config version "v2"/,
    },
    {
      what: "a request without a machine type",
      request: { ...REQUEST, machineConfig: {} },
      code: Code.InvalidArgument,
      says: /machine_config\.type must be init/,
    },
    {
      what: "a request without an endpoint",
      request: { ...REQUEST, clusterConfig: {} },
      code: Code.InvalidArgument,
      says: /^Cannot generate a configuration: .*endpoint/,
    },
    {
      what: "a time after the CA expires",
      request: { ...REQUEST, overrideTime: { seconds: 2_600_000_000n, nanos: 0 } },
      code: Code.InvalidArgument,
      says: /^Cannot generate a configuration: /,
    },
    {
      what: "a time that is out of range",
      request: { ...REQUEST, overrideTime: { seconds: 1n << 60n, nanos: 0 } },
      code: Code.InvalidArgument,
      says: /^Cannot generate a configuration: /,
    },
  ]
) {
  Deno.test(`generateConfiguration() refuses ${what}`, async () => {
    const { client } = await node();
    await assert.rejects(client.generateConfiguration(request), (error) => {
      assert.ok(error instanceof ConnectError);
      assert.equal(Code[error.code], Code[code]);
      assert.match(error.rawMessage, says);
      return true;
    });
  });
}

Deno.test("generateConfiguration() fails on a worker, which does not have the keys", async () => {
  const { client } = await node("join");
  await assert.rejects(client.generateConfiguration(REQUEST), (error) => {
    assert.ok(error instanceof ConnectError);
    assert.equal(error.code, Code.FailedPrecondition);
    assert.equal(
      error.rawMessage,
      "Cannot generate a configuration on a worker: select a control plane node",
    );
    return true;
  });
});

Deno.test("generateConfiguration() creates the secrets of a new cluster in maintenance mode", async () => {
  const client = unconfigured();
  const secrets = await Promise.all([1, 2].map(async () => {
    const { messages: [made] } = await client.generateConfiguration(REQUEST);
    const running = new ConfigStore().accept(made!.data[0]!, () => {}).config;
    assert.equal(running.cluster.clusterName, "mine");
    assert.equal(Talosconfig.parse(new TextDecoder().decode(made!.talosconfig)).current, "mine");
    return running.machine.token;
  }));
  assert.notEqual(secrets[0], secrets[1]);
});

Deno.test("generateConfiguration() creates CAs valid from the time of the client in maintenance mode", async () => {
  const overrideTime = timestampFromDate(new Date(Date.UTC(2020, 0, 2)));
  const { messages: [made] } = await unconfigured().generateConfiguration({
    ...REQUEST,
    overrideTime,
  });
  const { config } = new ConfigStore().read(made!.data[0]!, () => {});
  const startsMs = Date.parse(new X509Certificate(config.machine.ca!.crt).validFrom);
  assert.ok(
    Math.abs(startsMs - Date.UTC(2020, 0, 2)) <= 86_400_000,
    new Date(startsMs).toISOString(),
  );
});

Deno.test("generateConfiguration() refuses to generate a configuration for a joining node in maintenance mode", async () => {
  const request = { ...REQUEST, machineConfig: { type: MachineType.TYPE_JOIN } };
  await assert.rejects(unconfigured().generateConfiguration(request), (error) => {
    assert.ok(error instanceof ConnectError);
    assert.equal(Code[error.code], "InvalidArgument");
    assert.match(error.rawMessage, /maintenance mode/);
    return true;
  });
});

Deno.test("generateConfiguration() enforces policies if the cluster is new or does so", async () => {
  const request = { ...REQUEST, clusterConfig: { ...REQUEST.clusterConfig, clusterNetwork: {} } };
  const enforces = async (
    client: Pick<ReturnType<typeof unconfigured>, "generateConfiguration">,
  ) => {
    const [message] = (await client.generateConfiguration(request)).messages;
    return hasNetworkPolicies(new ConfigStore().read(message!.data[0]!, () => {}).config);
  };
  const config = new ConfigStore();
  config.accept(withNetworkPolicies((await testConfig("controlplane")).text), () => {});
  assert.equal(await enforces(unconfigured()), true);
  assert.equal(await enforces(clientOf(generateApi({ config }))), true);
  assert.equal(await enforces((await node()).client), false);
});
