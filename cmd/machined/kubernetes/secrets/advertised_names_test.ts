import assert from "node:assert/strict";
import { systemClock as clock } from "$lib/clock/mod.ts";
import { applyPatch, parseConfig, parsePatch } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { covers, inspectCertificate, type PemPair } from "$lib/pki/mod.ts";
import {
  ACTIVE_CONFIG,
  CURRENT_ADDRESSES,
  ETCD_SECRETS,
  EtcdSecrets,
  HOSTNAME,
  HostnameStatus,
  K8S_CERTS,
  KubernetesSecrets,
  NODE_TIME,
  NodeAddress,
  ROOT_ETCD,
  ROOT_K8S,
  RootSecrets,
  Service,
  TimeStatus,
} from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig } from "../../testing.ts";
import { advertisedApiNames } from "./advertised_names.ts";
import { EtcdController, KubernetesController } from "./pki.ts";
import { rootEtcd, rootKubernetes } from "./root_secrets.ts";

const HOST = { hostname: "node-a", addresses: ["10.5.0.2", "fd00::2"] };
const PATCH = `
machine: {network: {interfaces: [{interface: eth0, dhcp: true, vip: {ip: 10.5.0.50}}]}}
cluster:
  apiServer: {extraArgs: {advertise-address: 192.0.2.7, external-hostname: "api.example:443"}}
  etcd:
    extraArgs:
      advertise-client-urls: https://etcd.example:2379,https://[2001:db8::7]:2379
      initial-advertise-peer-urls: https://192.0.2.8:2380
`;

async function configure(world: ControllerHarness): Promise<void> {
  const text = applyPatch((await testConfig()).text, parsePatch(PATCH));
  const config = parseConfig(text).config!;
  await world.put(MachineConfigResource, ACTIVE_CONFIG, { text, config });
  await world.put(HostnameStatus, HOSTNAME, { hostname: "node-a", domainname: "lan" });
  await world.put(RootSecrets, ROOT_K8S, rootKubernetes(config));
  await world.put(RootSecrets, ROOT_ETCD, rootEtcd(config));
  await world.put(Service, "networkd", { running: true, healthy: true });
  await world.put(TimeStatus, NODE_TIME, { synced: true });
}

function missing({ crt }: PemPair, ...hosts: string[]): string[] {
  return hosts.filter((host) => !covers(inspectCertificate(crt).sans, host));
}

Deno.test("KubernetesController puts the current names of the machine into the certificate", async () => {
  let host = HOST;
  const controller = new KubernetesController({ clock, hostNames: () => host });
  await using world = new ControllerHarness(controller);
  await configure(world);
  const first = (await world.until(KubernetesSecrets, K8S_CERTS))!;
  assert.deepEqual(missing(first.apiServer, ...HOST.addresses, "node-a", "node-a.lan"), []);
  assert.deepEqual(missing(first.apiServer, "10.5.0.50", "192.0.2.7", "api.example"), []);
  host = { ...HOST, addresses: ["10.5.0.3"] };
  await world.put(NodeAddress, CURRENT_ADDRESSES, { addresses: ["10.5.0.3/24"] });
  const second = (await world.until(
    KubernetesSecrets,
    K8S_CERTS,
    (spec) => spec?.apiServer.crt !== first.apiServer.crt,
  ))!;
  assert.deepEqual(missing(second.apiServer, "10.5.0.2", "10.5.0.3"), ["10.5.0.2"]);
  assert.deepEqual({ ...second, apiServer: first.apiServer }, first);
});

Deno.test("EtcdController puts the hosts of advertised URLs into the certificate", async () => {
  await using world = new ControllerHarness(new EtcdController({ clock, hostNames: () => HOST }));
  await configure(world);
  const { etcdPeer } = (await world.until(EtcdSecrets, ETCD_SECRETS))!;
  assert.deepEqual(missing(etcdPeer, "etcd.example", "2001:db8::7", "192.0.2.8"), []);
});

Deno.test("advertisedApiNames() leaves out names that no certificate can have", () => {
  assert.deepEqual(advertisedApiNames(undefined, { ...HOST, hostname: "(none)" }), HOST.addresses);
  assert.deepEqual(advertisedApiNames(undefined, HOST, "my lan"), [...HOST.addresses, "node-a"]);
});
